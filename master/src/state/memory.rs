//! The *account* of a master's memory: how the budget (`--memory`) is divided, and whether a new object fits.
//!
//! A log that is full of live data cannot be cleaned, because cleaning needs space to copy into. So live data
//! may fill only a part of the budget, the *capacity*. Say that the budget is 1,024 MiB, with segments of 8
//! MiB and an index of 60 MiB:
//!
//! ```text
//!  | index | cleaner and heads | 1/32 kept free | capacity: live data, reservations, room |
//!     60       48 (6 segments)        28.5                     about 883
//! ```
//!
//! The remaining 4 MiB are less than a segment, and stay unused. *Room* is the part of the capacity that is
//! still free. A write that adds more live bytes than the room is refused. Dead entries take no room, because
//! the cleaner can free them.
//!
//! `store/engine/limits.rs` derives the limits of writers, replays and the cleaner from this account.
//!
//! # Invariants
//! 1. Segments, index and the state of replays together stay within the budget.
//! 2. Live data and the reservations of replays never fill the log. So the cleaner can always gain
//!    space, and waiting writers always make progress.
//! 3. `CLEANER_RESERVE` segments are reserved for the cleaner.
//! 4. A removal needs no room, because each object is charged at least the length of its future tombstone
//!    ([`charged_len`]).

use ramkeep_wire::coordinator::CleaningStats;
use ramkeep_wire::entry::{completion_len, tombstone_len};
use ramkeep_wire::large::LargeObjects;
use ramkeep_wire::ram::{FREE_MARGIN_DIVISOR, log_capacity};

use crate::log::Log;

/// Maximum bytes that one insert adds to the index: two splits, their overflow buckets, and one
/// more.
const INDEX_GROWTH: u64 = 4 << 10;

/// Log bytes charged for an object: its entry or its future tombstone, whichever is longer.
#[inline]
pub(crate) fn charged_len(key_len: usize, entry_len: usize) -> u64 {
    entry_len.max(tombstone_len(key_len)) as u64
}

/// The memory accounting of one master. Fields are in bytes unless stated otherwise.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Account {
    budget: u64,
    /// Half of the RAM for two logs, if the server has a limit of RAM (`store/engine/shared_ram.rs`).
    pub(crate) planned_log: Option<u64>,
    /// Space reserved for tombstones that will be longer than their objects' entries.
    pub(crate) reserved: u64,
    /// Entries of all live objects.
    pub(crate) live: u64,
    pub(crate) objects: u64,
    /// Keys and values of all live objects.
    pub(crate) payload: u64,
    /// Temporary memory outside log and index: tombstones and completions that replays remember.
    pub(crate) kept: u64,
    /// Side memory (`store/engine/side_memory.rs`): a standby's indexes of other masters' logs.
    pub(crate) standby: u64,
    /// Side memory too: the keys that replays hold while they measure a log (`store/replay/measure.rs`).
    pub(crate) measuring: u64,
    /// Memory reserved for all admitted replays.
    pub(crate) promised: MemoryNeed,
    pub(crate) cleaning: CleaningStats,
}

impl Account {
    pub(crate) fn new(budget: u64) -> Self {
        Self { budget, ..Self::default() }
    }

    pub(crate) fn budget(&self) -> u64 {
        self.budget
    }

    /// Segments that the log may have if `off_log` bytes are used outside the log.
    #[inline]
    pub(crate) fn segments(&self, log: &Log, off_log: u64) -> usize {
        let left = self.budget.saturating_sub(off_log + INDEX_GROWTH);
        let affordable = left / log.segment_size() as u64;
        log.max_segments().min(affordable as usize)
    }

    /// The log's capacity for objects, given the index's size and a next object of `next` bytes.
    pub(crate) fn capacity(&self, log: &Log, index_bytes: u64, next: u64) -> u64 {
        let segments = self.segments(log, index_bytes + self.kept);
        let usable = log_capacity(segments, log.new_head_capacity(segments));
        let MemoryNeed { large, small, .. } = &self.promised;
        usable.saturating_sub(log.usage.waste_with(segments, large, *small, next))
    }

    /// The capacity that the objects of `need` would cost beyond their own bytes. An object cannot span two
    /// segments, so larger objects leave more of each segment's end unused.
    pub(crate) fn further_ends(&self, log: &Log, index_bytes: u64, need: &MemoryNeed) -> u64 {
        let with_need = Self { promised: self.promised.and(need), ..*self };
        let index_bytes = index_bytes + self.promised.off_log;
        self.capacity(log, index_bytes, 0).saturating_sub(with_need.capacity(log, index_bytes, 0))
    }

    /// How many results of calls the master may save for retries. Their completion entries may fill three
    /// quarters of the 1/32 that is kept free.
    pub(crate) fn results(&self) -> usize {
        let part = self.budget / FREE_MARGIN_DIVISOR * 3 / 4;
        usize::try_from(part).unwrap_or(usize::MAX) / completion_len(false)
    }

    /// Log bytes left for objects, if the next object has `next` bytes.
    #[inline]
    pub(crate) fn room(&self, log: &Log, index_bytes: u64, next: u64) -> u64 {
        let taken = self.live + self.reserved + self.promised.bytes + self.promised.ends;
        let capacity = self.capacity(log, index_bytes + self.promised.off_log, next);
        capacity.saturating_sub(taken)
    }

    #[inline]
    pub(crate) fn added(&mut self, key_len: usize, value_len: usize, entry_len: usize) {
        self.reserved += charged_len(key_len, entry_len) - entry_len as u64;
        self.live += entry_len as u64;
        self.payload += (key_len + value_len) as u64;
        self.objects += 1;
    }

    #[inline]
    pub(crate) fn removed(&mut self, key_len: usize, value_len: usize, entry_len: usize) {
        self.reserved -= charged_len(key_len, entry_len) - entry_len as u64;
        self.live -= entry_len as u64;
        self.payload -= (key_len + value_len) as u64;
        self.objects -= 1;
    }
}

/// The memory that an admitted replay may still use (rule `check-room-before-replay`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemoryNeed {
    /// Bytes of the log that stay in use.
    pub(crate) bytes: u64,
    /// The sizes of the large objects among these bytes.
    pub(crate) large: LargeObjects,
    /// The length of the longest object that is not large.
    pub(crate) small: u64,
    /// Bytes that may be unused at the ends of segments, if object sizes are unknown.
    pub(crate) ends: u64,
    /// Bytes outside the log: index growth and the replay's own state.
    pub(crate) off_log: u64,
}

impl MemoryNeed {
    /// The total in bytes, for messages and for the coordinator's choice of a recovery master.
    pub(crate) fn total(&self) -> u64 {
        self.bytes + self.ends + self.off_log
    }

    /// The sum of two needs.
    pub(crate) fn and(self, other: &Self) -> Self {
        Self {
            bytes: self.bytes + other.bytes,
            large: self.large.and(&other.large),
            small: self.small.max(other.small),
            ends: self.ends + other.ends,
            off_log: self.off_log + other.off_log,
        }
    }
}
