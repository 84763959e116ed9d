//! The panels of one interval of a drill: throughput, latency, and the bytes of each server.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Instant;

use ramkeep_command_runtime::chart::{Axis, Chart, ChartSeries, Shape, count_label, time_label};

use super::REPAIR;
use super::scene::{LiveBytes, Mark, Part, Scene};
use super::windows::{Window, Windows, windows};

const MIB: f64 = (1 << 20) as f64;
/// Each colour means one thing in all panels. The first two are those of the throughput.
const PART_COLOURS: [usize; 3] = [2, 3, 4];
const REPAIR_COLOUR: usize = 7;
const LATENCY_LINES: [(&str, usize, Shape); 3] =
    [("p50", 5, Shape::Line), ("p99", 6, Shape::Line), ("max", 6, Shape::DashedLine)];

pub(super) struct Panels<'a> {
    scene: &'a Scene<'a>,
    shown: Range<Instant>,
    zero: Instant,
    windows: Windows,
}

impl<'a> Panels<'a> {
    pub(super) fn new(scene: &'a Scene<'a>, shown: Range<Instant>) -> Self {
        let zero = scene.marks.iter().map(|mark| mark.at).min().unwrap_or(shown.start);
        Self { scene, zero, windows: windows(scene, shown.start, shown.end), shown }
    }

    /// Draws the operations a second, under these marks and over these parts.
    pub(super) fn throughput(
        &self,
        chart: &mut Chart,
        title: &str,
        marks: &[Mark],
        parts: &[Part],
    ) {
        let width = time_label(self.windows.width.as_secs_f64());
        chart.heading(&format!("{title}: operations a second, in steps of {width}"));
        let mut lines = vec![self.line("all keys", 0, |window| window.all)];
        if self.scene.has_killed() {
            lines.push(self.line("keys of killed servers", 1, |window| window.affected));
        }
        chart.legend(&lines);
        let event = |mark: &Mark| {
            let at = self.seconds(mark.at);
            (at, format!("{}, {}", mark.name, time_label(at)))
        };
        chart.events(&self.time_axis(), &Vec::from_iter(marks.iter().map(event)));
        let colours = PART_COLOURS.into_iter().cycle();
        let stripes = Vec::from_iter(colours.zip(parts).map(|(colour, part)| ChartSeries {
            name: format!("{}: {}", part.name, time_label(part.length().as_secs_f64())),
            colour: if part.name == REPAIR { REPAIR_COLOUR } else { colour },
            shape: Shape::Stripe,
            points: vec![(self.seconds(part.from), 0.0), (self.seconds(part.to), 0.0)],
        }));
        let most = self.windows.all.iter().map(|window| window.all).fold(1.0, f64::max);
        let rates = Axis::linear(0.0, most, 5, count_label);
        chart.panel(&self.time_axis(), &rates, &[&stripes[..], &lines].concat());
        chart.legend(&stripes);
    }

    pub(super) fn latency(&self, chart: &mut Chart) {
        chart.heading("Latency");
        let lines = Vec::from_iter(LATENCY_LINES.into_iter().enumerate().map(
            |(at, (name, colour, shape))| {
                let seconds = |window: &Window| window.latency.map_or(f64::NAN, |ms| ms[at] / 1e3);
                ChartSeries { shape, ..self.line(name, colour, seconds) }
            },
        ));
        chart.legend(&lines);
        let latencies = lines.iter().flat_map(|line| &line.points).map(|point| point.1);
        chart.panel(&self.time_axis(), &Axis::logarithmic(latencies, time_label), &lines);
    }

    /// The live bytes of the masters as stacked bands, the lowest id at the bottom. Lines would cover
    /// each other as soon as the masters are even.
    pub(super) fn bytes(&self, chart: &mut Chart) {
        chart.heading("Live MiB by server; data that is moving counts at both servers");
        let samples = self.scene.bytes.iter().filter(|sample| self.shown.contains(&sample.at));
        let edge_below = |id: u64| {
            samples.clone().map(move |sample: &LiveBytes| {
                let lower = sample.masters.iter().filter(|(other, _)| *other < id);
                (self.seconds(sample.at), lower.map(|(_, bytes)| *bytes as f64 / MIB).sum::<f64>())
            })
        };
        let masters = samples.clone().flat_map(|sample| &sample.masters);
        let ids: BTreeSet<u64> = masters.map(|(id, _)| *id).collect();
        let bands = Vec::from_iter(ids.into_iter().enumerate().map(|(colour, id)| ChartSeries {
            name: format!("server {id}"),
            colour,
            shape: Shape::Area,
            points: edge_below(id + 1).chain(edge_below(id).rev()).collect(),
        }));
        chart.legend(&bands);
        let most = edge_below(u64::MAX).map(|point| point.1).fold(1.0, f64::max);
        chart.panel(&self.time_axis(), &Axis::linear(0.0, most, 5, count_label), &bands);
    }

    fn line(&self, name: &str, colour: usize, value: impl Fn(&Window) -> f64) -> ChartSeries {
        let points = self.windows.all.iter().map(|window| (self.seconds(window.at), value(window)));
        ChartSeries { name: name.to_owned(), colour, shape: Shape::Line, points: points.collect() }
    }

    fn time_axis(&self) -> Axis {
        Axis::linear(self.seconds(self.shown.start), self.seconds(self.shown.end), 10, time_label)
    }

    /// Negative before the first mark.
    fn seconds(&self, at: Instant) -> f64 {
        at.duration_since(self.zero).as_secs_f64() - self.zero.duration_since(at).as_secs_f64()
    }
}
