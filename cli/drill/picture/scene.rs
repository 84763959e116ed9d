//! The events, intervals and samples that a picture shows.

use std::time::Instant;

use crate::drill::samples::LatencySample;

/// An event on the timeline.
#[derive(Clone, Debug)]
pub(in crate::drill) struct Mark {
    pub(in crate::drill) at: Instant,
    pub(in crate::drill) name: String,
}

/// An interval on the timeline.
#[derive(Clone, Debug)]
pub(in crate::drill) struct Part {
    pub(in crate::drill) name: &'static str,
    pub(in crate::drill) from: Instant,
    pub(in crate::drill) to: Instant,
}

/// What a picture shows.
#[derive(Debug)]
pub(in crate::drill) struct Scene<'a> {
    pub(in crate::drill) title: &'a str,
    pub(in crate::drill) marks: &'a [Mark],
    pub(in crate::drill) parts: &'a [Part],
    /// The samples within the picture's interval.
    pub(in crate::drill) samples: &'a [LatencySample],
    /// For each key group, whether its server was killed.
    pub(in crate::drill) hurt: &'a [bool],
}
