//! The limit that keeps a log near its live data, however large its budget is. Backups hold the dead
//! entries too, so each segment beyond the data costs its size several times.
//!
//! Say that a master with 64 GiB of memory has 2,400 MiB of live data:
//!
//! ```text
//!  dead entries above   what happens
//!    300 MiB            the cleaner works while writes pause
//!    800 MiB            it works under writes too
//! ```
//!
//! # Invariants
//! 1. The limit only starts cleaning. No write is refused because of it. Writers that outrun the cleaner
//!    slow down below the ceiling of `ceiling.rs`.
//! 2. The limit leaves at least one segment for dead entries, so the cleaning ends.
//!
//! # The limits
//! The two limits are an eighth of the live bytes, and a third of them. They are at least one segment and 32 MiB. With
//! segments below 2 MiB, the second minimum is 16 segments. The limits do not apply during replays and snapshots,
//! or with `--prefault`.
//!
//! Under heavy writes, copying costs more than RAM. The second limit then rises to 11/8 of the live bytes, as far as
//! the backups have room. Half of its minimum would save a sixth of the RAM, and cost about a twentieth of the
//! throughput.
//!
//! Cleaning in a pause is called *packing*. It delays requests, so it must not begin whenever a
//! load falls. Writes count as paused after a second without any, or after a minute below 1/64 of a
//! segment a second. An idle master packs five segments a second, and one with clients a segment in
//! two seconds.

use std::time::Duration;

use ramkeep_wire::Micros;

use crate::log::Log;

/// The limit while writes pause. Cleaning down to it is called *packing*.
const WHILE_PAUSED: GarbageLimit = GarbageLimit { part: (1, 8), segments: 1, bytes: u64::MAX };
/// The limit under writes. Uniform overwrites then copy about one byte per written byte.
const WHILE_WRITING: GarbageLimit = GarbageLimit { part: (1, 3), segments: 16, bytes: 32 << 20 };
/// The same under heavy writes. Uniform overwrites then copy about a seventh of a byte per written byte.
const HEAVY_WRITING: GarbageLimit = GarbageLimit { part: (11, 8), segments: 48, bytes: 96 << 20 };

/// The time in which the cleaner's limit falls back after heavy writes. In one step, the cleaning would
/// slow clients down so much that their writes could not become heavy again.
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
    /// The bytes that a log with `live` bytes may have.
    fn log_bytes(self, log: &Log, live: u64) -> u64 {
        let (numerator, denominator) = self.part;
        let least = self.bytes.min(self.segments * log.segment_size() as u64);
        live + (live * numerator / denominator).max(least)
    }
}

/// Chooses between the usual limits and those for heavy writes.
#[derive(Debug, Default)]
pub(crate) struct GarbageLimits {
    /// The bytes of log for which the backups have room, as the leader has said.
    pub(crate) log_room: u64,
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
        // The ceiling lies above this limit, and should fit the room too.
        let room = self.log_room / 8 * 7;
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
