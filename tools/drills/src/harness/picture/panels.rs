//! The panels: throughput, latency, and the bytes of each server.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::ops::RangeInclusive;
use std::time::Instant;

use ramkeep_command_runtime::svg::{LEFT, RIGHT, Scale, decades, ticks};

use super::axes::{LOWER, LOWEST, TimeAxis, UPPER};
use super::scene::LiveBytes;
use super::windows::{Window, Windows};

/// A linear axis exceeds the maximum by this factor, to leave room for the legend.
const HEAD_ROOM: f64 = 1.2;
/// Pixels that a character takes.
const CHARACTER: f64 = 6.6;
/// Colours of servers, by class.
const SERVER_COLOURS: usize = 8;
/// Pixels that the name of a server needs within its band.
const NAME_WIDTH: f64 = 56.0;
const NAME_HEIGHT: f64 = 10.0;
const MIB: f64 = (1 << 20) as f64;

/// Operations a second. With `has_killed`, a second line shows those on the keys of killed servers.
pub(super) fn throughput(svg: &mut String, frame: &TimeAxis, windows: &Windows, has_killed: bool) {
    let (top, bottom) = UPPER;
    let max = windows.all.iter().map(|window| window.all).fold(1.0, f64::max) * HEAD_ROOM;
    let scale = Scale::linear(0.0, max, bottom, top);
    grid(svg, &scale, ticks(0.0, max, 4), top, bottom);
    axis_title(svg, "operations / s", top, bottom);
    let line = |of: fn(&Window) -> f64| {
        let points = windows.all.iter();
        points.map(move |window| Some((frame.x(window.at), scale.pixel(of(window)))))
    };
    path(svg, "a", line(|window| window.all));
    let ms = windows.width.as_millis();
    let all = format!("all keys, per {ms} ms");
    let mut names = vec![("a", all.as_str())];
    if has_killed {
        path(svg, "b", line(|window| window.affected));
        names.push(("b", "keys of killed servers"));
    }
    keys(svg, top, &names);
}

/// Draws the latency in milliseconds, on a logarithmic scale.
pub(super) fn latency(svg: &mut String, frame: &TimeAxis, windows: &Windows) {
    let (top, bottom) = LOWER;
    let known = || windows.all.iter().filter_map(|window| window.latency);
    let min = known().map(|[p50, ..]| p50).fold(1.0, f64::min);
    let max = known().map(|[.., max]| max).fold(1.0, f64::max);
    let ticks = decades(min, max);
    let ends = (ticks.first().map_or(0.1, |tick| tick.0), ticks.last().map_or(1.0, |tick| tick.0));
    let scale = Scale::log(ends.0, ends.1, bottom, top);
    grid(svg, &scale, ticks, top, bottom);
    axis_title(svg, "latency, ms", top, bottom);
    for (class, quantile) in [("a", 0), ("c", 1), ("b", 2)] {
        let points = windows.all.iter();
        let points = points.map(|window| {
            let latency = window.latency?;
            Some((frame.x(window.at), scale.pixel(*latency.get(quantile)?)))
        });
        path(svg, class, points);
    }
    keys(svg, top, &[("a", "p50"), ("c", "p99"), ("b", "max")]);
}

/// The live bytes of the masters as stacked bands, the lowest id at the bottom. Lines would cover
/// each other as soon as the masters are even.
pub(super) fn bytes(
    svg: &mut String,
    frame: &TimeAxis,
    all: &[LiveBytes],
    shown: RangeInclusive<Instant>,
) {
    let (top, bottom) = LOWEST;
    let all = Vec::from_iter(all.iter().filter(|sample| shown.contains(&sample.at)));
    let mib_below = |sample: &LiveBytes, id: u64| {
        let lower = sample.masters.iter().filter(|(other, _)| *other < id);
        lower.map(|(_, bytes)| *bytes as f64 / MIB).sum::<f64>()
    };
    let totals = all.iter().map(|sample| mib_below(sample, u64::MAX));
    let max = totals.fold(1.0, f64::max) * HEAD_ROOM;
    let scale = Scale::linear(0.0, max, bottom, top);
    grid(svg, &scale, ticks(0.0, max, 5), top, bottom);
    axis_title(svg, "live MiB by server", top, bottom);
    let masters = all.iter().flat_map(|sample| &sample.masters);
    let ids: BTreeSet<u64> = masters.map(|(id, _)| *id).collect();
    let mut names = String::new();
    for (number, id) in ids.into_iter().enumerate() {
        let band = Vec::from_iter(all.iter().map(|sample| BandSlice {
            x: frame.x(sample.at),
            top: scale.pixel(mib_below(sample, id + 1)),
            bottom: scale.pixel(mib_below(sample, id)),
        }));
        let upper = band.iter().map(|slice| (slice.x, slice.top));
        let lower = band.iter().rev().map(|slice| (slice.x, slice.bottom));
        let points = corners(&Vec::from_iter(upper.chain(lower)));
        let colour = number % SERVER_COLOURS;
        let _ = writeln!(svg, "<polygon class=\"s{colour}\" points=\"{points}\"/>");
        if let Some((x, y)) = label_position(&band) {
            let _ = writeln!(
                names,
                "<text class=\"middle on-band\" x=\"{x:.1}\" y=\"{y:.1}\">server {id}</text>"
            );
        }
    }
    svg.push_str(&names);
    let note = "data that is moving counts at both servers";
    let x = RIGHT - CHARACTER * note.len() as f64;
    let base = top + 16.0;
    backdrop(svg, x, top);
    let _ = writeln!(svg, "<text class=\"soft\" x=\"{x:.1}\" y=\"{base}\">{note}</text>");
}

/// A server's band at one moment, in pixels.
struct BandSlice {
    x: f64,
    top: f64,
    bottom: f64,
}

/// The text of a polygon's points, without those that lie within a level stretch.
fn corners(points: &[(f64, f64)]) -> String {
    let level = |at: usize| points.get(at).map(|(_, y)| (y * 10.0).round() as i64);
    let is_corner =
        |at: &usize| *at == 0 || level(at - 1) != level(*at) || level(at + 1) != level(*at);
    let kept = (0..points.len()).filter(is_corner).map(|at| points[at]);
    Vec::from_iter(kept.map(|(x, y)| format!("{x:.1},{y:.1}"))).join(" ")
}

/// The middle of the base line where a name has most room in its band. `None` if it fits nowhere.
fn label_position(band: &[BandSlice]) -> Option<(f64, f64)> {
    let room_from = |first: usize| {
        let left = band[first].x;
        let count = band[first..].iter().position(|slice| slice.x >= left + NAME_WIDTH)?;
        let under = &band[first..=first + count];
        let top = under.iter().map(|slice| slice.top).fold(f64::MIN, f64::max);
        let bottom = under.iter().map(|slice| slice.bottom).fold(f64::MAX, f64::min);
        Some((left, top, bottom - top))
    };
    let places = (0..band.len()).filter_map(room_from);
    let (left, top, height) = places.max_by(|position, other| position.2.total_cmp(&other.2))?;
    (height >= NAME_HEIGHT)
        .then_some((left + NAME_WIDTH / 2.0, top + (height + NAME_HEIGHT) / 2.0 - 1.0))
}

fn grid(svg: &mut String, scale: &Scale, ticks: Vec<(f64, String)>, top: f64, bottom: f64) {
    for (value, text) in ticks {
        let y = scale.pixel(value);
        let at = LEFT - 7.0;
        let base = y + 4.0;
        let _ = writeln!(
            svg,
            "<path class=\"grid\" d=\"M{LEFT} {y:.1}H{RIGHT}\"/>\
             <text class=\"end\" x=\"{at}\" y=\"{base:.1}\">{text}</text>"
        );
    }
    let _ =
        writeln!(svg, "<path class=\"axis\" d=\"M{LEFT} {top}V{bottom}H{RIGHT}\" fill=\"none\"/>");
}

fn axis_title(svg: &mut String, text: &str, top: f64, bottom: f64) {
    let y = (top + bottom) / 2.0;
    let _ = writeln!(
        svg,
        "<text class=\"middle soft\" transform=\"translate(15 {y}) rotate(-90)\">{text}</text>"
    );
}

/// Draws a line with gaps at missing points. An isolated point becomes a dot.
fn path(svg: &mut String, class: &str, points: impl Iterator<Item = Option<(f64, f64)>>) {
    let mut data = String::new();
    let mut pen = 'M';
    for point in points {
        let Some((x, y)) = point else {
            pen = 'M';
            continue;
        };
        let _ = write!(data, "{pen}{x:.1} {y:.1}");
        if pen == 'M' {
            data.push_str("h.1");
        }
        pen = 'L';
    }
    let _ = writeln!(svg, "<path class=\"line {class}\" d=\"{data}\"/>");
}

/// Draws a translucent background for text, from `left` to the right end of a panel.
fn backdrop(svg: &mut String, left: f64, top: f64) {
    let x = left - 4.0;
    let y = top + 3.0;
    let width = RIGHT - left + 4.0;
    let _ = writeln!(
        svg,
        "<rect class=\"page\" opacity=\".8\" x=\"{x:.1}\" y=\"{y}\" width=\"{width:.1}\" \
         height=\"18\"/>"
    );
}

/// The names of the lines, above their panel on the right.
fn keys(svg: &mut String, top: f64, names: &[(&str, &str)]) {
    let width = |name: &str| 34.0 + CHARACTER * name.chars().count() as f64;
    let all: f64 = names.iter().map(|(_, name)| width(name)).sum();
    backdrop(svg, RIGHT - all, top);
    let mut x = RIGHT;
    for (class, name) in names.iter().rev() {
        x -= width(name);
        let y = top + 12.0;
        let to = x + 20.0;
        let text = x + 25.0;
        let base = top + 16.0;
        let _ = writeln!(
            svg,
            "<path class=\"line {class}\" d=\"M{x:.1} {y}H{to:.1}\"/>\
             <text x=\"{text:.1}\" y=\"{base}\">{name}</text>"
        );
    }
}
