//! The log as replication sees it.

use ramkeep_wire::{Certificate, ReplicationEpoch, SegmentId};

use crate::replication::{LogSegment, ReplicatedLog};
use crate::store::Log;

impl ReplicatedLog for Log {
    fn open_heads(&self) -> [Option<SegmentId>; 2] {
        [self.previous_head(), Some(self.head())]
    }

    fn segment(&self, id: SegmentId) -> Option<LogSegment> {
        let info = self.info(id)?;
        Some(LogSegment { kind: info.kind, length: info.length, sealed: info.sealed })
    }

    fn certify(&mut self, id: SegmentId, epoch: ReplicationEpoch) -> (u32, Certificate) {
        Log::certify(self, id, epoch)
    }

    fn set_durable(&mut self, id: SegmentId, length: u32) {
        Log::set_durable(self, id, length);
    }

    fn predecessor_closed(&mut self, id: SegmentId) {
        Log::predecessor_closed(self, id);
    }

    fn take_gone(&mut self) -> Vec<SegmentId> {
        Log::take_gone(self)
    }

    fn take_survivors(&mut self) -> Vec<SegmentId> {
        Log::take_survivors(self)
    }

    fn survivor_closed(&mut self, id: SegmentId) {
        Log::survivor_closed(self, id);
    }

    fn set_head_synced(&mut self, id: SegmentId, is_synced: bool) {
        Log::set_head_synced(self, id, is_synced);
    }

    fn all(&self) -> Vec<SegmentId> {
        let mut all: Vec<SegmentId> = self.segments().collect();
        all.sort_unstable();
        all
    }

    fn opens_for_cleaner(&self) -> bool {
        Log::opens_for_cleaner(self)
    }

    fn active_end(&self, id: SegmentId) -> Option<u32> {
        Log::active_end(self, id)
    }
}
