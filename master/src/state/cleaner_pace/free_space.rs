//! The margin between a log and the end of its memory.
//!
//! Cleaning takes memory before it frees any: a survivor exists long before its sources leave, because they wait for
//! the backups' disks. So there are two figures. Say that clients may use 100 segments:
//!
//! ```text
//!  in the log                                   *expected*   *writable*
//!  96 segments; the head is half full            4.5          4.5
//!  and two sealed survivors of three sources     5.5          4.5, because the cleaner's reserve lends two
//!  or four sealed survivors of five sources      5.5          2.5
//! ```
//!
//! The pace follows the expected figure. That changes smoothly, and a slow sync does not make the cleaner copy more. But
//! memory comes back in whole segments, and only after a sync. So a quarter of the cleaner's target stays out of the margin,
//! for the gains that are on their way. The cleaner opens no survivor that would take the writers' part of the rest, on
//! which they live while the disks work.

use super::margin::Margin;
use crate::log::Log;

/// The cleaner keeps `1 / FREE_DIVISOR` of the reclaimable segments free, at most `MAX_FREE`. In a
/// full log it keeps twice that part, up to `STEADY_FREE`: with fewer, writers wait for a slow sync.
const FREE_DIVISOR: usize = 8;
const MAX_FREE: usize = 16;
const STEADY_FREE: usize = 4;

/// The free bytes within a log's limit for clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FreeSpace {
    /// Those that clients can write at once.
    writable: u64,
    /// Those that are free once the cleaned segments have left, less the part for gains on their way.
    expected: u64,
    /// The whole segments that are free then.
    expected_segments: usize,
    /// The expected bytes that the cleaner aims at. They are few, because an older segment has less to relocate.
    target: u64,
    segment_size: u64,
}

impl FreeSpace {
    /// For a log with `live` bytes, of which clients may use `limit` segments.
    pub(crate) fn of(log: &Log, live: u64, limit: usize) -> Self {
        let segment_size = log.segment_size() as u64;
        let dead = limit.saturating_sub((live / segment_size) as usize);
        let steady = STEADY_FREE.min(2 * dead / FREE_DIVISOR);
        let target = (dead / FREE_DIVISOR).max(steady).clamp(1, MAX_FREE) as u64 * segment_size;
        let on_their_way = target / 4;
        let with_head = |segments: Option<usize>| {
            segments.map_or(0, |free| free as u64 * segment_size + log.left_in_head() as u64)
        };
        let leaving = log.leaving_sources();
        let staying = (limit + leaving).checked_sub(log.client_segment_count());
        // The gain in the open survivor stays locked until that is sealed. If all of it counted, the cleaner
        // would rest while writers run out of segments.
        let gaining = log.gain_of_open_survivor(leaving).min(segment_size);
        Self {
            writable: with_head((limit + log.lent_segments(true)).checked_sub(log.segment_count())),
            expected: (with_head(staying) + gaining).saturating_sub(on_their_way),
            expected_segments: staying.unwrap_or(0),
            target: target - on_their_way,
            segment_size,
        }
    }

    pub(crate) fn margin(self) -> Margin {
        let writable = Margin { bytes: self.writable.min(self.expected), target: self.target };
        if writable.is_short() { writable } else { Margin { bytes: self.expected, ..writable } }
    }

    /// Whether the cleaner may rest.
    pub(crate) fn is_enough(self) -> bool {
        self.margin().bytes >= self.target && self.expected_segments > 0
    }

    /// Whether a further survivor leaves the writers their part.
    pub(crate) fn has_spare_segment(self) -> bool {
        self.writable >= self.segment_size + self.expected.min(self.target * 2 / 3)
    }
}
