//! The pace of scrubbing: one pass over all replicas in a given time, in small pieces.
//!
//! # Invariants
//! 1. Each replica has an equal *turn* of the pass. The turn follows the number of replicas at once,
//!    so a log that grows does not wait out the long turn of a small one.
//! 2. While a segment is corrupt in memory, scrubbing hurries, even if it is turned off.

use std::time::Duration;

use ramkeep_wire::Micros;

/// The most bytes read back at a time: with its header the answer fits the buffers of connections.
pub const CHUNK: u32 = 248 << 10;
/// The fewest bytes read back at a time.
const MIN_PIECE: u32 = 4 << 10;
/// Pieces are sized for this pause between them, in which even an idle server ticks.
const USUAL_PAUSE: Duration = Duration::from_millis(100);
const MIN_PAUSE: Duration = Duration::from_millis(10);
/// A backup keeps a replica that it has read from its disk in memory for longer than this.
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// The pause between two pieces of a repair, and between two looks for work.
const REPAIR_PAUSE: Duration = Duration::from_millis(50);

/// What there is to scrub.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScrubWork {
    /// The time of one pass. Zero turns scrubbing off.
    pub(super) pass: Duration,
    pub(super) replicas: u32,
    pub(super) segment_size: u32,
    /// Whether a replica is partly read.
    pub(super) is_reading: bool,
    pub(super) needs_repair: bool,
}

/// When the next piece is read.
#[derive(Debug, Default)]
pub(super) struct ScrubPace {
    next_look: Micros,
    turn_began: Option<Micros>,
}

impl ScrubPace {
    /// Whether it is time for [`Self::next_piece`].
    pub(super) fn is_due(&self, now: Micros) -> bool {
        now >= self.next_look
    }

    /// How many bytes to read now, if any.
    pub(super) fn next_piece(&mut self, now: Micros, work: &ScrubWork) -> Option<u32> {
        self.next_look = now + REPAIR_PAUSE;
        if work.needs_repair {
            return Some(CHUNK);
        }
        let turn = work.pass.checked_div(work.replicas).filter(|_| !work.pass.is_zero())?;
        if !work.is_reading {
            if now < *self.turn_began.get_or_insert(now) + turn {
                return None;
            }
            self.turn_began = Some(now);
        }
        // Half of the turn is left for ticks and answers that come late.
        let reading = turn / 2;
        let pauses = (reading.as_micros() / USUAL_PAUSE.as_micros()).max(1);
        let piece = ((u128::from(work.segment_size) / pauses) as u32).clamp(MIN_PIECE, CHUNK);
        let pause = reading / work.segment_size.div_ceil(piece);
        self.next_look = now + pause.clamp(MIN_PAUSE, MAX_PAUSE);
        Some(piece)
    }
}
