//! The events, intervals and samples that a picture shows.

use std::time::{Duration, Instant};

use crate::harness::samples::LatencySample;

/// An event on the timeline.
#[derive(Clone, Debug)]
pub(crate) struct Mark {
    pub(crate) at: Instant,
    pub(crate) name: String,
}

/// An interval on the timeline.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) from: Instant,
    pub(crate) to: Instant,
}

impl Part {
    pub(super) fn length(&self) -> Duration {
        self.to.duration_since(self.from)
    }
}

/// The live bytes of the masters that were up at one moment.
#[derive(Clone, Debug)]
pub(crate) struct LiveBytes {
    pub(crate) at: Instant,
    /// Each master's id and bytes.
    pub(crate) masters: Vec<(u64, u64)>,
}

/// The contents of a picture.
#[derive(Debug)]
pub(crate) struct Scene<'a> {
    pub(crate) title: &'a str,
    pub(crate) marks: &'a [Mark],
    pub(crate) parts: &'a [Part],
    /// The samples within the picture's interval.
    pub(crate) samples: &'a [LatencySample],
    /// For each key group, whether its server was killed.
    pub(crate) affected: &'a [bool],
    /// Samples of live bytes, ordered by time. If there are none, their panel is omitted.
    pub(crate) bytes: &'a [LiveBytes],
}

impl Scene<'_> {
    pub(super) fn has_killed(&self) -> bool {
        self.affected.contains(&true)
    }
}
