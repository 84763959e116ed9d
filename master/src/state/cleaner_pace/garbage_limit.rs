//! The limit that keeps a log near its live data, however large its budget is. Backups hold the dead
//! entries too, so each segment beyond the data costs its size several times.
//!
//! Say that a master with 64 GiB of memory has 2,400 MiB of live data:
//!
//! ```text
//!  dead entries above   what happens
//!    300 MiB            the cleaner works while writes pause
//!    800 MiB            it works under writes too
//!  1,200 MiB            writers assist it
//! ```
//!
//! # Invariants
//! 1. The limit only starts cleaning. No write is refused or told to wait because of it.
//! 2. The limit leaves at least one segment for dead entries, so the cleaning ends.
//!
//! # The limits
//! The three limits are an eighth of the live bytes, a third of them, and half of their peak in the
//! last minute. They are at least one segment, 32 MiB and 48 MiB. With segments below 2 MiB, the
//! last two minimums are 16 and 24 segments. The limits do not apply during replays and snapshots,
//! or with `--prefault`.
//!
//! Cleaning in a pause is called *packing*. It delays requests, so it must not begin whenever a
//! load falls. Writes count as paused after a second without any, or after a minute below 1/64 of a
//! segment a second. An idle master packs five segments a second, and one with clients a segment in
//! two seconds.

use crate::log::Log;

/// The limit under writes. Uniform overwrites then copy about one byte per written byte.
pub(crate) const WHILE_WRITING: GarbageLimit =
    GarbageLimit { part: 3, segments: 16, bytes: 32 << 20 };
/// The limit while writes pause. Cleaning down to it is called *packing*.
pub(crate) const WHILE_PAUSED: GarbageLimit =
    GarbageLimit { part: 8, segments: 1, bytes: u64::MAX };
/// The limit beyond which writers assist, because the cleaner's thread is falling behind.
pub(super) const ASSIST_THRESHOLD: GarbageLimit =
    GarbageLimit { part: 2, segments: 24, bytes: 48 << 20 };

/// The dead bytes that a log may hold: `1 / part` of its live bytes, but at least `segments`
/// segments or `bytes` bytes, whichever is smaller.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GarbageLimit {
    part: u64,
    segments: u64,
    bytes: u64,
}

/// The segments beyond the `live` bytes and `limit`. The head does not count, and neither do the
/// segments that are about to leave.
pub(crate) fn surplus_segments(log: &Log, live: u64, limit: GarbageLimit) -> u64 {
    let size = log.segment_size() as u64;
    let dead = (live / limit.part).max(limit.bytes.min(limit.segments * size));
    let staying = log.segment_count().saturating_sub(1 + log.waiting_sources());
    (staying as u64).saturating_sub((live + dead) / size)
}
