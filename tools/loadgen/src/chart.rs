//! Draws panels of lines as SVG. The vertical axis is latency, on one logarithmic scale for all.

use std::fmt::Write;

use ramkeep_command_runtime::svg::{LEFT, RIGHT, Scale, decades, escaped, head};

/// Colours that read on a light and on a dark page.
const COLOURS: [&str; 8] =
    ["#2f81f7", "#e5602b", "#2da44e", "#a371f7", "#bf9a00", "#1f9e9e", "#db61a2", "#8c98a5"];
/// Positions and heights, in pixels.
const LEGEND_TOP: f64 = 48.0;
const LEGEND_ROW: f64 = 18.0;
const PANEL_HEIGHT: f64 = 220.0;
const PANEL_GAP: f64 = 52.0;
const LEGEND_COLUMNS: usize = 4;

/// One line. Lines of the same name share an entry in the legend.
pub(crate) struct ChartLine {
    pub(crate) name: String,
    pub(crate) colour: usize,
    pub(crate) is_dashed: bool,
    /// Positions on the horizontal axis, each with a latency in microseconds.
    pub(crate) points: Vec<(f64, f64)>,
}

/// The lines of one kind of operation.
pub(crate) struct ChartPanel {
    pub(crate) name: &'static str,
    pub(crate) lines: Vec<ChartLine>,
}

/// The horizontal axis that all panels share.
pub(crate) struct ChartAxis {
    pub(crate) name: &'static str,
    pub(crate) scale: Scale,
    pub(crate) ticks: Vec<(f64, String)>,
}

/// The powers of ten that enclose one coordinate of all points.
pub(crate) fn enclosing_decades(
    panels: &[ChartPanel],
    coordinate: impl Fn(&(f64, f64)) -> f64,
) -> Vec<(f64, String)> {
    let points = panels.iter().flat_map(|panel| &panel.lines).flat_map(|line| &line.points);
    let values: Vec<f64> = points.map(coordinate).filter(|value| value.is_normal()).collect();
    let extreme = |pick: fn(f64, f64) -> f64| values.iter().copied().reduce(pick).unwrap_or(1.0);
    decades(extreme(f64::min), extreme(f64::max))
}

// Writing to a string cannot fail, here and below.
pub(crate) fn draw(
    title: &str,
    axis: &ChartAxis,
    panels: &[ChartPanel],
    notes: &[String],
) -> String {
    let mut body = String::new();
    let mut top = legend(&mut body, panels) + PANEL_GAP / 2.0;
    let ticks = enclosing_decades(panels, |point| point.1);
    for panel in panels {
        let bottom = top + PANEL_HEIGHT;
        let latency = Scale::log(ticks[0].0, ticks[ticks.len() - 1].0, bottom, top);
        label(&mut body, "soft", LEFT, top - 8.0, &format!("{}: latency in µs", panel.name));
        for (value, text) in &ticks {
            let y = latency.pixel(*value);
            let _ = writeln!(body, "<path class=\"grid\" d=\"M{LEFT} {y:.1}H{RIGHT}\"/>");
            label(&mut body, "end", LEFT - 6.0, y + 4.0, &short(text));
        }
        for (value, text) in &axis.ticks {
            let x = axis.scale.pixel(*value);
            let _ = writeln!(body, "<path class=\"grid\" d=\"M{x:.1} {top}V{bottom}\"/>");
            label(&mut body, "middle", x, bottom + 16.0, &short(text));
        }
        for line in &panel.lines {
            let pixels = line.points.iter().map(|(x, y)| (axis.scale.pixel(*x), latency.pixel(*y)));
            polyline(&mut body, line, &pixels.collect::<Vec<_>>());
        }
        top = bottom + PANEL_GAP;
    }
    label(&mut body, "middle soft", (LEFT + RIGHT) / 2.0, top - 16.0, axis.name);
    for note in notes {
        label(&mut body, "soft", LEFT, top + 8.0, note);
        top += LEGEND_ROW;
    }
    head(title, top) + &body + "</svg>\n"
}

/// Shortens a round number: 10000 is 10k.
fn short(number: &str) -> String {
    let millions = number.strip_suffix("000000").map(|digits| format!("{digits}M"));
    let thousands = || number.strip_suffix("000").map(|digits| format!("{digits}k"));
    millions.or_else(thousands).unwrap_or_else(|| number.to_owned())
}

/// Draws the legend, and returns its lower edge.
fn legend(svg: &mut String, panels: &[ChartPanel]) -> f64 {
    let mut names = Vec::new();
    let mut y = LEGEND_TOP;
    for line in panels.iter().flat_map(|panel| &panel.lines) {
        if names.contains(&&line.name) {
            continue;
        }
        let column = (names.len() % LEGEND_COLUMNS) as f64;
        let x = LEFT + (RIGHT - LEFT) * column / LEGEND_COLUMNS as f64;
        y = LEGEND_TOP + LEGEND_ROW * (names.len() / LEGEND_COLUMNS) as f64;
        polyline(svg, line, &[(x, y), (x + 24.0, y)]);
        label(svg, "", x + 32.0, y + 4.0, &line.name);
        names.push(&line.name);
    }
    y + LEGEND_ROW / 2.0
}

fn polyline(svg: &mut String, line: &ChartLine, pixels: &[(f64, f64)]) {
    let colour = COLOURS[line.colour % COLOURS.len()];
    let dashes = if line.is_dashed { "4 3" } else { "none" };
    let points: String = pixels.iter().map(|(x, y)| format!("{x:.1},{y:.1} ")).collect();
    let _ = writeln!(
        svg,
        "<polyline class=\"line\" stroke=\"{colour}\" stroke-dasharray=\"{dashes}\" points=\"{points}\"/>"
    );
    for (x, y) in pixels {
        let _ = writeln!(svg, "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"2\" fill=\"{colour}\"/>");
    }
}

fn label(svg: &mut String, class: &str, x: f64, y: f64, text: &str) {
    let text = escaped(text);
    let _ = writeln!(svg, "<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\">{text}</text>");
}
