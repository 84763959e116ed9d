//! Lets the writers of a full master wait for the leader to begin a move, before they are refused.
//!
//! # Invariants
//! 1. They wait once. Only a move, a dropped table or a change of the server list earns another wait,
//!    so a cluster that is full everywhere refuses at once.

use std::time::Duration;

use ramkeep_wire::Micros;

/// How long writers wait for a move that has begun: half of a client's usual deadline.
const MOVE_PATIENCE: Duration = Duration::from_secs(5);

/// Whether a move may soon give this master room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Shedding {
    /// The leader does not balance, or there is no other master.
    #[default]
    Impossible,
    Possible,
    /// A write has found no memory since the last tick.
    Wanted,
    /// Writers have waited since then.
    Awaited(Micros),
    /// No move has come.
    InVain,
}

impl Shedding {
    /// A write finds no memory. Returns whether it should wait.
    pub(in crate::store) fn waits(&mut self) -> bool {
        if *self == Self::Possible {
            *self = Self::Wanted;
        }
        matches!(self, Self::Wanted | Self::Awaited(_))
    }

    /// Ranges begin to move away, have left, or are dropped.
    pub(in crate::store) fn renew(&mut self) {
        if *self != Self::Impossible {
            *self = Self::Possible;
        }
    }

    /// `patience` is the time for the leader to begin a move, unless this master `is_source`.
    pub(in crate::store) fn handle_tick(
        &mut self,
        now: Micros,
        patience: Duration,
        is_source: bool,
    ) {
        let patience = if is_source { MOVE_PATIENCE } else { patience };
        *self = match *self {
            Self::Wanted => Self::Awaited(now),
            Self::Awaited(since) if now.since(since) >= patience => Self::InVain,
            same => same,
        };
    }
}
