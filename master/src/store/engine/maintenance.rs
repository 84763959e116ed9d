//! The steps of background work: resident memory, cleaning, sweeping, expiry, eviction and the
//! builds of sorted indexes. The shell or the simulator drives them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::MutexGuard;
use ramkeep_memory::{Guard, Slot};
use ramkeep_wire::entry::NewEntry;
use ramkeep_wire::indexes::Indexes;
use ramkeep_wire::memory::MemoryAccount;
use ramkeep_wire::report::IndexReport;
use ramkeep_wire::{ClientId, Micros, RpcId, SegmentId, Spot};

use super::{Store, Writer};
use crate::index::Reference;
use crate::log::{CleanableSegment, OpenSegment};
use crate::share::Share;

/// Pairs of buckets that are merged under one hold of the writer's lock.
const MERGES: usize = 64;
/// Further segments that are made resident ahead for replays, which fill one in milliseconds.
const POPULATED_FOR_REPLAYS: usize = 4;

impl Store {
    /// Faults in all segment memory, so that no write waits for a page fault. This can be slow.
    pub fn populate(&self) {
        self.memory().populate_all();
    }

    /// Faults in the segments that the log will need next, so that no write waits for a page fault. `filled`
    /// is the number of segments that were filled lately. Also returns free segments to the operating system
    /// if the index needs their memory. After [`Self::make_memory_elastic`], it returns all free segments
    /// that were not needed shortly before `now`.
    ///
    /// Call from a background thread. Returns true if it populated or released a segment; there may be more
    /// to do.
    pub fn populate_ahead(&self, now: Micros, filled: usize) -> bool {
        self.index().populate_ahead();
        let mut writer = self.writer();
        let promised = writer.account.promised.bytes as usize / self.memory().slot_size();
        let next_head = writer.pace.needs_next_head();
        let ahead = filled + usize::from(next_head) + POPULATED_FOR_REPLAYS.min(promised);
        let needed = writer.log.segment_count() + ahead;
        let aside = writer.side_excess() as usize / self.memory().slot_size();
        let limit =
            writer.segments().saturating_sub(aside).min(writer.pace.resident_limit(now, needed));
        // Faulting in or releasing a segment takes too long to hold the lock.
        drop(writer);
        self.memory().release_beyond(limit) || self.memory().populate_next(ahead, limit)
    }

    /// How many segments clients and the cleaner have filled in the last `period`. Call it at least
    /// once in each period while the master is busy.
    pub fn recently_filled_segments(&self, now: Micros, period: Duration) -> u64 {
        let mut writer = self.writer();
        let work = writer.account.cleaning;
        let filled = (work.written + work.relocated) / self.memory().slot_size() as u64;
        writer.pace.write_rate.record_filled(now, filled, period)
    }

    /// Makes the cleaner keep the log near the size of its live data, and releases the memory of
    /// free segments. Otherwise a log grows to its budget, and stays resident.
    pub fn make_memory_elastic(&self) {
        self.writer().pace.is_elastic = true;
    }

    /// Sets the [planned log](ramkeep_wire::ram::planned_data).
    pub fn plan_log(&self, bytes: Option<u64>) {
        self.writer().account.planned_log = bytes;
    }

    /// Marks a segment's memory as corrupt, so that the cleaner does not relocate from it.
    pub fn mark_corrupt(&self, segment: SegmentId) {
        self.writer().log.mark_corrupt(segment);
    }

    /// Sweeps unowned objects from at most `buckets` buckets, within one work budget. Returns true
    /// if work remains.
    pub fn sweep(&self, buckets: usize) -> bool {
        let guard = self.pin();
        self.writer().sweep(&guard, buckets)
    }

    /// Like [`Self::sweep`], but returns whether another step would make progress.
    pub fn sweep_slice(&self, buckets: usize) -> bool {
        let guard = self.pin();
        let mut writer = self.writer();
        let has_more = writer.sweep(&guard, buckets) && writer.sweep.will_free_memory();
        MutexGuard::unlock_fair(writer);
        has_more
    }

    /// Makes eviction keep space for the crash of one of `masters` masters. With 1 it keeps none.
    pub fn keep_room_for_recovery(&self, masters: usize) {
        self.writer().evictor.masters = masters;
    }

    /// Ends the waits that are old, one wait of each connection, and the parked reads. The server
    /// calls it at least twice in each [`WAIT_HEARTBEAT`](ramkeep_wire::limits::WAIT_HEARTBEAT).
    pub fn tick_waits(&self, now: Micros) {
        let mut writer = self.writer();
        writer.transactions.reservations.handle_tick(now);
        writer.waits.handle_tick(now);
    }

    /// Creates the new indexes in `wanted`, and drops those that it lacks.
    pub fn set_indexes(&self, wanted: &Indexes) {
        let writer = &mut *self.writer();
        writer.indexes.define(wanted, |table| writer.quotas.used(table) > 0);
        self.builds.store(true, Ordering::Release);
    }

    /// Restarts the builds for which memory is free. Returns whether any work is left.
    pub fn review_indexes(&self) -> bool {
        let writer = &mut *self.writer();
        let room = writer.room(0);
        if writer.indexes.resume_builds(room, &writer.quotas) || writer.indexes.unused_bytes() > 0 {
            self.builds.store(true, Ordering::Release);
        }
        self.builds.load(Ordering::Acquire)
    }

    /// What this master's objects take, and what is left.
    pub fn memory_account(&self) -> MemoryAccount {
        self.writer().memory_account()
    }

    /// The status report of this master's sorted indexes.
    pub fn index_report(&self) -> IndexReport {
        self.writer().indexes.report()
    }

    /// Charges a connection for the [inflow](crate::store::TurnReport::inflow) of its turn. Returns until
    /// when it should pause.
    pub fn charge_inflow(&self, now: Micros, bytes: i64) -> Option<Micros> {
        self.writer().moves_mut().inflow_mut()?.charge(now, bytes)
    }

    /// Charges a connection for the [cost](crate::store::TurnReport::throttled) of its turn. Returns until when it
    /// should pause for the cleaner.
    pub fn charge_throttle(&self, now: Micros, cost: Duration) -> Option<Micros> {
        let mut writer = self.writer();
        let until = writer.pace.throttle.charge(now, cost)?;
        writer.account.cleaning.waits += 1;
        Some(until)
    }

    /// Whether the replays of moves and standbys must pause for the cleaner. Unthrottled, they would use up the
    /// margin, and the clients' writes would almost stop.
    pub(crate) fn are_replays_paused(&self, now: Micros) -> bool {
        if !self.is_throttled() {
            return false;
        }
        let mut writer = self.writer();
        let cost = writer.cost_of_replays();
        writer.pace.throttle.pause_replays(now, cost)
    }

    /// Whether recoveries and takeovers must pause for the cleaner. They go before the clients' writes.
    pub(crate) fn are_recoveries_paused(&self, now: Micros) -> bool {
        if !self.is_throttled() {
            return false;
        }
        let mut writer = self.writer();
        let cost = writer.cost_of_replays();
        let is_nearly_used_up = writer.free_space().margin().is_nearly_used_up();
        writer.pace.throttle.pause_recoveries(now, cost, is_nearly_used_up)
    }

    /// Whether only the cleaner keeps the log from opening another head.
    pub(crate) fn lacks_segments(&self) -> bool {
        let writer = self.writer();
        writer.log.previous_head().is_none()
            && writer.log.segment_count() >= writer.client_segment_limit()
    }

    /// Whether the write throttle is on. When it goes off, all pauses end at once.
    #[inline]
    pub fn is_throttled(&self) -> bool {
        self.is_throttled.load(Ordering::Relaxed)
    }
}

impl Writer {
    /// Samples the write rate, which decides whether the master is quiet. Updates the ceiling and the throttle.
    pub fn update_write_rate(&mut self, now: Micros) {
        let may_shrink = !self.replays_lift_garbage_limit() && self.log.next_exported().is_none();
        self.pace.garbage.ram = self.ram_for_segments();
        self.pace.update(now, &self.log, &self.account.cleaning, self.live_log_bytes(), may_shrink);
        self.review_pace(0);
    }

    /// Sets the bytes of this log for which backups have room, and up to which heavy writes may grow it.
    pub fn set_log_room(&mut self, bytes: u64) {
        self.pace.garbage.log_room = bytes;
    }

    /// The minimum share of its thread's time that the cleaner needs. The same thread removes overdue
    /// objects, so urgent expiry gets the whole thread too.
    pub fn share_of_cleaner(&self) -> Share {
        if self.deadlines.is_urgent {
            Share::ALL
        } else {
            self.pace.share(&self.log, self.free_space())
        }
    }

    /// Whether other background work would fall behind the writers if it paused between its slices.
    pub(crate) fn is_maintenance_urgent(&self) -> bool {
        self.deadlines.is_urgent || self.pace.are_writers_ahead(&self.log)
    }

    /// Whether background work keeps up with the writers even if its pauses are long.
    pub fn are_writes_light(&self) -> bool {
        self.pace.write_rate.is_light()
    }

    /// Switches the throttle on or off. Returns the time that writers must take for their last `written` bytes, which
    /// is zero while the cleaner keeps up.
    #[inline]
    pub fn review_pace(&mut self, written: u64) -> Duration {
        self.pace.throttle.record_paid(written, self.account.cleaning.written);
        self.pace.review(&self.log, self.free_space(), written)
    }

    /// The cost of all appended bytes that nobody was charged for yet. Those count as the replays' bytes.
    fn cost_of_replays(&mut self) -> Duration {
        let unpaid = self.account.cleaning.written.saturating_sub(self.pace.throttle.paid_bytes);
        self.review_pace(unpaid)
    }

    /// Records that all live entries of the current source are relocated.
    pub(crate) fn emptied(&mut self, source: &CleanableSegment) {
        self.log.emptied();
        self.account.cleaning.emptied += u64::from(source.length);
    }

    /// Drops cleaned segments from the digest, and frees them once that is durable.
    pub(crate) fn drop_cleaned(&mut self) {
        let segments = self.cleaner_segment_limit();
        // The log tracks one digest that omits sources at a time, so the previous one is completed first. The
        // second `free_omitted` is for a log without backups, whose new digest is durable at once.
        self.log.free_omitted();
        self.log.omit_cleaned(segments);
        self.log.free_omitted();
    }

    /// Appends an entry of `len` bytes to a survivor. Returns its location.
    #[inline]
    pub(crate) fn append_to_survivor(
        &mut self,
        survivor: &mut OpenSegment,
        entry: NewEntry<'_>,
        len: usize,
    ) -> Reference {
        self.account.cleaning.relocated += len as u64;
        let offset = survivor.append(&[entry], len);
        self.log.record_relocation(survivor);
        Reference::new(survivor.slot(), offset as usize)
    }

    /// Points the index to the `copy` of an object of `len` bytes, if it still has the `original`.
    #[inline]
    pub(crate) fn object_relocated(
        &mut self,
        spot: Spot,
        original: Reference,
        copy: Reference,
        len: usize,
    ) {
        let mut old = original;
        planted::hook!(SHOW_COPIES_UNASKED => old = self.index.index().lookup(spot, |_| true).unwrap_or(original));
        if self.index.replace(spot, old, copy) {
            let usage = &mut self.log.usage;
            usage.remove_object(original.slot(), len);
            usage.add_object(copy.slot(), len);
        }
    }

    pub(crate) fn completion_relocated(&mut self, client: ClientId, rpc: RpcId, to: Slot) {
        self.completions.relocated(client, rpc, to);
    }

    /// Sweeps at most `buckets` buckets within one budget, or shrinks the index if nothing is left to
    /// sweep. Returns true if work remains.
    pub fn sweep(&mut self, guard: &Guard, buckets: usize) -> bool {
        if !self.sweep.is_idle() {
            // The sweep only discards objects, which does not depend on the pending ranges.
            let mut sweep = std::mem::take(&mut self.sweep);
            sweep.step(self, guard, buckets);
            self.sweep = sweep;
            return !self.sweep.is_idle() || self.index.is_sparse();
        }
        // A replay may have grown the index in advance.
        if self.replays.are_running() {
            return false;
        }
        self.sweep.rewind();
        self.resize_index(guard, MERGES, |index, hashes| index.shrink(1, hashes))
    }
}
