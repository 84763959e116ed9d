//! Aggregates operations into time windows.

use std::time::{Duration, Instant};

use super::scene::Scene;
use crate::harness::samples::percentile;

/// The width of a window is a multiple of this. A narrower one would have too few operations.
const WIDTH_STEP: Duration = Duration::from_millis(10);
/// Maximum number of windows. Longer pictures get wider windows.
const MAX_WINDOWS: u32 = 200;

/// Figures of the operations that ended in one window.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Window {
    /// The window's midpoint.
    pub(super) at: Instant,
    /// Operations a second on all keys. `affected` counts only the keys of killed servers.
    pub(super) all: f64,
    pub(super) affected: f64,
    /// Milliseconds: median, 99th percentile, longest. `None`: nothing ended in it.
    pub(super) latency: Option<[f64; 3]>,
}

/// All windows, with their width.
pub(super) struct Windows {
    pub(super) width: Duration,
    pub(super) all: Vec<Window>,
}

/// The scene's samples from `from` to `to`.
pub(super) fn windows(scene: &Scene<'_>, from: Instant, to: Instant) -> Windows {
    let span = to.duration_since(from);
    let width =
        WIDTH_STEP * (span / MAX_WINDOWS).div_duration_f64(WIDTH_STEP).ceil().max(1.0) as u32;
    // Drop a partial last window: its throughput would look too low.
    let count = (span.as_secs_f64() / width.as_secs_f64() + 1e-6).floor() as u32;
    let mut samples = scene.samples.iter().skip_while(|sample| sample.at < from).peekable();
    let mut all = Vec::new();
    for number in 0..count {
        let end = from + width * (number + 1);
        let mut took = Vec::new();
        let mut affected = 0;
        while let Some(sample) = samples.next_if(|sample| sample.at < end) {
            took.push(sample.took);
            let own = scene.affected.get(usize::from(sample.group));
            affected += u32::from(own.copied().unwrap_or(false));
        }
        let a_second = |count: f64| count / width.as_secs_f64();
        all.push(Window {
            at: end - width / 2,
            all: a_second(took.len() as f64),
            affected: a_second(f64::from(affected)),
            latency: latency(took),
        });
    }
    Windows { width, all }
}

fn latency(mut took: Vec<Duration>) -> Option<[f64; 3]> {
    took.sort_unstable();
    let at = |percent: usize| percentile(&took, percent).as_secs_f64() * 1e3;
    (!took.is_empty()).then(|| [at(50), at(99), at(100)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::samples::LatencySample;

    #[test]
    fn every_operation_is_in_the_window_in_which_it_ended() {
        let from = Instant::now();
        let sample = |ms: u64, group| LatencySample {
            at: from + Duration::from_millis(ms),
            took: Duration::from_millis(ms),
            group,
        };
        let samples = [sample(10, 0), sample(20, 1), sample(49, 1), sample(120, 0)];
        let scene = Scene {
            title: "",
            marks: &[],
            parts: &[],
            samples: &samples,
            affected: &[false, true],
            bytes: &[],
        };
        let windows = windows(&scene, from, from + Duration::from_secs(10)).all;
        let counts: Vec<_> = windows.iter().map(|window| (window.all, window.affected)).collect();
        assert_eq!(counts[..3], [(60.0, 40.0), (0.0, 0.0), (20.0, 0.0)]);
        assert_eq!(windows[0].latency, Some([20.0, 49.0, 49.0]));
        assert_eq!(windows[1].latency, None);
    }
}
