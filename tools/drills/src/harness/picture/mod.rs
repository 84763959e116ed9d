//! A drill as a picture: throughput and latency over time, what happened when, and what each part
//! of an outage took. Plain SVG that reads on light and dark.
//!
//! # Invariants
//! 1. All times of a picture are on one clock, and its zero is the first thing that was marked.
//! 2. No two labels cover each other.

mod axes;
mod panels;
mod scene;
mod windows;

use std::fmt::Write;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use ramkeep_command_runtime::Failure;
use ramkeep_command_runtime::svg::{self, LEFT, RIGHT, Scale, WIDTH, escaped, head, ticks};

use axes::{LOWER, LOWEST, TimeAxis, UPPER};
pub(crate) use scene::{LiveBytes, Mark, Part, Scene};
use windows::windows;

/// Time shown before the first mark.
pub(crate) const BEFORE: Duration = Duration::from_secs(1);
/// Time shown after the last mark.
pub(crate) const AFTER: Duration = Duration::from_secs(2);

/// Minimum distance between two labels.
const LABEL_SPACING: f64 = 15.0;
/// How far a slanted label reaches to the right for each of its characters.
const LABEL_REACH: f64 = 4.0;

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
    let Range { start: from, end: to } = time;
    let zero = scene.marks.iter().map(|mark| mark.at).min().unwrap_or(from);
    let mut frame = TimeAxis { time: Scale::linear(0.0, 1.0, LEFT, RIGHT), zero };
    let first = frame.seconds(from);
    let last = frame.seconds(to);
    frame.time = Scale::linear(first, last, LEFT, RIGHT);
    let windows = windows(scene, from, to);
    let last_panel = if scene.bytes.is_empty() { LOWER } else { LOWEST };
    let top = UPPER.0;
    let bottom = last_panel.1;
    let height = bottom + 48.0 + legend_height(scene);
    let mut svg = head(scene.title, height);
    parts(&mut svg, scene, &frame, top, bottom);
    marks(&mut svg, scene, &frame, top, bottom);
    panels::throughput(&mut svg, &frame, &windows, scene.affected.contains(&true));
    panels::latency(&mut svg, &frame, &windows);
    if !scene.bytes.is_empty() {
        panels::bytes(&mut svg, &frame, scene.bytes, from..=to);
    }
    time_axis(&mut svg, &frame, first, last, bottom);
    legend(&mut svg, scene, bottom + 52.0);
    svg.push_str("</svg>\n");
    svg
}

/// Colours of parts, in order, by class.
const PART_COLOURS: usize = 8;
/// The first of them that does not look like an outage.
const FIRST_NEUTRAL_COLOUR: usize = 4;

/// The colour of a part. If no server was killed, the colours start with a neutral one.
fn part_colour(scene: &Scene<'_>, at: usize) -> usize {
    let has_killed = scene.affected.contains(&true);
    (at + if has_killed { 0 } else { FIRST_NEUTRAL_COLOUR }) % PART_COLOURS
}

// Writing to a string cannot fail, here and below.
fn parts(svg: &mut String, scene: &Scene<'_>, frame: &TimeAxis, top: f64, bottom: f64) {
    for (at, part) in scene.parts.iter().enumerate() {
        let from = frame.x(part.from);
        let to = frame.x(part.to);
        let width = (to - from).max(0.0);
        let height = bottom - top;
        let colour = part_colour(scene, at);
        let _ = writeln!(
            svg,
            "<rect class=\"part p{colour}\" x=\"{from:.1}\" y=\"{top}\" width=\"{width:.1}\" \
             height=\"{height}\"/>"
        );
    }
}

fn time_axis(svg: &mut String, frame: &TimeAxis, first: f64, last: f64, bottom: f64) {
    for (value, text) in ticks(first, last, 10) {
        let x = frame.time.pixel(value);
        let low = bottom + 5.0;
        let y = bottom + 18.0;
        let _ = writeln!(
            svg,
            "<path class=\"axis\" d=\"M{x:.1} {bottom}V{low}\"/>\
             <text class=\"middle\" x=\"{x:.1}\" y=\"{y}\">{text}</text>"
        );
    }
    let x = (LEFT + RIGHT) / 2.0;
    let y = bottom + 36.0;
    let _ = writeln!(svg, "<text class=\"middle soft\" x=\"{x}\" y=\"{y}\">seconds</text>");
}

/// Lines down through all panels, with slanted labels that are moved apart.
fn marks(svg: &mut String, scene: &Scene<'_>, frame: &TimeAxis, top: f64, bottom: f64) {
    let mut marks: Vec<&Mark> = scene.marks.iter().collect();
    marks.sort_by_key(|mark| mark.at);
    let wanted: Vec<f64> = marks.iter().map(|mark| frame.x(mark.at)).collect();
    let label = |mark: &&Mark| format!("{}, {:.3}", mark.name, frame.seconds(mark.at));
    let labels: Vec<String> = marks.iter().map(label).collect();
    let longest = labels.iter().map(String::len).max().unwrap_or(0);
    let feet = apart(&wanted, LABEL_SPACING, WIDTH - LABEL_REACH * longest as f64);
    for ((label, x), foot) in labels.iter().zip(wanted).zip(feet) {
        let bend = top - 6.0;
        let knee = top - 20.0;
        let text = top - 24.0;
        let label = escaped(label);
        let _ = writeln!(
            svg,
            "<path class=\"mark\" d=\"M{x:.1} {bottom}V{bend}L{foot:.1} {knee}\"/>\
             <text transform=\"translate({foot:.1} {text}) rotate(-50)\" font-size=\"11\">{label}</text>"
        );
    }
}

/// Shifts the sorted positions so that neighbours are `min` apart and none exceeds `max`.
fn apart(wanted: &[f64], min: f64, max: f64) -> Vec<f64> {
    let mut placed: Vec<f64> = Vec::with_capacity(wanted.len());
    for x in wanted {
        let after = placed.last().map_or(*x, |last| last + min);
        placed.push(x.max(after));
    }
    let mut limit = max;
    for x in placed.iter_mut().rev() {
        *x = x.min(limit);
        limit = *x - min;
    }
    placed
}

const LEGEND_COLUMNS: usize = 4;

fn legend_height(scene: &Scene<'_>) -> f64 {
    let rows = scene.parts.len().div_ceil(LEGEND_COLUMNS);
    18.0 * rows as f64 + 16.0
}

fn legend(svg: &mut String, scene: &Scene<'_>, top: f64) {
    let column = (RIGHT - LEFT) / LEGEND_COLUMNS as f64;
    for (at, part) in scene.parts.iter().enumerate() {
        let x = LEFT + column * (at % LEGEND_COLUMNS) as f64;
        let y = top + 18.0 * (at / LEGEND_COLUMNS) as f64;
        let text = x + 18.0;
        let base = y + 10.0;
        let colour = part_colour(scene, at);
        let ms = part.to.duration_since(part.from).as_secs_f64() * 1e3;
        let name = escaped(part.name);
        let _ = writeln!(
            svg,
            "<rect class=\"p{colour}\" style=\"opacity:.6\" x=\"{x:.1}\" y=\"{y}\" width=\"12\" \
             height=\"12\"/><text x=\"{text:.1}\" y=\"{base}\">{name}: {ms:.1} ms</text>"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::samples::LatencySample;

    #[test]
    fn labels_keep_their_distance_within_the_picture() {
        let feet = apart(&[10.0, 11.0, 12.0, 500.0, 838.0, 839.0], 15.0, 840.0);
        let near = |pair: &[f64]| pair[1] - pair[0] < 15.0 - 1e-9;
        assert!(!feet.windows(2).any(near), "{feet:?}");
        assert!(feet[5] <= 840.0 && feet[0] == 10.0 && feet[3] == 500.0);
    }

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
            "detect: 200.0 ms",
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
