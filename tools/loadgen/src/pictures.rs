//! The pictures of results: latency over time, against throughput, and by percentile.

use ramkeep_command_runtime::chart::{Axis, Chart, ChartSeries, Shape, count_label, time_label};

use crate::latencies::LatencyHistogram;
use crate::measured::INTERVALS;
use crate::mix::BenchOp;
use crate::report::BenchReport;
use crate::series::RunSeries;

/// The labels of the percentile axis. Each has a tenth as many operations above it as the last.
const PERCENTILES: [&str; 5] = ["0", "90", "99", "99.9", "99.99"];
/// The points of a line between two of these labels.
const POINTS_PER_LABEL: usize = 10;

/// The lines of one kind of operation. Their latencies are in microseconds.
struct ChartPanel {
    name: &'static str,
    lines: Vec<ChartSeries>,
}

/// The picture of a result that was just measured.
pub(crate) fn of_series(series: &RunSeries) -> String {
    if series.is_sweep {
        against_throughput(std::slice::from_ref(series))
    } else {
        over_time(series)
    }
}

/// The picture of saved results.
pub(crate) fn comparison(all: &[RunSeries]) -> String {
    if all.iter().any(|series| series.is_sweep) {
        against_throughput(all)
    } else {
        by_percentile(all)
    }
}

fn over_time(series: &RunSeries) -> String {
    let name = &series.name;
    let run = &series.steps[0];
    let line = |colour, name: &str, quantile| {
        let intervals = (0..).zip(&run.measured.timeline);
        let busy = intervals.filter(|(_, latencies)| latencies.count() > 0);
        let points = busy.map(|(interval, latencies)| {
            let middle = (f64::from(interval) + 0.5) / f64::from(INTERVALS);
            (middle * run.seconds, latencies.micros_at(quantile))
        });
        ChartSeries { name: name.to_owned(), colour, shape: Shape::Line, points: points.collect() }
    };
    let lines = vec![line(3, "max", 1.0), line(1, "p99", 0.99), line(0, "p50", 0.5)];
    let axis = Axis::linear(0.0, run.seconds, 10, time_label);
    let title = format!("{name}: workload {} at {:.0}/s", run.workload, run.throughput());
    let panels = [ChartPanel { name: "all operations", lines }];
    draw("the time at which they were due", &axis, &panels, &series.conditions()).finish(&title)
}

fn against_throughput(all: &[RunSeries]) -> String {
    let panels = panels(all, |colour, series, kind| {
        let line = |name: &str, quantile, shape| {
            let point = |run| Some((run, latencies(run, kind)?.micros_at(quantile)));
            let points = series.steps.iter().filter_map(point);
            let points = points.map(|(run, micros)| (kept_rate(run), micros)).collect();
            ChartSeries { name: format!("{} {name}", series.name), colour, shape, points }
        };
        vec![line("p99", 0.99, Shape::Line), line("p50", 0.5, Shape::DashedLine)]
    });
    let axis = Axis::logarithmic(points(&panels).map(|point| point.0), count_label);
    draw("operations done per second", &axis, &panels, &conditions(all))
        .finish("Latency against throughput")
}

/// All panels share one scale of latency, so that they can be compared.
fn draw(axis_name: &str, axis: &Axis, panels: &[ChartPanel], notes: &[String]) -> Chart {
    let micros = points(panels).map(|point| point.1);
    let latency = Axis::logarithmic(micros, |micros| time_label(micros / 1e6));
    let mut chart = Chart::default();
    for panel in panels {
        chart.heading(&format!("{}: latency by {axis_name}", panel.name));
        chart.legend(&panel.lines);
        chart.panel(axis, &latency, &panel.lines);
    }
    notes.iter().for_each(|note| chart.note(note));
    chart
}

fn points(panels: &[ChartPanel]) -> impl Iterator<Item = &(f64, f64)> {
    panels.iter().flat_map(|panel| &panel.lines).flat_map(|line| &line.points)
}

fn conditions(all: &[RunSeries]) -> Vec<String> {
    all.iter().flat_map(RunSeries::conditions).collect()
}

/// The rate that a run has kept, or else its throughput.
fn kept_rate(run: &BenchReport) -> f64 {
    run.rate.filter(|_| run.failure().is_none()).unwrap_or_else(|| run.throughput())
}

fn by_percentile(all: &[RunSeries]) -> String {
    let last_label = PERCENTILES.len() - 1;
    let panels = panels(all, |colour, series, kind| {
        let points = (0..=last_label * POINTS_PER_LABEL).filter_map(|point| {
            let nines = point as f64 / POINTS_PER_LABEL as f64;
            let one_in = 10f64.powf(nines);
            let latencies = latencies(&series.steps[0], kind)?;
            // The line ends where the run has too few operations.
            (one_in <= latencies.count() as f64)
                .then(|| (nines, latencies.micros_at(1.0 - 1.0 / one_in)))
        });
        let name = series.name.clone();
        vec![ChartSeries { name, colour, shape: Shape::Line, points: points.collect() }]
    });
    let label = |nines: f64| PERCENTILES[nines as usize].to_owned();
    let axis = Axis::linear(0.0, last_label as f64, last_label as u32, label);
    draw("percentile", &axis, &panels, &conditions(all)).finish("Latency by percentile")
}

/// A panel for each kind of operation that has occurred. `lines` gets a series with its colour.
fn panels(
    all: &[RunSeries],
    lines: impl Fn(usize, &RunSeries, &str) -> Vec<ChartSeries>,
) -> Vec<ChartPanel> {
    let panel = |name| {
        let lines = all.iter().enumerate().flat_map(|(colour, series)| lines(colour, series, name));
        ChartPanel { name, lines: lines.filter(|line| !line.points.is_empty()).collect() }
    };
    BenchOp::LABELS.into_iter().map(panel).filter(|panel| !panel.lines.is_empty()).collect()
}

fn latencies<'a>(run: &'a BenchReport, kind: &str) -> Option<&'a LatencyHistogram> {
    run.measured.latencies().find(|(label, _)| *label == kind).map(|(_, latencies)| latencies)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::reads;

    #[test]
    fn every_picture_keeps_names_as_text_and_has_only_finite_positions() {
        for micros in [&[][..], &[0], &[50, 5_000_000]] {
            for is_sweep in [false, true] {
                let steps = vec![reads(Some(2.0), micros)];
                let name = "<a>&\u{1}".to_owned();
                let series = RunSeries { name, context: Default::default(), is_sweep, steps };
                for svg in [of_series(&series), comparison(&[series])] {
                    assert!(micros.is_empty() || svg.contains("&lt;a&gt;&amp;"), "{svg}");
                    assert!(!["NaN", "inf", "\u{1}"].iter().any(|bad| svg.contains(bad)), "{svg}");
                }
            }
        }
    }
}
