//! The *garbage limit*: how many dead bytes a log may hold before the cleaner begins, however much memory is
//! free.
//!
//! Backups hold the dead entries too, so with two backups each dead byte takes RAM three times. But a lower
//! limit means more copying. So the limit depends on the load. Say that a master with 64 GiB of memory has
//! 2,400 MiB of live data:
//!
//! ```text
//!  writes     dead bytes per live byte   here        minimum for a small log
//!  paused     1/8                          300 MiB   1 segment
//!  ordinary   1/3                          800 MiB   32 MiB, or 16 segments if that is less
//!  heavy      11/8                       3,300 MiB   96 MiB, or 48 segments if that is less
//! ```
//!
//! Under heavy writes (`write_rate.rs`), copying costs more than RAM. The limit rises only as far as the
//! backups' frames and the server's RAM have room for the longer log. Halving its minimum would save a sixth of the RAM, and cost about a
//! twentieth of the throughput.
//!
//! Cleaning down to the limit for paused writes is called *packing*. Packing delays requests, so a short dip
//! in the load must not start it. Writes count as paused after a second without any, or after a minute below
//! 1/64 of a segment a second. An idle master packs five segments a second. While clients send requests, it
//! packs one segment in two seconds.
//!
//! No garbage limit applies during snapshots and most replays, or with `--prefault`.
//!
//! # Invariants
//! 1. The limit only starts cleaning, and never refuses a write. The ceiling (`ceiling.rs`) slows down
//!    writers that outrun the cleaner.
//! 2. The limit allows at least one segment of dead entries. So the cleaner can reach it, and does not copy
//!    for ever.

use std::time::Duration;

use ramkeep_wire::Micros;
use ramkeep_wire::ram::GARBAGE_DIVISOR;

use crate::log::Log;

/// The limit while writes pause. Cleaning down to it is called *packing*.
const WHILE_PAUSED: GarbageLimit = GarbageLimit { part: (1, 8), segments: 1, bytes: u64::MAX };
/// The limit under writes. Uniform overwrites then copy about one byte per written byte.
const WHILE_WRITING: GarbageLimit =
    GarbageLimit { part: (1, GARBAGE_DIVISOR), segments: 16, bytes: 32 << 20 };
/// The limit under heavy writes. Uniform overwrites then copy about a seventh of a byte per written byte.
const HEAVY_WRITING: GarbageLimit = GarbageLimit { part: (11, 8), segments: 48, bytes: 96 << 20 };

/// After heavy writes, the limit falls gradually to the ordinary one within this time. A sudden fall would
/// start so much cleaning that the clients slow down, and their writes could not become heavy again.
const HEAVY_LIMIT_FADES: Duration = Duration::from_secs(60);

/// The dead bytes that a log may hold: the fraction `part` of its live bytes, but at least `segments`
/// segments or `bytes` bytes, whichever is smaller.
#[derive(Clone, Copy, Debug)]
struct GarbageLimit {
    part: (u64, u64),
    segments: u64,
    bytes: u64,
}

impl GarbageLimit {
    /// The total bytes, live and dead, that a log with `live` bytes may have.
    fn log_bytes(self, log: &Log, live: u64) -> u64 {
        let (numerator, denominator) = self.part;
        let least = self.bytes.min(self.segments * log.segment_size() as u64);
        live + (live * numerator / denominator).max(least)
    }
}

/// Chooses between the usual limits and those for heavy writes.
#[derive(Debug, Default)]
pub(crate) struct GarbageLimits {
    /// The length in bytes up to which the backups have room for this log. The leader sets it
    /// (`coordinator/src/core/growth.rs`).
    pub(crate) log_room: u64,
    /// The length in bytes up to which this log leaves its RAM to the log that the server stands by for.
    pub(crate) ram: Option<u64>,
    now: Micros,
    /// When writes were last heavy.
    heavy_at: Option<Micros>,
}

impl GarbageLimits {
    pub(super) fn update(&mut self, now: Micros, are_writes_heavy: bool) {
        self.now = now;
        if are_writes_heavy {
            self.heavy_at = Some(now);
        }
    }

    /// The segments that the cleaner should free while clients write.
    pub(crate) fn surplus_under_writes(&self, log: &Log, live: u64) -> u64 {
        surplus_segments(log, self.segments_under_writes(log, live))
    }

    /// The segments that the log may have while clients write.
    pub(super) fn segments_under_writes(&self, log: &Log, live: u64) -> usize {
        // An eighth of the room is left for the ceiling, which lies above this limit.
        let room = self.log_room.min(self.ram.unwrap_or(u64::MAX)) / 8 * 7;
        let heavy = HEAVY_WRITING.log_bytes(log, live).min(room);
        let usual = WHILE_WRITING.log_bytes(log, live);
        let since_heavy = self.heavy_at.map_or(Duration::MAX, |at| self.now.since(at));
        let left = HEAVY_LIMIT_FADES.saturating_sub(since_heavy);
        let extra = heavy.saturating_sub(usual) * left.as_secs() / HEAVY_LIMIT_FADES.as_secs();
        (usual + extra) as usize / log.segment_size()
    }
}

/// The segments that the cleaner should free while writes pause.
pub(crate) fn surplus_in_pause(log: &Log, live: u64) -> u64 {
    surplus_segments(log, WHILE_PAUSED.log_bytes(log, live) as usize / log.segment_size())
}

/// The segments beyond `limit`. The head does not count, and neither do the segments that are
/// about to leave.
fn surplus_segments(log: &Log, limit: usize) -> u64 {
    let staying = log.segment_count().saturating_sub(1 + log.waiting_sources());
    staying.saturating_sub(limit) as u64
}
