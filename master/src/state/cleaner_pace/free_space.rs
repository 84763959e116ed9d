//! The margin between a log and the end of its memory.
//!
//! Cleaning takes memory before it frees any. A survivor takes a segment at once, but its sources leave only
//! after the backups have synced the survivor to disk. So the free space has two values:
//!
//! - *Writable* space is what clients can write right now.
//! - *Expected* space is what will be free once the emptied sources have left.
//!
//! Say that clients may use 100 segments:
//!
//! ```text
//!  in the log                                    expected     writable
//!  96 segments; the head is half full            4.5          4.5
//!  and two sealed survivors of three sources     5.5          4.5, because the cleaner's reserve holds two
//!  or four sealed survivors of five sources      5.5          2.5
//! ```
//!
//! The cleaner's *reserve* is three further segments, of which it lends up to two while sources are leaving.
//! The margin is normally the expected space. That value changes smoothly, and a slow sync does not lower it,
//! so a slow sync does not make the cleaner copy more. But if the writable space is short, it becomes the
//! margin, and the writers are throttled.
//!
//! Some of the expected space is always still in sources that wait for a sync. To allow for that, a quarter
//! of the cleaner's target is subtracted from both the expected space and the target. The table shows the
//! values before that subtraction.
//!
//! Writers need writable space to go on during a sync. So while sources are leaving, the cleaner opens
//! another survivor only if the writers keep enough ([`FreeSpace::has_spare_segment`]).

use super::margin::Margin;
use crate::log::Log;

/// Of the segments that live data does not fill, the cleaner tries to keep `1 / FREE_DIVISOR` free: at least
/// one, and at most `MAX_FREE`. In a nearly full log that would be too few for the writers to outlast a slow
/// sync. So the fraction doubles there, up to `STEADY_FREE` segments.
///
/// ```text
///  segments without live data   8   16   32   64   128 or more
///  segments to keep free        2    4    4    8    16
/// ```
const FREE_DIVISOR: usize = 8;
const MAX_FREE: usize = 16;
const STEADY_FREE: usize = 4;

/// The free bytes within a log's limit for clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FreeSpace {
    /// The bytes that clients can write right now.
    writable: u64,
    /// The bytes that will be free once the emptied sources have left, less a quarter of the cleaner's
    /// target.
    expected: u64,
    /// The whole segments that will be free once the emptied sources have left.
    expected_segments: usize,
    /// The target for `expected`. It is small on purpose: the later a segment is cleaned, the fewer of its
    /// entries are live and must be copied.
    target: u64,
    segment_size: u64,
}

impl FreeSpace {
    /// The free space of a log that has `live` bytes of live data, and in which clients may use `limit`
    /// segments.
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
        // The sources of the open survivor cannot leave until it is sealed. So at most one segment of their
        // gain counts. If all of it counted, the cleaner would go idle without sealing, while writers run out
        // of segments.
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

    /// Whether enough memory is free, so that the cleaner need not run for lack of it.
    pub(crate) fn is_enough(self) -> bool {
        self.margin().bytes >= self.target && self.expected_segments > 0
    }

    /// Whether the cleaner may take a segment for another survivor. The writers must keep half of the
    /// cleaner's full target (two thirds of `self.target`), or the expected space if that is less.
    pub(crate) fn has_spare_segment(self) -> bool {
        self.writable >= self.segment_size + self.expected.min(self.target * 2 / 3)
    }
}
