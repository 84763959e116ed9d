//! The writer's part in a replay: registers, admits, charges, finishes and ends it.

use ramkeep_memory::Guard;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{TableId, Version};

use super::sorted_memory::make_room;
use super::{Store, Writer};
use crate::state::{MemoryNeed, Removals, ReplayError, ReplayId, Tablets};

impl Writer {
    /// Registers a replay of sorted ranges. It never ends another replay (rule `end-only-own-replay`).
    pub(crate) fn register_replay(
        &mut self,
        ranges: &[TabletGrant],
        served: &Tablets,
    ) -> Result<ReplayId, ReplayError> {
        for range in ranges {
            if served.overlapping(range).is_some() {
                return Err(ReplayError::Served(*range));
            }
        }
        planted::hook!(LATE_ORDER_ENDS_REPLAY => self.end_overlapping_replay(ranges));
        if self.replays.overlapping(ranges).is_some() {
            return Err(ReplayError::InUse);
        }
        // Completions from an earlier attempt or ownership precede the takeover and no longer
        // count.
        self.completions.forget_ranges(ranges);
        Ok(self.replays.register(ranges))
    }

    /// Ends a replay by its ranges, whichever attempt it belongs to. Only planted faults call this.
    pub(crate) fn end_overlapping_replay(&mut self, ranges: &[TabletGrant]) {
        if let Some(id) = self.replays.overlapping(ranges) {
            self.end_replay(id);
        }
    }

    /// Fails unless `need` and `kept` more bytes fit in what `room` measures. Reserves nothing.
    pub(crate) fn check_room(
        &mut self,
        id: ReplayId,
        need: MemoryNeed,
        kept: u64,
        room: fn(&Self, u64) -> u64,
    ) -> Result<(), ReplayError> {
        if !self.replays.has(id) {
            return Err(ReplayError::Ended);
        }
        // Reserve only the index, to see how much log space remains.
        let index_only = MemoryNeed { off_log: need.off_log, ..MemoryNeed::default() };
        self.replays.promise(&mut self.account, id, index_only);
        // The ends that its objects leave unused are a need of the replay, and no lack of this master. Otherwise the
        // leader would offer 9 objects of 1 MiB to one master after the other that has room for 7, and never split them.
        let ends = self.account.further_ends(&self.log, self.index.index().bytes(), &need);
        // Capacity falls by whole segments, so a smaller overhead may cost nothing. Reporting it
        // would make the leader give up on a log that the masters together can hold.
        let rounding = need.off_log.min(self.log.segment_size() as u64);
        let needs = need.total() + ends - rounding + kept;
        let room = room(self, 0) + need.off_log - rounding;
        self.replays.promise(&mut self.account, id, MemoryNeed::default());
        planted::hook!(ADMIT_UNMEASURED => return Ok(()));
        if needs <= room { Ok(()) } else { Err(ReplayError::NoRoom { needs, room }) }
    }

    /// Reserves `need` for a replay, or fails if it does not fit even without the sorted indexes.
    pub(crate) fn admit(&mut self, id: ReplayId, need: MemoryNeed) -> Result<(), ReplayError> {
        self.check_room(id, need, 0, Self::room_for_data)?;
        planted::hook!(PROMISE_NOTHING => return Ok(()));
        self.replays.promise(&mut self.account, id, need);
        make_room(self, 0, 1);
        Ok(())
    }

    /// Whether the live data fits beside the state of replays and the reservations of other
    /// replays. If so, the cleaner can make room.
    pub(crate) fn live_data_fits(&self, replay: ReplayId) -> bool {
        let mut account = self.account;
        account.promised = self.replays.promised_except(Some(replay));
        let room = account.room(&self.log, self.index.index().bytes(), 0);
        room > self.completions.excess_bytes() || self.sweep.will_free_memory()
    }

    /// Starts the replaying phase. Returns false until the ranges are swept.
    pub(crate) fn begin_replaying(&mut self, id: ReplayId) -> bool {
        self.replays.begin(id, self.log.appended_position(), |range| self.sweep.is_pending(range))
    }

    /// Runs `append` with `bytes` from the replay's reservation. Refunds them unless it returns
    /// true.
    #[inline]
    pub(crate) fn spend<E>(
        &mut self,
        id: ReplayId,
        bytes: u64,
        append: impl FnOnce(&mut Self) -> Result<bool, E>,
    ) -> Result<(), E> {
        // Reserved bytes count as used. They are released first, or the append would not find them
        // free.
        let scale = self.log.usage.scale();
        let Some(withdrawal) = self.replays.withdraw(&mut self.account, id, scale, bytes) else {
            return append(self).map(drop);
        };
        make_room(self, bytes, 0);
        let index = self.index.index().bytes();
        let unused = withdrawal.leaves_ends.then(|| self.unused_ends());
        let placed = append(self);
        let grown = self.index.index().bytes().saturating_sub(index);
        let ends = unused.map_or(0, |before| self.unused_ends().saturating_sub(before));
        self.replays.spend_off_log(&mut self.account, id, grown);
        let refund = (!matches!(placed, Ok(true))).then_some(withdrawal);
        self.replays.settle(&mut self.account, id, scale, ends, refund);
        placed.map(drop)
    }

    /// Splits up to `splits` buckets for `expected` objects, from the replay's reservation. Returns
    /// whether the index may grow further.
    pub(crate) fn grow_index(
        &mut self,
        guard: &Guard,
        id: ReplayId,
        expected: u64,
        splits: usize,
    ) -> bool {
        let before = self.index.index().bytes();
        let is_open =
            self.resize_index(guard, splits, |index, hashes| index.grow_for(expected, 1, hashes));
        let grown = self.index.index().bytes().saturating_sub(before);
        self.replays.spend_off_log(&mut self.account, id, grown) && is_open
    }

    /// Sets the bytes that a replay keeps outside the log. Returns whether they grew.
    pub(crate) fn set_kept(&mut self, id: ReplayId, bytes: u64) -> bool {
        self.replays.set_kept(&mut self.account, id, bytes)
    }

    /// Marks a replay as finished and releases its reservation.
    pub(crate) fn finish_replaying(&mut self, id: ReplayId, safe: Version, removals: &Removals) {
        self.set_kept(id, 0);
        self.removals.add(removals);
        if let Some(takeover) = self.replays.finish(id, safe) {
            self.replays.promise(&mut self.account, id, MemoryNeed::default());
            self.adoptions.record_takeover(id, takeover, false);
            self.sweep_dropped(id);
        }
    }

    /// Ends a replay, and schedules the sweep of its objects.
    pub(crate) fn end_replay(&mut self, id: ReplayId) {
        self.replays.set_measuring(&mut self.account, id, 0);
        let Some((ranges, has_appended)) = self.replays.remove(&mut self.account, id) else {
            return;
        };
        self.completions.forget_ranges(&ranges);
        self.adoptions.disown(&mut self.quotas, &ranges);
        self.moves.discard(&ranges);
        ranges.into_iter().filter(|_| has_appended).for_each(|range| self.sweep.add(range));
    }

    /// Handles a dropped table. Replays continue with their other tables.
    pub(super) fn drop_replays(&mut self, table: TableId) {
        for (id, is_over) in self.replays.drop_table(table) {
            if is_over { self.end_replay(id) } else { self.sweep_dropped(id) }
        }
    }

    /// Removes the dropped tables from a finished replay and schedules their sweep.
    fn sweep_dropped(&mut self, id: ReplayId) {
        if let Some(dropped) = self.replays.take_dropped(id) {
            self.completions.forget_ranges(&dropped);
            dropped.into_iter().for_each(|range| self.sweep.add(range));
        }
    }
}

impl Store {
    /// Cancels a replay. It appends nothing more, and its objects are swept later. Does nothing if
    /// its tablets were taken.
    pub fn end_replay(&self, id: ReplayId) {
        self.writer().end_replay(id);
    }
}
