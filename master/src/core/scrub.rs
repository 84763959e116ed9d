//! Scrubbing: the master slowly reads back the replicas of its closed segments and verifies them as
//! a recovery would. A damaged replica is freed, reported and replaced.
//!
//! # Invariants
//! 1. A replica counts as damaged only if it fails its certificate twice while the master's own
//!    copy passes. If the master's copy fails too, no replica is freed or reported.
//! 2. A segment that is corrupt in memory is repaired from a verified replica. While such segments
//!    exist, every second read serves a repair.
//! 3. One request of `CHUNK` bytes at a time, and none while a crashed master's tablets wait.
//! 4. Only the certificate judges a replica. No entry is read, so none can be too new.

use std::collections::BTreeSet;

use ramkeep_wire::backup::{BackupRequest, BackupResponse};
use ramkeep_wire::certificate::{Certifier, Claim};
use ramkeep_wire::coordinator::DamagedReplica;
use ramkeep_wire::{SegmentId, ServerId};

use super::scrub_state::{ScrubRead, ScrubVerdict};
use super::{ControlPlane, Master};

/// A request to a backup. The shell always calls [`Master::handle_scrubbed`] afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrubAsk {
    /// The backup.
    pub to: ServerId,
    /// The request.
    pub request: BackupRequest,
}

impl Master {
    /// The next request. Call again only after its answer was handled.
    pub fn poll_scrub(&self) -> Option<ScrubAsk> {
        if self.is_fenced() {
            return None;
        }
        let control = &mut *self.control.lock();
        if control.replication.is_recovering() {
            return None;
        }
        if let Some(reading) = &control.scrub.reading
            && !control.replication.is_closed_on(reading.claim.segment, reading.from)
        {
            control.scrub.reading = None;
        }
        if control.scrub.reading.is_none() {
            control.scrub.reading = self.next_reading(control);
        }
        let reading = control.scrub.reading.as_ref()?;
        let offset = reading.certifier.length();
        Some(ScrubAsk {
            to: reading.from,
            request: BackupRequest::Fetch {
                master: self.config.me,
                segment: reading.claim.segment,
                offset,
                length: reading.wanted(),
            },
        })
    }

    /// Chooses the next replica, backup by backup, or a replica that can repair corrupt memory.
    fn next_reading(&self, control: &mut ControlPlane) -> Option<ScrubRead> {
        let ControlPlane { replication, scrub, .. } = control;
        scrub.repairs = !scrub.repairs;
        let rotten = match scrub.repairs {
            true => self.store.writer().log().rotten().clone(),
            false => BTreeSet::new(),
        };
        // Round robin, because some corrupt segments may have no good replica.
        let wanted = replication.next_closed(scrub.asked, |id| rotten.contains(&id));
        let (from, segment) = if let Some(wanted) = wanted {
            scrub.asked = wanted;
            wanted
        } else {
            scrub.done = replication.next_closed(scrub.done, |_| true)?;
            scrub.done
        };
        let mut writer = self.store.writer();
        let info = writer.log_mut().info(segment)?;
        let claim =
            Claim::closed(self.config.cluster, self.config.me, segment, info.kind, info.length);
        Some(ScrubRead {
            from,
            claim,
            certificate: info.sealed?,
            certifier: Certifier::new(&self.config.key),
            again: false,
            waits: 0,
            copy: wanted.map(|_| Vec::new()),
        })
    }

    /// Handles the answer to the last request (`None`: no answer). Returns true if a damaged
    /// replica was found; then call [`Master::pump`].
    pub fn handle_scrubbed(&self, answer: Option<&(BackupResponse, &[u8])>) -> bool {
        // Hash without holding the control lock.
        let Some(mut reading) = self.control.lock().scrub.reading.take() else {
            return false;
        };
        let verdict = reading.judge(answer);
        let is_damaged = verdict == ScrubVerdict::Misfit && reading.again;
        if is_damaged && !self.is_right_in_memory(&reading) {
            self.store.set_rotten(reading.claim.segment);
            return false;
        }
        if let Some(copy) = reading.copy.take_if(|_| verdict == ScrubVerdict::Right) {
            self.store.repair(reading.claim.segment, copy);
            return false;
        }
        let control = &mut *self.control.lock();
        let segment = reading.claim.segment;
        let backup = reading.from;
        if !control.replication.is_closed_on(segment, backup) {
            return false;
        }
        match verdict {
            ScrubVerdict::GoOn => control.scrub.reading = Some(reading),
            ScrubVerdict::Right | ScrubVerdict::Unknown => {}
            // Skip this backup's other replicas until the next round.
            ScrubVerdict::Silent => control.scrub.done = (backup, SegmentId(u64::MAX)),
            ScrubVerdict::Misfit if !reading.again => {
                reading.certifier = Certifier::new(&self.config.key);
                reading.copy = reading.copy.map(|_| Vec::new());
                reading.again = true;
                control.scrub.reading = Some(reading);
            }
            ScrubVerdict::Misfit => {
                tracing::warn!(%backup, %segment, "a replica is damaged: it is replaced");
                control.replication.replica_damaged(segment, backup);
                control.scrub.note(DamagedReplica { backup, master: self.config.me, segment });
                return true;
            }
        }
        false
    }

    /// Whether the log's own bytes are what the segment's certificate proves.
    fn is_right_in_memory(&self, reading: &ScrubRead) -> bool {
        let (guard, slot) = {
            let mut writer = self.store.writer();
            let info = writer.log_mut().info(reading.claim.segment);
            (self.store.pin(), info.map(|info| info.slot))
        };
        let whole = 0..reading.claim.length as usize;
        let bytes = slot.and_then(|slot| self.store.memory().slice(&guard, slot, whole));
        bytes.is_some_and(|bytes| reading.proves(&self.config.key, bytes))
    }
}
