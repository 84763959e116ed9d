//! Backups that run short of frames: the log does not grow then, as long as cleaning gives some back.
//!
//! # Invariants
//! 1. Clients are held as soon as frames are few. They wait for the cleaner, which has something to clean.
//! 2. Where it has not, only what takes no more than it gives back is written: overwrites and removals go on, and make
//!    something to clean.
//! 3. Heads that open meanwhile may have frames that backups refuse others: nothing leaves the log before they are
//!    durable.

/// What is known of the backups' frames.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::store) enum FrameBudget {
    /// There are enough.
    #[default]
    Enough,
    /// They are few: clients do with so many segments while the cleaner works.
    Few(usize),
    /// They are few, and all that they hold is alive. Perhaps only until a recovery has ended.
    Full { recovering: bool },
}

impl FrameBudget {
    /// Backups run short, or do not, and the log has so many segments.
    pub(in crate::store) fn follow(&mut self, are_short: bool, recovering: bool, segments: usize) {
        *self = match *self {
            _ if !are_short => Self::Enough,
            Self::Enough => Self::Few(segments),
            Self::Full { .. } => Self::Full { recovering },
            few => few,
        };
    }

    /// Whether there are few.
    pub(in crate::store) fn are_few(self) -> bool {
        self != Self::Enough
    }

    /// There is something to clean, and the log has so many segments.
    pub(in crate::store) fn can_be_cleaned(&mut self, segments: usize) {
        if matches!(self, Self::Full { .. }) {
            *self = Self::Few(segments);
        }
    }

    /// There is nothing to clean.
    pub(in crate::store) fn are_alive(&mut self) {
        if matches!(self, Self::Few(_)) {
            *self = Self::Full { recovering: true };
        }
    }

    /// Segments that clients may fill, of so many that there is memory for.
    #[inline]
    pub(in crate::store) fn limit(self, segments: usize) -> usize {
        match self {
            Self::Few(held) => held.min(segments),
            _ => segments,
        }
    }
}
