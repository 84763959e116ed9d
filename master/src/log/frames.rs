//! Stops the log's growth while backups are short of frames and cleaning can free some.
//!
//! # Invariants
//! 1. While frames are scarce, clients get no additional segments and wait for the cleaner.
//! 2. If the cleaner finds nothing to clean, only mutations that do not grow the live data are
//!    accepted. These create dead entries to clean, so the log grows by only one segment before the
//!    cleaner checks again. Otherwise heads could take the frames that cleaning needs.
//! 3. New heads may then use the frames that backups reserve for cleaning, because no segment
//!    leaves the log before the head is durable.
//!
//! # Limits
//! - A master learns of free frames only from acknowledgements, so it may refuse inserts longer
//!   than necessary. An overwrite on that master ends this.

/// The availability of frames on the backups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FrameBudget {
    #[default]
    Enough,
    /// Frames are scarce. Holds the segment limit for clients while the cleaner works.
    Few(usize),
    /// Frames are scarce, and cleaning gained nothing when the log had `held` segments. A running
    /// recovery may still free some.
    Full { recovering: bool, held: usize },
}

impl FrameBudget {
    /// Updates the state from the backups' reports. `segments` is the log's current size.
    pub(crate) fn update(&mut self, are_short: bool, recovering: bool, segments: usize) {
        *self = match *self {
            _ if !are_short => Self::Enough,
            Self::Enough => Self::Few(segments),
            Self::Full { held, .. } => Self::Full { recovering, held },
            few => few,
        };
    }

    pub(crate) fn are_scarce(self) -> bool {
        self != Self::Enough
    }

    /// Records that the cleaner has found work in a log of `segments` segments.
    pub(crate) fn can_be_cleaned(&mut self, segments: usize) {
        if matches!(self, Self::Full { .. }) {
            *self = Self::Few(segments);
        }
    }

    /// Records that there is nothing to clean in a log of `held` segments.
    pub(crate) fn nothing_to_clean(&mut self, held: usize) {
        let recovering = match *self {
            Self::Enough => return,
            Self::Few(_) => true,
            Self::Full { recovering, .. } => recovering,
        };
        *self = Self::Full { recovering, held };
    }

    /// How many of the `segments` that fit in memory clients may fill.
    #[inline]
    pub(crate) fn limit(self, segments: usize) -> usize {
        match self {
            Self::Few(held) => held.min(segments),
            Self::Full { recovering, held } if !recovering => (held + 1).min(segments),
            _ => segments,
        }
    }
}
