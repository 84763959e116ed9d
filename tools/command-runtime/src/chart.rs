//! Draws the charts of drills and benchmarks. A chart grows downwards: legends, panels and notes are
//! stacked in the order of the calls.

use std::ops::Range;

use crate::svg::{LEFT, RIGHT, escaped, head};

/// Colours that read on a light and on a dark page.
const COLOURS: [&str; 8] =
    ["#2f81f7", "#e5602b", "#2da44e", "#a371f7", "#bf9a00", "#1f9e9e", "#db61a2", "#8c98a5"];
/// Sizes, in pixels.
const TITLE_HEIGHT: f64 = 34.0;
const ROW_HEIGHT: f64 = 18.0;
const PANEL_HEIGHT: f64 = 170.0;
const CHARACTER_WIDTH: f64 = 7.0;
const SWATCH_WIDTH: f64 = 22.0;
/// A line of at most this many points shows each of them.
const MAX_DOTS: usize = 60;

/// The range of an axis, and its labelled ticks.
#[derive(Clone, Debug)]
pub struct Axis {
    from: f64,
    to: f64,
    is_logarithmic: bool,
    ticks: Vec<(f64, String)>,
}

impl Axis {
    /// A linear axis with about `count` round ticks.
    pub fn linear(from: f64, to: f64, count: u32, label: impl Fn(f64) -> String) -> Self {
        let rough = (to - from).max(1e-9) / f64::from(count);
        let power = 10f64.powf(rough.log10().floor());
        let mut round = [1.0, 2.0, 5.0, 10.0].into_iter().map(|step| step * power);
        let step = round.find(|step| *step >= rough).unwrap_or(rough);
        // The small addend keeps a rounding error from dropping the last tick.
        let numbers = (from / step).ceil() as i64..=(to / step + 1e-9).floor() as i64;
        let ticks = numbers.map(|number| number as f64 * step).map(|value| (value, label(value)));
        Self { from, to, is_logarithmic: false, ticks: ticks.collect() }
    }

    /// An axis over the powers of ten that enclose the positive `values`.
    pub fn logarithmic(values: impl Iterator<Item = f64>, label: impl Fn(f64) -> String) -> Self {
        let powers = Vec::from_iter(values.filter(|value| *value > 0.0).map(f64::log10));
        let from = powers.iter().copied().reduce(f64::min).unwrap_or(0.0).floor();
        let to = powers.iter().copied().fold(from + 1.0, f64::max).ceil();
        let values = (from as i32..=to as i32).map(|power| 10f64.powi(power));
        let ticks = values.map(|value| (value, label(value))).collect();
        Self { from, to, is_logarithmic: true, ticks }
    }

    /// Where a value lies, from 0 to 1. A value outside the axis lies at its end.
    fn fraction(&self, value: f64) -> f64 {
        let value = if self.is_logarithmic { value.log10() } else { value };
        ((value - self.from) / (self.to - self.from).max(1e-9)).clamp(0.0, 1.0)
    }

    fn horizontal_pixel(&self, value: f64) -> f64 {
        LEFT + self.fraction(value) * (RIGHT - LEFT)
    }
}

/// A time with its unit: 0.001 is "1 ms".
pub fn time_label(seconds: f64) -> String {
    with_unit(seconds, &[(1.0, " s"), (1e-3, " ms"), (1e-6, " µs")])
}

/// A short count: 20,000 is "20k".
pub fn count_label(count: f64) -> String {
    with_unit(count, &[(1e6, "M"), (1e3, "k"), (1.0, "")])
}

/// Uses the first unit that `value` reaches, or else the last.
fn with_unit(value: f64, units: &[(f64, &str)]) -> String {
    if value == 0.0 {
        return "0".to_owned();
    }
    let reached = units.iter().find(|(size, _)| value.abs() >= size * (1.0 - 1e-9));
    let (size, unit) = reached.unwrap_or(&units[units.len() - 1]);
    format!("{}{unit}", (value / size * 10.0).round() / 10.0)
}

/// How the points of a series are drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    Line,
    DashedLine,
    /// The points are the corners of a filled polygon.
    Area,
    /// The first and the last point bound a translucent stripe of the panel's height.
    Stripe,
}

/// Named points. A vertical value of NaN leaves a gap in a line.
#[derive(Clone, Debug)]
pub struct ChartSeries {
    pub name: String,
    pub colour: usize,
    pub shape: Shape,
    pub points: Vec<(f64, f64)>,
}

pub struct Chart {
    body: String,
    /// The lower edge of all that is drawn.
    bottom: f64,
}

impl Default for Chart {
    fn default() -> Self {
        Self { body: String::new(), bottom: TITLE_HEIGHT }
    }
}

impl Chart {
    pub fn heading(&mut self, text: &str) {
        self.bottom += 1.5 * ROW_HEIGHT;
        self.text("heading", LEFT, self.bottom - 4.0, text);
    }

    pub fn note(&mut self, text: &str) {
        self.bottom += ROW_HEIGHT;
        self.text("soft", LEFT, self.bottom - 4.0, text);
    }

    /// Names the series, in as many rows as they need.
    pub fn legend(&mut self, all: &[ChartSeries]) {
        // Starting at the edge makes the first series open a row.
        let mut x = RIGHT;
        for series in all {
            let width = 2.0 * SWATCH_WIDTH + text_width(&series.name);
            if x + width > RIGHT {
                x = LEFT;
                self.bottom += ROW_HEIGHT;
            }
            let y = self.bottom - 8.0;
            match series.shape {
                Shape::Area | Shape::Stripe => {
                    self.block(series, x..x + SWATCH_WIDTH, y - 6.0, 12.0);
                }
                _ => self.line(series, &[(x, y), (x + SWATCH_WIDTH, y)]),
            }
            self.text("", x + SWATCH_WIDTH + 6.0, y + 4.0, &series.name);
            x += width;
        }
    }

    /// Labels positions on the horizontal axis of the panel that comes next, with lines down through it.
    pub fn events(&mut self, axis: &Axis, events: &[(f64, String)]) {
        let at_pixels = events.iter().map(|(at, name)| (axis.horizontal_pixel(*at), name.as_str()));
        let labels = place_labels(at_pixels.collect());
        let rows = labels.iter().map(|label| label.row + 1).max().unwrap_or(0);
        self.bottom += 4.0 + f64::from(rows) * ROW_HEIGHT;
        let end = self.bottom + ROW_HEIGHT / 2.0 + PANEL_HEIGHT;
        for EventLabel { x, left, row, name } in labels {
            let y = self.bottom - f64::from(row) * ROW_HEIGHT;
            self.body += &format!("<path class=\"mark\" d=\"M{x:.1} {}V{end}\"/>\n", y - 10.0);
            if left < x {
                self.text("end", x - 4.0, y, name);
            } else {
                self.text("", x + 4.0, y, name);
            }
        }
    }

    /// Draws a grid with both axes, and the series in it.
    pub fn panel(&mut self, horizontal: &Axis, vertical: &Axis, all: &[ChartSeries]) {
        let top = self.bottom + ROW_HEIGHT / 2.0;
        let bottom = top + PANEL_HEIGHT;
        let y_of = |value| bottom - vertical.fraction(value) * PANEL_HEIGHT;
        for (value, label) in &vertical.ticks {
            let y = y_of(*value);
            self.body += &format!("<path class=\"grid\" d=\"M{LEFT} {y:.1}H{RIGHT}\"/>\n");
            self.text("end", LEFT - 6.0, y + 4.0, label);
        }
        for (value, label) in &horizontal.ticks {
            let x = horizontal.horizontal_pixel(*value);
            self.body += &format!("<path class=\"grid\" d=\"M{x:.1} {top}V{bottom}\"/>\n");
            self.text("middle", x, bottom + 16.0, label);
        }
        for series in all {
            let pixel = |(x, y): &(f64, f64)| (horizontal.horizontal_pixel(*x), y_of(*y));
            let pixels = Vec::from_iter(series.points.iter().map(pixel));
            match (series.shape, &pixels[..]) {
                (Shape::Stripe, [first, .., last]) => {
                    self.block(series, first.0..last.0, top, PANEL_HEIGHT);
                }
                (Shape::Area, _) => {
                    let fill = colour(series);
                    self.body +=
                        &format!("<polygon fill=\"{fill}\" points=\"{}\"/>\n", list(&pixels));
                }
                _ => self.line(series, &pixels),
            }
        }
        self.bottom = bottom + ROW_HEIGHT + 4.0;
    }

    /// The whole picture, as SVG.
    pub fn finish(self, title: &str) -> String {
        head(title, self.bottom + ROW_HEIGHT / 2.0) + &self.body + "</svg>\n"
    }

    fn line(&mut self, series: &ChartSeries, pixels: &[(f64, f64)]) {
        let colour = colour(series);
        let dashes = if series.shape == Shape::DashedLine { "4 3" } else { "none" };
        for stretch in pixels.split(|(_, y)| y.is_nan()).filter(|stretch| !stretch.is_empty()) {
            self.body += &format!(
                "<polyline class=\"line\" stroke=\"{colour}\" stroke-dasharray=\"{dashes}\" points=\"{}\"/>\n",
                list(stretch)
            );
            // A point between two gaps would be invisible without its dot.
            for (x, y) in stretch.iter().filter(|_| stretch.len() == 1 || pixels.len() <= MAX_DOTS)
            {
                self.body +=
                    &format!("<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"2\" fill=\"{colour}\"/>\n");
            }
        }
    }

    fn block(&mut self, series: &ChartSeries, x: Range<f64>, top: f64, height: f64) {
        let opacity = if series.shape == Shape::Stripe { 0.3 } else { 1.0 };
        self.body += &format!(
            "<path fill=\"{}\" opacity=\"{opacity}\" d=\"M{:.1} {top}v{height}H{:.1}V{top}\"/>\n",
            colour(series),
            x.start,
            x.end
        );
    }

    fn text(&mut self, class: &str, x: f64, y: f64, text: &str) {
        let text = escaped(text);
        self.body += &format!("<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\">{text}</text>\n");
    }
}

fn colour(series: &ChartSeries) -> &'static str {
    COLOURS[series.colour % COLOURS.len()]
}

fn list(pixels: &[(f64, f64)]) -> String {
    pixels.iter().map(|(x, y)| format!("{x:.1},{y:.1} ")).collect()
}

fn text_width(text: &str) -> f64 {
    CHARACTER_WIDTH * text.chars().count() as f64
}

struct EventLabel<'a> {
    x: f64,
    left: f64,
    /// Counted upwards from the panel.
    row: u32,
    name: &'a str,
}

/// Each label points from its line towards the middle, and lies above the inner labels that it would
/// cover. So labels stay within the picture, and lines pass beside the labels below them:
///
/// ```text
/// | killed                served |
/// |                 replayed |   |
/// |          detected |      |   |
/// ```
fn place_labels(mut events: Vec<(f64, &str)>) -> Vec<EventLabel<'_>> {
    let middle = f64::midpoint(LEFT, RIGHT);
    events.sort_by(|one, other| (one.0 - middle).abs().total_cmp(&(other.0 - middle).abs()));
    let mut placed: Vec<EventLabel<'_>> = Vec::new();
    for (x, name) in events {
        let left = if x > middle { x - text_width(name) } else { x };
        let covered = placed.iter().filter(|other| {
            other.left < left + text_width(name) && left < other.left + text_width(other.name)
        });
        let row = covered.map(|other| other.row + 1).max().unwrap_or(0);
        placed.push(EventLabel { x, left, row, name });
    }
    placed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(axis: Axis) -> Vec<String> {
        axis.ticks.into_iter().map(|(_, label)| label).collect()
    }

    #[test]
    fn ticks_are_round_and_within() {
        assert_eq!(labels(Axis::linear(-1.0, 2.0, 3, time_label)), ["-1 s", "0", "1 s", "2 s"]);
        assert_eq!(labels(Axis::linear(0.0, 0.5, 3, time_label)), ["0", "200 ms", "400 ms"]);
        assert_eq!(labels(Axis::linear(0.0, 4_200.0, 3, count_label)), ["0", "2k", "4k"]);
        let latencies = Axis::logarithmic([0.0, 3e-4, 0.084].into_iter(), time_label);
        assert_eq!(labels(latencies), ["100 µs", "1 ms", "10 ms", "100 ms"]);
    }

    #[test]
    fn a_value_stays_within_its_scale() {
        let axis = Axis::logarithmic([0.1, 1_000.0].into_iter(), count_label);
        assert_eq!([0.0, 0.1, 10.0, 1e9].map(|value| axis.fraction(value)), [0.0, 0.0, 0.5, 1.0]);
        assert_eq!(Axis::linear(1.0, 1.0, 5, count_label).fraction(1.0), 0.0);
    }

    #[test]
    fn labels_keep_their_distance_within_the_picture() {
        let labels = place_labels([LEFT, 70.0, 500.0, 860.0, RIGHT].map(|x| (x, "event")).into());
        let rows = Vec::from_iter(labels.iter().map(|label| (label.x, label.row)));
        assert_eq!(rows, [(500.0, 0), (860.0, 0), (70.0, 0), (LEFT, 1), (RIGHT, 1)]);
        assert!(labels.iter().all(|label| label.left + text_width(label.name) <= RIGHT));
    }
}
