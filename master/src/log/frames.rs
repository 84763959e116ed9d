//! Stops the log's growth while backups are short of frames, the slots in which they keep replicas.
//!
//! Each new segment takes a frame on each of its backups. Cleaning frees frames, but it first needs some for
//! a survivor. If the log grew until all frames were taken, the cleaner could never free any.
//!
//! # Invariants
//! 1. While frames are scarce, clients get no additional segments and wait for the cleaner.
//! 2. If the cleaner finds nothing to clean, the master accepts only mutations that do not grow the live
//!    data. Overwrites and removals create dead entries, so the log may grow by one segment before the
//!    cleaner searches again. With more growth, heads could take the frames that cleaning needs.
//! 3. While frames are scarce, a new head may use the frames that backups reserve for cleaning. The cleaner
//!    depends on that head: a source leaves only when a digest in the head is durable.
//!
//! # Limits
//! - A master learns of free frames only from the acknowledgements of its writes. So it may refuse inserts
//!   after frames have become free, until an overwrite on that master brings a new acknowledgement.

/// The availability of frames on the backups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FrameBudget {
    #[default]
    Enough,
    /// Frames are scarce, and the cleaner works. Clients may not grow the log beyond this many segments.
    Few(usize),
    /// Frames are scarce, and the cleaner found nothing to clean when the log had `held` segments.
    /// `recovering` means that a running recovery may still free frames.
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
