//! Lets the writers of a full master wait for the leader to begin a move, before they are refused.
//!
//! # Invariants
//! 1. Writers wait once. Only the progress of a move, a dropped table or a change of the server list
//!    allows another wait, so a cluster that is full everywhere refuses at once.
//! 2. No writer is refused because a move is slow, or waits for its turn.

use std::time::Duration;

use ramkeep_wire::Micros;

/// How long writers wait for a move that makes no progress: half of a client's usual deadline.
const MOVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a move may soon give this master room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Shedding {
    /// The leader would move nothing, or there is no other master.
    #[default]
    Impossible,
    Possible,
    /// A write has found no memory since the last tick.
    Wanted,
    /// Writers have been waiting since this time.
    Awaited(Micros),
    /// No move has freed memory in time.
    TimedOut,
}

impl Shedding {
    /// Allows another wait, because ranges are about to move, are moving, have moved, or are dropped.
    pub(super) fn renew(&mut self) {
        if *self != Self::Impossible {
            *self = Self::Possible;
        }
    }

    /// Advances the wait. The leader has `timeout` to begin a move, unless this master `is_source`.
    pub(super) fn handle_tick(&mut self, now: Micros, timeout: Duration, is_source: bool) {
        let timeout = if is_source { MOVE_TIMEOUT } else { timeout };
        *self = match *self {
            Self::Wanted => Self::Awaited(now),
            Self::Awaited(since) if now.since(since) >= timeout => Self::TimedOut,
            same => same,
        };
    }
}
