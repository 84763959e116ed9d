//! Fetches another replica of an adopted segment whose own is damaged.
//!
//! # Invariants
//! 1. One request is on its way at a time, and it gets exactly one answer, which is `None` if it was
//!    lost.
//! 2. The backups take turns without end, and so do the damaged segments. A backup with an intact
//!    replica may come back at any time.

use std::time::Duration;

use ramkeep_wire::backup::{BackupRequest, BackupResponse, part_lengths};
use ramkeep_wire::{Micros, SegmentId, SegmentKind, ServerId};

use crate::store::DamagedSegment;

/// The bytes of one request.
const PART: u32 = 248 << 10;
/// The pause after all backups were asked for a segment in vain.
const REST: Duration = Duration::from_secs(1);
/// How often a backup may ask for a wait, as it does while it reads from its disk.
const MAX_WAITS: u32 = 100;

/// A replica that is not proved yet.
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
    /// What it has sent; `None` once its turn is over.
    contents: Option<Vec<u8>>,
    waits: u32,
    is_asking: bool,
    rests_until: Micros,
    fetched: Option<FetchedRepair>,
    is_proving: bool,
}

impl Repair {
    /// The next request for `damaged`, the next segment after [`Self::last`] that needs a repair.
    /// `backups` are the living backups in ascending order.
    pub(crate) fn poll(
        &mut self,
        now: Micros,
        damaged: Option<DamagedSegment>,
        mut backups: impl Iterator<Item = ServerId>,
    ) -> Option<(ServerId, BackupRequest)> {
        if self.is_asking || self.is_proving || now < self.rests_until {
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
            self.rests_until = now + REST;
            return None;
        }
        self.is_asking = true;
        let offset = self.contents.get_or_insert_default().len() as u32;
        Some((self.from, BackupRequest::Fetch { master, segment, offset, length: PART }))
    }

    /// Takes the answer to the last request.
    pub(crate) fn handle_answer(&mut self, answer: Option<&(BackupResponse, &[u8])>) {
        self.is_asking = false;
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
                    self.is_proving = true;
                    return;
                }
            }
            _ => return,
        }
        self.contents = Some(contents);
    }

    /// A whole replica to prove. Call [`Self::proved`] afterwards.
    pub(crate) fn take_fetched(&mut self) -> Option<FetchedRepair> {
        self.fetched.take()
    }

    /// The replica was proved, or was damaged too. In that case the next backup is asked.
    pub(crate) fn proved(&mut self, is_intact: bool) {
        self.is_proving = false;
        self.wanted.take_if(|_| is_intact);
    }
}
