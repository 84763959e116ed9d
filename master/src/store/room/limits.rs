//! The limits that follow from the account: bytes for objects, and segments for the log.

use ramkeep_wire::coordinator::MasterStats;
use ramkeep_wire::data::Status;
use ramkeep_wire::limits::{INDEX_RESERVE, RESTART_RESERVE};

use super::account;
use crate::mutants;
use crate::store::answer::RefusedOp;
use crate::store::writer::Writer;

impl Writer {
    /// What this master reports of its memory.
    #[must_use]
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
            tombstones: self.log.usage().all_tombstones(),
            results: self.completions.bytes(),
            rotten: self.log.rotten().len() as u32,
            cleaning: self.account.cleaning,
        };
        self.count_adopted(&mut stats);
        stats
    }

    /// Times that a mutation was told to wait for the cleaner.
    pub(crate) fn waits(&self) -> u64 {
        self.account.cleaning.waits
    }

    /// Bytes of the hash index, the sorted indexes and the times of last use.
    #[inline]
    pub(in crate::store) fn index_bytes(&self) -> u64 {
        self.index.index().bytes()
            + self.indexes.bytes()
            + self.indexes.unused_bytes()
            + self.evictor.bytes()
    }

    /// The refusal when live data fills the log. It is temporary while a sweep or a move is freeing
    /// memory.
    #[cold]
    pub(in crate::store) fn no_memory(&mut self) -> RefusedOp {
        let comes_back =
            self.sweep.gives_back() || self.moves.shedding.waits() || self.has_excess();
        self.account.cleaning.waits += u64::from(comes_back);
        RefusedOp(match comes_back {
            true => Status::RetryLater,
            false => Status::OutOfMemory,
        })
    }

    /// Log bytes left for the objects of clients, if the next object has `next` bytes (SAFETY 86).
    pub(in crate::store) fn room(&self, next: u64) -> u64 {
        if mutants::NO_RESTART_RESERVE.is_planted() {
            return self.room_for_replays(next);
        }
        let beside = self.indexes.bytes() + self.index.index().bytes() / INDEX_RESERVE;
        self.room_beside(beside, next).saturating_sub(self.account.budget() / RESTART_RESERVE)
    }

    /// The same with the reserve for restarts.
    pub(in crate::store) fn room_for_replays(&self, next: u64) -> u64 {
        self.room_beside(self.indexes.bytes(), next)
    }

    /// The same if all sorted indexes give way.
    pub(in crate::store) fn room_for_data(&self, next: u64) -> u64 {
        let stay = mutants::INDEXES_BEFORE_DATA.is_planted();
        self.room_beside(u64::from(stay) * self.indexes.bytes(), next)
    }

    #[inline]
    fn room_beside(&self, beside: u64, next: u64) -> u64 {
        let indexes = self.index.index().bytes() + self.evictor.bytes() + beside;
        let room = self.account.room(&self.log, indexes, next);
        room.saturating_sub(self.completions.bytes_beyond())
    }

    /// Bytes that may be unused at the ends of segments when the log has its maximum size.
    pub(in crate::store) fn unused_ends(&self) -> u64 {
        let usage = self.log.usage();
        usage.waste(self.segments())
    }

    /// Whether the log has too many segments, even without those about to leave.
    pub(in crate::store) fn is_over_budget(&self) -> bool {
        self.log.segment_count() > self.segments() + self.log.waiting_sources()
    }

    /// Segments that the log may have.
    pub(in crate::store) fn segments(&self) -> usize {
        let beside = self.index_bytes() + self.account.kept;
        self.account.segments(&self.log, beside)
    }

    /// The cleaner's limit on segments. It ignores the memory that replays keep, because replays
    /// hold that memory while they wait for the cleaner.
    pub(in crate::store) fn segments_of_cleaner(&self) -> usize {
        self.account.segments(&self.log, self.index_bytes())
    }

    /// The limit on segments for clients and replays. Reservations outside the log count as used.
    pub(in crate::store) fn segments_of_clients(&self) -> usize {
        let account = &self.account;
        let beside = self.index_bytes() + account.kept + account.promised.beside;
        let segments = account.segments(&self.log, beside);
        let kept = match mutants::FILL_THE_RESERVE.is_planted() {
            true => 0,
            false => account::CLEANERS,
        };
        let segments = segments.saturating_sub(kept);
        self.log.frames.limit(segments)
    }

    /// Notes whether backups are short of frames, which stops the log's growth. `recovers`: a
    /// running recovery will free frames soon.
    pub fn follow_frames(&mut self, are_short: bool, recovers: bool) {
        let are_short = are_short && !mutants::GROW_WITHOUT_FRAMES.is_planted();
        let segments = self.log.clients_segments();
        self.log.frames.update(are_short, recovers, segments);
    }
}
