//! Fetches another replica of an adopted segment whose local replica is damaged.
//!
//! The standby asks one backup after another for the segment, in parts. It verifies the whole segment against
//! its certificate, and then reads from the fetched copy instead of the damaged frame
//! (`Store::repair_adopted`). Operations on the damaged entries get `RetryLater` meanwhile.
//!
//! # Invariants
//! 1. One request is in flight at a time, and it gets exactly one answer, which is `None` if it was
//!    lost.
//! 2. Backups and damaged segments are retried round robin, without limit. A backup with an intact
//!    replica may come back at any time.

use std::time::Duration;

use ramkeep_wire::backup::{BackupRequest, BackupResponse, part_lengths};
use ramkeep_wire::{Micros, SegmentId, SegmentKind, ServerId};

use crate::state::DamagedSegment;

/// The bytes of one request.
const PART: u32 = 248 << 10;
/// Delay after all backups have failed to supply a segment.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum `NotYet` replies from a backup, which sends them while it reads from its disk.
const MAX_WAITS: u32 = 100;

/// A replica that is not verified yet.
#[derive(Debug)]
pub(crate) struct FetchedRepair {
    pub(crate) segment: SegmentId,
    pub(crate) kind: SegmentKind,
    pub(crate) contents: Vec<u8>,
}

/// The search for an intact replica.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    wanted: Option<DamagedSegment>,
    /// The segment whose search ended last.
    pub(crate) last: SegmentId,
    /// The backup that is asked, or that was asked last.
    from: ServerId,
    /// The bytes received from that backup. `None` if the next request goes to the next backup.
    contents: Option<Vec<u8>>,
    waits: u32,
    is_in_flight: bool,
    cooldown_until: Micros,
    fetched: Option<FetchedRepair>,
    is_verifying: bool,
}

impl Repair {
    /// The next request for `damaged`, the next segment after [`Self::last`] that needs a repair.
    /// `backups` are the live backups in ascending order.
    pub(crate) fn poll(
        &mut self,
        now: Micros,
        damaged: Option<DamagedSegment>,
        mut backups: impl Iterator<Item = ServerId>,
    ) -> Option<(ServerId, BackupRequest)> {
        if self.is_in_flight || self.is_verifying || now < self.cooldown_until {
            return None;
        }
        if std::mem::replace(&mut self.wanted, damaged) != damaged {
            self.from = ServerId(0);
            self.contents = None;
        }
        let DamagedSegment { master, segment, .. } = damaged?;
        if self.contents.is_none() {
            self.from = backups.find(|backup| *backup > self.from).unwrap_or_default();
            self.waits = 0;
        }
        if self.from == ServerId(0) {
            self.last = segment;
            self.cooldown_until = now + RETRY_DELAY;
            return None;
        }
        self.is_in_flight = true;
        let offset = self.contents.get_or_insert_default().len() as u32;
        Some((self.from, BackupRequest::Fetch { master, segment, offset, length: PART }))
    }

    pub(crate) fn handle_answer(&mut self, answer: Option<&(BackupResponse, &[u8])>) {
        self.is_in_flight = false;
        let (Some(wanted), Some(mut contents)) = (self.wanted, self.contents.take()) else {
            return;
        };
        let lengths = part_lengths(wanted.length, wanted.length - contents.len());
        match answer {
            Some((BackupResponse::NotYet { .. }, _)) if self.waits < MAX_WAITS => self.waits += 1,
            Some((BackupResponse::Bytes { replica, .. }, bytes))
                if lengths.contains(&bytes.len()) =>
            {
                contents.extend_from_slice(bytes);
                if contents.len() == wanted.length {
                    let segment = wanted.segment;
                    self.fetched = Some(FetchedRepair { segment, kind: replica.kind, contents });
                    self.is_verifying = true;
                    return;
                }
            }
            _ => return,
        }
        self.contents = Some(contents);
    }

    /// A whole replica to verify. Call [`Self::handle_verified`] afterwards.
    pub(crate) fn take_fetched(&mut self) -> Option<FetchedRepair> {
        self.fetched.take()
    }

    /// Handles the result of verification. If this replica is damaged too, the next backup is
    /// tried.
    pub(crate) fn handle_verified(&mut self, is_intact: bool) {
        self.is_verifying = false;
        self.wanted.take_if(|_| is_intact);
    }
}
