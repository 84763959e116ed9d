//! A drill as a picture: throughput and latency over time, what happened when, and what each part
//! of an outage took. Plain SVG that reads on light and dark.
//!
//! # Invariants
//! 1. All times of a picture are on one clock, and its zero is the first thing that was marked.

mod panels;
mod scene;
mod windows;

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use ramkeep_command_runtime::chart::Chart;
use ramkeep_command_runtime::{Failure, svg};

use panels::Panels;
pub(crate) use scene::{LiveBytes, Mark, Part, Scene};

/// Time shown before the first mark.
pub(crate) const BEFORE: Duration = Duration::from_secs(1);
/// Time shown after the last mark.
pub(crate) const AFTER: Duration = Duration::from_secs(2);
/// The part that follows an outage, while all keys are served.
pub(crate) const REPAIR: &str = "restoring the copies, without an outage";

/// The interval that a picture of these marks covers. `None` if there are no marks.
pub(crate) fn span(marks: &[Mark]) -> Option<(Instant, Instant)> {
    let first = marks.iter().map(|mark| mark.at).min()?;
    let last = marks.iter().map(|mark| mark.at).max()?;
    Some((first.checked_sub(BEFORE).unwrap_or(first), last + AFTER))
}

/// Writes the picture of the time around the marks.
pub(crate) fn save(scene: &Scene<'_>, path: &Path) -> Result<(), Failure> {
    let (from, to) =
        span(scene.marks).ok_or_else(|| Failure::new("nothing was marked to be drawn"))?;
    save_interval(scene, from..to, path)
}

/// Writes the picture of a given interval.
pub(crate) fn save_interval(
    scene: &Scene<'_>,
    time: Range<Instant>,
    path: &Path,
) -> Result<(), Failure> {
    svg::save(&draw(scene, time), path)
}

fn draw(scene: &Scene<'_>, time: Range<Instant>) -> String {
    let mut chart = Chart::default();
    let mut marks = scene.marks.to_vec();
    // An outage of 0.3 s would be a sliver beside 30 s of repair, so it gets a panel of its own.
    if let Some(outage) = outage(scene) {
        let margin = outage.length() / 5;
        let shown = time.start.max(outage.from - margin)..time.end.min(outage.to + margin);
        let own_marks = Vec::from_iter(marks.extract_if(.., |mark| shown.contains(&mark.at)));
        let own_parts =
            Vec::from_iter(scene.parts.iter().filter(|part| part.name != REPAIR).cloned());
        Panels::new(scene, shown).throughput(&mut chart, "The outage", &own_marks, &own_parts);
    }
    let whole = Panels::new(scene, time);
    whole.throughput(&mut chart, "The whole drill", &marks, scene.parts);
    whole.latency(&mut chart);
    if !scene.bytes.is_empty() {
        whole.bytes(&mut chart);
    }
    chart.finish(scene.title)
}

/// The time for which the keys of a killed server were not served.
fn outage(scene: &Scene<'_>) -> Option<Part> {
    let parts = scene.parts.iter().filter(|part| scene.has_killed() && part.name != REPAIR);
    let from = parts.clone().map(|part| part.from).min()?;
    Some(Part { name: "outage", from, to: parts.map(|part| part.to).max()? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::samples::LatencySample;

    #[test]
    fn a_picture_has_its_marks_parts_and_lines_and_is_well_formed() {
        let start = Instant::now() + Duration::from_secs(10);
        let at = |ms: u64| start + Duration::from_millis(ms);
        let sample = |ms: u64| LatencySample {
            at: at(ms),
            took: Duration::from_micros(200 + ms),
            group: (ms % 2) as u16,
        };
        let samples: Vec<LatencySample> = (0..900).map(sample).collect();
        let marks = [(0, "server 1 killed"), (200, "a < b & \"c\"")]
            .map(|(ms, name)| Mark { at: at(ms), name: name.into() });
        let parts = [Part { name: "detect", from: at(0), to: at(200) }];
        let bytes = [(0, 7), (400, 7), (500, 9), (900, 9)]
            .map(|(ms, id)| LiveBytes { at: at(ms), masters: vec![(1, 5 << 20), (id, 3 << 20)] });
        let scene = Scene {
            title: "a drill",
            marks: &marks,
            parts: &parts,
            samples: &samples,
            affected: &[true, false],
            bytes: &bytes,
        };
        let (from, to) = span(&marks).unwrap();
        let svg = draw(&scene, from..to);
        for wanted in [
            "server 1 killed",
            "a &lt; b &amp; &quot;c&quot;",
            "detect: 200 ms",
            ">The outage: ",
            ">1 ms<",
            ">server 7<",
            ">server 9<",
        ] {
            assert!(svg.contains(wanted), "{wanted}");
        }
        assert_eq!(svg.matches("<text").count(), svg.matches("</text>").count());
        assert!(!svg.contains("NaN") && !svg.contains("inf"), "{svg}");
        assert!(span(&[]).is_none());
    }
}
