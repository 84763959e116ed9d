//! The positions of the panels, and their time axis.

use std::time::Instant;

use ramkeep_command_runtime::svg::Scale;

/// The top and the bottom of the throughput panel and of the latency panel, in pixels.
pub(super) const UPPER: (f64, f64) = (176.0, 346.0);
pub(super) const LOWER: (f64, f64) = (380.0, 550.0);
/// The top and the bottom of the panel of the servers' bytes, which not every picture has.
pub(super) const LOWEST: (f64, f64) = (584.0, 784.0);

/// Maps times to pixels. Zero is the first mark.
pub(super) struct TimeAxis {
    pub(super) time: Scale,
    pub(super) zero: Instant,
}

impl TimeAxis {
    pub(super) fn seconds(&self, at: Instant) -> f64 {
        match at.checked_duration_since(self.zero) {
            Some(after) => after.as_secs_f64(),
            None => -self.zero.duration_since(at).as_secs_f64(),
        }
    }

    pub(super) fn x(&self, at: Instant) -> f64 {
        self.time.pixel(self.seconds(at))
    }
}
