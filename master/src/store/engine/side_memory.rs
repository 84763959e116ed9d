//! *Side memory*: a standby's indexes of other logs, and the keys that a replay holds while it measures a
//! log.
//!
//! Side memory uses the part of the budget that holds no live data. The log would otherwise fill that part
//! with dead entries. So side memory beyond a small allowance lowers the limit on the log's segments, and the
//! cleaner frees the difference.
//!
//! # Invariants
//! 1. Side memory takes at most half of the room from the log. So it causes no write to be refused, and the
//!    cleaner can still gain space.

use ramkeep_wire::ram::RamLimits;

use super::Writer;
use crate::state::ReplayId;

impl Writer {
    fn side_allowance(&self) -> u64 {
        RamLimits::for_memory(self.account.budget()).side_memory
    }

    fn side_bytes(&self) -> u64 {
        self.account.standby + self.account.measuring
    }

    /// The limit on side memory, in bytes.
    pub(crate) fn side_limit(&self) -> u64 {
        self.side_allowance() + self.room_for_replays(0) / 2
    }

    /// The bytes of the budget that side memory takes from the log.
    #[inline]
    pub(super) fn side_excess(&self) -> u64 {
        if self.side_bytes() == 0 {
            return 0;
        }
        match self.side_bytes().saturating_sub(self.side_allowance()) {
            0 => 0,
            excess => excess.min(self.room_for_replays(0) / 2),
        }
    }

    /// Records the `bytes` of the indexes of the logs that this standby follows. The index of an adopted log
    /// is counted on top.
    pub(crate) fn set_followed_bytes(&mut self, bytes: u64) {
        let adopted = self.adoptions.active.as_ref().map_or(0, |it| it.replicas.bytes());
        self.account.standby = bytes + adopted;
    }

    /// Records the `bytes` that a replay uses for measuring. Returns how many it may use without waiting for
    /// the cleaner.
    pub(crate) fn set_measuring(&mut self, id: ReplayId, bytes: u64) -> u64 {
        self.replays.set_measuring(&mut self.account, id, bytes);
        let log = (self.log.segment_count() * self.log.segment_size()) as u64;
        let used = log + self.index_bytes() + self.account.kept;
        let unused = self.side_allowance() + self.account.budget().saturating_sub(used);
        // A standby's indexes can take all side memory. The replay still gets half of the allowance, so that
        // it makes progress.
        let left = unused.min(self.side_limit()).saturating_sub(self.account.standby);
        left.max(self.side_allowance() / 2) / self.replays.measuring_count().max(1)
    }
}
