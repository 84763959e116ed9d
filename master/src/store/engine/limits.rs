//! The limits that follow from the account of memory (`state/memory.rs`).
//!
//! A write must pass two limits:
//!
//! - **Room**, in bytes of live data. Cleaning makes no room, so a write that lacks room normally fails with
//!   `OutOfMemory`. Clients get the least room ([`Writer::room`]), so that some is left for recoveries.
//! - **Segments** of the log, with their dead entries. The cleaner frees segments, so a write that lacks one
//!   gets `RetryLater`. Clients get [`CLEANER_RESERVE`] segments fewer than the cleaner, so that the cleaner
//!   always has space to copy into.

use ramkeep_memory::Slot;
use ramkeep_wire::TableId;
use ramkeep_wire::coordinator::MasterStats;
use ramkeep_wire::data::Status;
use ramkeep_wire::limits::{INDEX_RESERVE, RESTART_RESERVE};
use ramkeep_wire::memory::MemoryAccount;
use ramkeep_wire::order::TabletGrant;

use super::Writer;
use crate::log::CLEANER_RESERVE;
use crate::state::{FreeSpace, RefusedOp, whole};

impl Writer {
    pub fn stats(&self) -> MasterStats {
        let index = self.index_bytes();
        let segments = self.log.segment_count();
        let mut stats = MasterStats {
            memory: self.account.budget(),
            used: segments as u64 * self.log.segment_size() as u64 + index + self.account.kept,
            live: self.account.live,
            reserved: self.account.reserved,
            index,
            objects: self.account.objects,
            payload: self.account.payload,
            segments: segments as u32,
            under_replicated: 0,
            room: self.room_for_data(0),
            unused: self.log.unused_ends(self.account.live),
            tombstones: self.log.usage.all_tombstones(),
            results: self.completions.bytes(),
            rotten: self.log.corrupt().len() as u32,
            cleaning: self.account.cleaning,
        };
        if let Some(adoption) = self.adoptions.served(&self.replays) {
            adoption.remainder.add_to(&mut stats);
        }
        stats
    }

    /// The totals of this master's account, for the leader. Adopted data counts as if it were copied already.
    pub(crate) fn memory_account(&self) -> MemoryAccount {
        let stats = self.stats();
        let adopted = self.adoptions.served(&self.replays);
        let adopted_sorted = adopted.map_or(0, |adoption| adoption.remainder.sorted());
        let sorted = self.indexes.bytes.saturating_add(adopted_sorted);
        MemoryAccount {
            data: stats.takes().saturating_add(sorted),
            sorted,
            ends: stats.unused,
            free: self.room_for_replays(0),
            large: self.log.usage.large(),
        }
    }

    /// The memory that the sort keys of a table's objects take on any master.
    pub(crate) fn sort_keys_of(&self, table: TableId) -> u64 {
        let adopted = self.adoptions.active.as_ref().map(|it| it.replicas.sorted.weight_of(table));
        self.indexes.weight_of(table) + adopted.unwrap_or(0)
    }

    /// The bytes of live entries and sorted indexes. The master measures the growth of its data by this sum
    /// while a table may have to spread.
    #[inline]
    pub(crate) fn entries_and_sort_keys(&self) -> u64 {
        self.account.live + self.indexes.bytes
    }

    /// Number of times that a mutation had to wait for the cleaner.
    pub(crate) fn waits(&self) -> u64 {
        self.account.cleaning.waits
    }

    /// Bytes of the hash index, the sorted indexes and the access times.
    #[inline]
    pub(crate) fn index_bytes(&self) -> u64 {
        self.index.index().bytes()
            + self.indexes.bytes
            + self.indexes.unused_bytes()
            + self.evictor.bytes()
    }

    /// The refusal when live data fills the log. It is temporary while a sweep or a move is freeing
    /// memory.
    #[cold]
    pub(crate) fn no_memory(&mut self) -> RefusedOp {
        let is_temporary =
            self.sweep.will_free_memory() || self.moves.await_room() || self.adoptions.has_excess();
        self.account.cleaning.waits += u64::from(is_temporary);
        RefusedOp(if is_temporary { Status::RetryLater } else { Status::OutOfMemory })
    }

    /// Like [`Self::no_memory`], for a replay. A replay must not wait for a move to free memory: no move
    /// begins while a table is recovered, and a master takes part in only one move at a time. If the replay
    /// fails, the leader chooses another master.
    #[cold]
    pub(crate) fn no_memory_for_replay(&mut self) -> RefusedOp {
        planted::hook!(REPLAY_AWAITS_MOVES => return self.no_memory());
        let is_temporary = self.sweep.will_free_memory();
        RefusedOp(if is_temporary { Status::RetryLater } else { Status::OutOfMemory })
    }

    /// Log bytes left for the objects of clients, if the next object has `next` bytes
    /// (rule `reserve-memory-for-recovery`).
    pub(crate) fn room(&self, next: u64) -> u64 {
        planted::hook!(NO_RESTART_RESERVE => return self.room_for_replays(next));
        let off_log = self.indexes.bytes + self.index.index().bytes() / INDEX_RESERVE;
        self.room_beside(off_log, next).saturating_sub(self.account.budget() / RESTART_RESERVE)
    }

    /// Like [`Self::room`], but includes the reserve for restarts.
    pub(crate) fn room_for_replays(&self, next: u64) -> u64 {
        self.room_beside(self.indexes.bytes, next)
    }

    /// Like [`Self::room_for_replays`], but assumes that all sorted indexes are evicted.
    pub(crate) fn room_for_data(&self, next: u64) -> u64 {
        planted::hook!(INDEXES_BEFORE_DATA => return self.room_beside(self.indexes.bytes, next));
        self.room_beside(0, next)
    }

    #[inline]
    fn room_beside(&self, off_log: u64, next: u64) -> u64 {
        let indexes = self.index.index().bytes() + self.evictor.bytes() + off_log;
        let room = self.account.room(&self.log, indexes, next);
        room.saturating_sub(self.completions.excess_bytes())
    }

    /// Bytes that may be unused at the ends of segments when the log has its maximum size.
    pub(crate) fn unused_ends(&self) -> u64 {
        self.log.usage.waste(self.segments())
    }

    /// Whether the log has too many segments, even without those about to leave.
    pub(crate) fn is_over_budget(&self) -> bool {
        self.log.segment_count() > self.segments() + self.log.waiting_sources()
    }

    /// The log's current limit on segments.
    pub(crate) fn segments(&self) -> usize {
        let off_log = self.index_bytes() + self.account.kept;
        self.account.segments(&self.log, off_log)
    }

    /// The cleaner's limit on segments. It ignores the memory that replays keep, because replays
    /// hold that memory while they wait for the cleaner.
    pub(crate) fn cleaner_segment_limit(&self) -> usize {
        self.account.segments(&self.log, self.index_bytes())
    }

    /// The limit on segments for clients and replays. Reservations outside the log count as used.
    pub(crate) fn client_segment_limit(&self) -> usize {
        let account = &self.account;
        let off_log =
            self.index_bytes() + account.kept + account.promised.off_log + self.side_excess();
        let segments = account.segments(&self.log, off_log);
        planted::hook!(FILL_THE_RESERVE => return self.log.frames.limit(segments));
        self.log.frames.limit(segments.saturating_sub(CLEANER_RESERVE))
    }

    /// The limit on segments for an append of `len` bytes. It includes the segments that clients may borrow
    /// from the cleaner's reserve.
    #[inline]
    pub(super) fn segments_for_append(&self, len: usize) -> usize {
        self.client_segment_limit() + self.log.lent_segments(self.log.digest_fits_behind(len))
    }

    /// The limit on segments for opening a survivor. It is 0 if sources are about to leave and the writers
    /// need the free segments. The cleaner then waits for the memory of those sources.
    pub(crate) fn segments_for_survivor(&self) -> usize {
        let is_shared = self.log.leaving_sources() > 0 && !self.log.frames.are_scarce();
        planted::hook!(CLEANER_TAKES_THE_MARGIN => let is_shared = false);
        if is_shared && !self.free_space().has_spare_segment() {
            0
        } else {
            self.cleaner_segment_limit()
        }
    }

    #[inline]
    pub(crate) fn free_space(&self) -> FreeSpace {
        FreeSpace::of(&self.log, self.live_log_bytes(), self.client_segment_limit())
    }

    /// Records whether backups are short of frames, which stops the log's growth. `recovers` means
    /// that a running recovery will free frames soon.
    pub fn update_frame_budget(&mut self, are_short: bool, recovers: bool) {
        planted::hook!(GROW_WITHOUT_FRAMES => let are_short = false);
        let segments = self.log.client_segment_count();
        self.log.frames.update(are_short, recovers, segments);
    }

    /// Checks that a table may grow by `bytes`. A transaction that shrinks it `may_overdraw`.
    #[inline]
    pub(crate) fn admit_to_quota(
        &mut self,
        table: TableId,
        bytes: usize,
        may_overdraw: bool,
    ) -> Result<(), RefusedOp> {
        let unserved = self.replays.ranges().copied().chain(self.sweep.pending());
        let fits = self.quotas.allow(table, bytes, unserved)
            || (may_overdraw && self.quotas.overdraw(table, bytes));
        if fits { Ok(()) } else { Err(self.over_quota(table)) }
    }

    /// The refusal by a quota. It is temporary while the objects of an abandoned replay still count against
    /// the quota. If the table has an allowance, [`Writer::call`] decides whether the refusal is temporary.
    #[cold]
    fn over_quota(&self, table: TableId) -> RefusedOp {
        RefusedOp(if self.sweep.is_pending(&whole(&table)) && !self.quotas.has_allowance(table) {
            Status::RetryLater
        } else {
            Status::QuotaExceeded
        })
    }

    /// The most bytes that a table may have here, if it has a quota.
    #[inline(never)]
    pub(crate) fn quota_share(&self, table: TableId) -> Option<u64> {
        self.quotas.share(table, self.unserved_ranges())
    }

    /// The ranges that are replayed or wait for the sweep. The quotas count their objects.
    #[inline]
    pub(crate) fn unserved_ranges(&self) -> impl Iterator<Item = TabletGrant> {
        self.replays.ranges().copied().chain(self.sweep.pending())
    }

    /// Whether moves are about to take data away, because a table is spreading or this master is short of memory.
    pub fn is_pressed(&self) -> bool {
        self.moves.is_pressed()
    }

    /// Whether a sweep is about to free memory.
    pub(crate) fn is_sweeping(&self) -> bool {
        self.sweep.will_free_memory()
    }

    /// Bytes of the live objects, tombstones and completions in a slot.
    pub(crate) fn live_bytes(&self, slot: Slot) -> u64 {
        self.log.usage.live(slot) + self.completions.bytes_in(slot)
    }

    /// Bytes that the log would have without its dead entries.
    pub(crate) fn live_log_bytes(&self) -> u64 {
        let objects = self.account.live + self.log.unused_ends(self.account.live);
        objects + self.log.usage.all_tombstones() + self.completions.bytes()
    }
}
