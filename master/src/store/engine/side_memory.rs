//! *Side memory*: a standby's indexes, and the keys of logs that replays measure.
//!
//! It lies in the part of the budget that holds no live data. Dead entries would fill that part too, so side
//! memory beyond a small allowance lowers the limit on the log's length.
//!
//! # Invariants
//! 1. It takes at most half of the room from the log. So it refuses no write, and the cleaner can gain space.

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

    /// The most side memory.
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

    /// Sets the bytes of the indexes of followed logs. Those of an adopted log are added.
    pub(crate) fn set_followed_bytes(&mut self, bytes: u64) {
        let adopted = self.adoptions.active.as_ref().map_or(0, |it| it.replicas.bytes());
        self.account.standby = bytes + adopted;
    }

    /// Sets the bytes that a replay has for measuring. Returns how many it may have without waiting for the
    /// cleaner.
    pub(crate) fn set_measuring(&mut self, id: ReplayId, bytes: u64) -> u64 {
        self.replays.set_measuring(&mut self.account, id, bytes);
        let log = (self.log.segment_count() * self.log.segment_size()) as u64;
        let used = log + self.index_bytes() + self.account.kept;
        let unused = self.side_allowance() + self.account.budget().saturating_sub(used);
        // A standby can take all of it, and the replay must still make headway.
        let left = unused.min(self.side_limit()).saturating_sub(self.account.standby);
        left.max(self.side_allowance() / 2) / self.replays.measuring_count().max(1)
    }
}
