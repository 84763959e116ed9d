//! Scrubbing: the master slowly reads back the replicas of its closed segments and verifies them as
//! a recovery would. A damaged replica is freed, reported and replaced.
//!
//! # Invariants
//! 1. A replica counts as damaged only if it fails its certificate twice while the master's own
//!    copy passes. If the master's copy fails too, no replica is freed or reported.
//! 2. A segment that is corrupt in memory is repaired from a verified replica. While such segments
//!    exist, every second read serves a repair.
//! 3. One request at a time (`scrub_pace.rs`), and none while a crashed master's tablets wait.
//! 4. Verification uses only the certificate. No entry is parsed, so none can be too new.
//!
//! # Limits
//! - Scrubbing does not read open heads. An idle master reads at most ten pieces of 248 KiB in a
//!   second, so a pass can take longer than `--scrub-every`.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_wire::backup::{BackupRequest, BackupResponse, ReplicaInfo};
use ramkeep_wire::certificate::{CertificateKey, Certifier, Claim};
use ramkeep_wire::coordinator::DamagedReplica;
use ramkeep_wire::limits::{MAX_DAMAGED_REPORTED, MAX_REPLICATE_BYTES};
use ramkeep_wire::{Certificate, Micros, SegmentId, ServerId};

use super::scrub_pace::{CHUNK, ScrubPace, ScrubWork};
use super::{ControlPlane, Master};

const _: () = assert!(CHUNK as usize <= MAX_REPLICATE_BYTES);

/// Maximum `NotYet` replies before a replica is skipped.
const MAX_WAITS: u32 = 32;
/// The time for each [`CHUNK`] of reattached replicas, which may have been damaged during the restart.
const REATTACHED_PACE: Duration = Duration::from_millis(100);

/// The progress and findings of scrubbing.
#[derive(Debug, Default)]
pub(super) struct Scrub {
    pace: ScrubPace,
    /// The last replica whose reading was begun.
    cursor: (ServerId, SegmentId),
    /// The newest segment of this pass. Without it, a growing log would keep a pass at one backup.
    newest: SegmentId,
    reading: Option<ScrubRead>,
    /// Whether the last read was reserved for a repair. Repairs and scrubbing alternate.
    repairs: bool,
    /// The last replica that was read for a repair.
    repair_cursor: (ServerId, SegmentId),
    pub(super) found: BTreeSet<DamagedReplica>,
}

/// A replica that is being read.
#[derive(Debug)]
struct ScrubRead {
    from: ServerId,
    claim: Claim,
    certificate: Certificate,
    certifier: Certifier,
    /// Maximum bytes of the current request.
    piece: u32,
    /// Whether this is the second read of the replica.
    is_retry: bool,
    /// Number of `NotYet` replies so far.
    waits: u32,
    /// The bytes so far, if the read serves a repair.
    copy: Option<Vec<u8>>,
}

/// The result of evaluating a backup's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScrubVerdict {
    /// More is to be read.
    Continue,
    Intact,
    /// The answer allows no verdict.
    Unknown,
    NoReply,
    /// The replica is missing or does not match its certificate.
    Mismatch,
}

impl Scrub {
    fn record(&mut self, damaged: DamagedReplica) {
        if self.found.len() < MAX_DAMAGED_REPORTED {
            self.found.insert(damaged);
        }
    }
}

impl ScrubRead {
    fn new(key: &CertificateKey, from: ServerId, claim: Claim, certificate: Certificate) -> Self {
        let certifier = Certifier::new(key);
        Self {
            from,
            claim,
            certificate,
            certifier,
            piece: CHUNK,
            is_retry: false,
            waits: 0,
            copy: None,
        }
    }

    /// Whether `bytes` match the segment's certificate.
    fn verifies(&self, key: &CertificateKey, bytes: &[u8]) -> bool {
        let mut certifier = Certifier::new(key);
        certifier.update(bytes);
        certifier.certify(&self.claim) == self.certificate
    }

    /// Bytes of the next request.
    fn wanted(&self) -> u32 {
        (self.claim.length - self.certifier.length()).min(self.piece)
    }

    fn evaluate(&mut self, answer: Option<&(BackupResponse, &[u8])>) -> ScrubVerdict {
        let (replica, bytes) = match answer {
            None => return ScrubVerdict::NoReply,
            Some((BackupResponse::Bytes { replica, .. }, bytes)) => (replica, bytes),
            // The backup had acknowledged this replica.
            Some((BackupResponse::Unknown, _)) => return ScrubVerdict::Mismatch,
            // The backup reads the replica from its disk.
            Some((BackupResponse::NotYet { .. }, _)) if self.waits < MAX_WAITS => {
                self.waits += 1;
                return ScrubVerdict::Continue;
            }
            _ => return ScrubVerdict::Unknown,
        };
        if !self.fits(replica) || bytes.len() != self.wanted() as usize {
            return ScrubVerdict::Mismatch;
        }
        match &mut self.copy {
            // `bytes` may lie in a frame, so a repair verifies the copy that it will use (rule `copy-then-verify`).
            Some(copy) => {
                let start = copy.len();
                copy.extend_from_slice(bytes);
                self.certifier.update(&copy[start..]);
            }
            None => self.certifier.update(bytes),
        }
        if self.certifier.length() < self.claim.length {
            return ScrubVerdict::Continue;
        }
        if self.certifier.certify(&self.claim) == self.certificate {
            ScrubVerdict::Intact
        } else {
            ScrubVerdict::Mismatch
        }
    }

    fn fits(&self, replica: &ReplicaInfo) -> bool {
        replica.closed
            && replica.length == self.claim.length
            && replica.certificate == self.certificate
    }
}

/// A request to a backup. The shell always calls [`Master::handle_scrubbed`] afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrubRequest {
    pub to: ServerId,
    pub request: BackupRequest,
}

impl Master {
    /// The request that is due if a pass over all replicas takes `pass`. Zero turns scrubbing off.
    /// Call again only after the answer was handled.
    pub fn poll_paced_scrub(&self, now: Micros, pass: Duration) -> Option<ScrubRequest> {
        let mut control = self.control.lock();
        if !control.scrub.pace.is_due(now) {
            return None;
        }
        let replicas = control.replication.map.closed_replicas() as u32;
        let fast = REATTACHED_PACE * self.config.settings.segment_size.div_ceil(CHUNK) * replicas;
        let work = ScrubWork {
            pass: if control.replication.reattaching.has_unverified() {
                pass.min(fast)
            } else {
                pass
            },
            replicas,
            segment_size: self.config.settings.segment_size,
            is_reading: control.scrub.reading.is_some(),
            needs_repair: !self.store.writer().log().corrupt().is_empty(),
        };
        let piece = control.scrub.pace.next_piece(now, &work)?;
        drop(control);
        self.poll_scrub(piece)
    }

    /// The next request, for at most `piece` bytes. Call again only after its answer was handled.
    pub fn poll_scrub(&self, piece: u32) -> Option<ScrubRequest> {
        if self.is_fenced() {
            return None;
        }
        let control = &mut *self.control.lock();
        if control.replication.map.is_recovering() {
            return None;
        }
        if let Some(reading) = &control.scrub.reading
            && !control.replication.map.is_closed_on(reading.claim.segment, reading.from)
        {
            control.scrub.reading = None;
        }
        if control.scrub.reading.is_none() {
            control.scrub.reading = self.next_reading(control);
        }
        let reading = control.scrub.reading.as_mut()?;
        reading.piece = piece;
        let offset = reading.certifier.length();
        Some(ScrubRequest {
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
        let corrupt = if scrub.repairs {
            self.store.writer().log().corrupt().clone()
        } else {
            BTreeSet::new()
        };
        // Round robin, because some corrupt segments may have no good replica.
        let wanted = if corrupt.is_empty() {
            None
        } else {
            replication.map.next_closed(scrub.repair_cursor, |id| corrupt.contains(&id))
        };
        let (from, segment) = if let Some(wanted) = wanted {
            scrub.repair_cursor = wanted;
            wanted
        } else if let Some(reattached) = replication.reattaching.take_unverified(&replication.map) {
            reattached
        } else {
            let next = replication.map.next_closed(scrub.cursor, |id| id <= scrub.newest);
            scrub.cursor = match next.filter(|next| *next > scrub.cursor) {
                Some(next) => next,
                None => {
                    scrub.newest = self.store.writer().log().head();
                    replication.map.next_closed(Default::default(), |_| true)?
                }
            };
            scrub.cursor
        };
        let mut writer = self.store.writer();
        let info = writer.log_mut().info(segment)?;
        let claim =
            Claim::closed(self.config.cluster, self.config.me, segment, info.kind, info.length);
        let read = ScrubRead::new(&self.config.key, from, claim, info.sealed?);
        Some(ScrubRead { copy: wanted.map(|_| Vec::new()), ..read })
    }

    /// Handles the answer to the last request (`None`: no answer). Returns true if a damaged
    /// replica was found; then call [`Master::certify_and_send`].
    pub fn handle_scrubbed(&self, answer: Option<&(BackupResponse, &[u8])>) -> bool {
        // Hash without holding the control lock.
        let Some(mut reading) = self.control.lock().scrub.reading.take() else {
            return false;
        };
        let verdict = reading.evaluate(answer);
        let is_damaged = verdict == ScrubVerdict::Mismatch && reading.is_retry;
        // The replacement would be copied from memory, so that must be intact first (invariant 1).
        if is_damaged && !self.is_intact_in_memory(&reading) {
            self.store.mark_corrupt(reading.claim.segment);
            return false;
        }
        if let Some(copy) = reading.copy.take_if(|_| verdict == ScrubVerdict::Intact) {
            self.store.repair(reading.claim.segment, copy);
            return false;
        }
        let control = &mut *self.control.lock();
        let segment = reading.claim.segment;
        let backup = reading.from;
        // The replica may have been freed meanwhile, which looks like damage.
        if !control.replication.map.is_closed_on(segment, backup) {
            return false;
        }
        match verdict {
            ScrubVerdict::Continue => control.scrub.reading = Some(reading),
            ScrubVerdict::Intact | ScrubVerdict::Unknown => {}
            // Skip this backup's other replicas until the next round.
            ScrubVerdict::NoReply => control.scrub.cursor = (backup, SegmentId(u64::MAX)),
            ScrubVerdict::Mismatch if !reading.is_retry => {
                reading.certifier = Certifier::new(&self.config.key);
                reading.copy = reading.copy.map(|_| Vec::new());
                reading.is_retry = true;
                control.scrub.reading = Some(reading);
            }
            ScrubVerdict::Mismatch => {
                tracing::warn!(%backup, %segment, "a replica is damaged: it is replaced");
                control.replication.replica_damaged(segment, backup);
                control.scrub.record(DamagedReplica { backup, master: self.config.me, segment });
                return true;
            }
        }
        false
    }

    /// Whether the segment in the master's memory matches its certificate.
    fn is_intact_in_memory(&self, reading: &ScrubRead) -> bool {
        let (guard, slot) = {
            let mut writer = self.store.writer();
            let info = writer.log_mut().info(reading.claim.segment);
            (self.store.pin(), info.map(|info| info.slot))
        };
        let whole = 0..reading.claim.length as usize;
        let bytes = slot.and_then(|slot| self.store.memory().slice(&guard, slot, whole));
        bytes.is_some_and(|bytes| reading.verifies(&self.config.key, bytes))
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::{ClusterId, SegmentKind};

    use super::*;

    #[test]
    fn memory_that_is_not_what_was_sealed_is_told_from_a_damaged_replica() {
        let key = CertificateKey([7; 32]);
        let claim =
            Claim::closed(ClusterId([1; 16]), ServerId(1), SegmentId(3), SegmentKind::Head, 4);
        let mut certifier = Certifier::new(&key);
        certifier.update(b"like");
        let certificate = certifier.certify(&claim);
        let reading = ScrubRead::new(&key, ServerId(2), claim, certificate);
        assert!(reading.verifies(&key, b"like"));
        assert!(!reading.verifies(&key, b"lake"));
        assert!(!reading.verifies(&CertificateKey([8; 32]), b"like"));
    }

    #[test]
    fn a_replica_is_right_by_its_certificate_although_its_entries_are_unknown() {
        let key = CertificateKey([7; 32]);
        let kind = SegmentKind::Head;
        let mut bytes = [0, 0, 0, 0, 40, 0, 0, 0, 0, 0, 0, 0];
        let sum = ramkeep_wire::checksum::crc32c(&bytes[4..]);
        bytes[..4].copy_from_slice(&sum.to_le_bytes());
        assert!(ramkeep_wire::entry::read(&bytes).is_err_and(|error| error.is_too_new()));
        let claim = Claim::closed(ClusterId([1; 16]), ServerId(1), SegmentId(3), kind, 12);
        let mut certifier = Certifier::new(&key);
        certifier.update(&bytes);
        let replica = ReplicaInfo {
            master: claim.master,
            segment: claim.segment,
            kind,
            epoch: claim.epoch,
            length: claim.length,
            closed: true,
            certificate: certifier.certify(&claim),
            boot: ramkeep_wire::BootId::default(),
            inherited: false,
        };
        let mut reading = ScrubRead::new(&key, ServerId(2), claim, replica.certificate);
        let length = claim.length;
        let answer = (BackupResponse::Bytes { replica, length }, &bytes[..]);
        assert_eq!(reading.evaluate(Some(&answer)), ScrubVerdict::Intact);
    }
}
