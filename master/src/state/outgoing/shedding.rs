//! Lets the writers of a full master wait for a move that frees memory, before the master refuses them with
//! `OutOfMemory`. To *shed* is to give data away by a move.
//!
//! # Invariants
//! 1. After a wait has timed out, writers are refused at once. Only a move that is due or makes progress, a
//!    dropped table, or a change of the server list allows another wait. So a cluster that is full everywhere
//!    does not delay each refusal.
//! 2. No writer is refused only because a move is slow, or because the move waits for its turn.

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
    /// A move could free memory, and no writer is waiting.
    Possible,
    /// A write has found no memory since the last tick.
    Wanted,
    /// Writers have been waiting since this time.
    Awaited(Micros),
    /// No move has freed memory in time.
    TimedOut,
}

impl Shedding {
    /// Allows another wait, because memory may soon be free: a move is due, runs or has ended, or a table was
    /// dropped.
    pub(super) fn renew(&mut self) {
        if *self != Self::Impossible {
            *self = Self::Possible;
        }
    }

    /// Advances the wait. Writers wait up to `timeout` for the leader to begin a move. If this master already
    /// `is_source` of a move that runs or is due, they wait up to [`MOVE_TIMEOUT`] for its progress.
    pub(super) fn handle_tick(&mut self, now: Micros, timeout: Duration, is_source: bool) {
        let timeout = if is_source { MOVE_TIMEOUT } else { timeout };
        *self = match *self {
            Self::Wanted => Self::Awaited(now),
            Self::Awaited(since) if now.since(since) >= timeout => Self::TimedOut,
            same => same,
        };
    }
}
