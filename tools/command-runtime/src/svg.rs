//! The parts that the pictures of drills and benchmarks share: the page, scales and ticks.

use std::io::ErrorKind;
use std::path::Path;

use rustix::fs::{Access, access};

use crate::failure::Failure;
use crate::save::{PartialFile, write_atomically};

/// Width of the picture, in pixels.
pub const WIDTH: f64 = 900.0;
/// The left end of the horizontal axis, in pixels.
pub const LEFT: f64 = 64.0;
/// The right end of the horizontal axis, in pixels.
pub const RIGHT: f64 = 880.0;

// No CSS variables: not every program that draws SVG knows them.
const STYLE: &str = "
  svg { font: 12px system-ui, 'DejaVu Sans', sans-serif }
  .page { fill: #ffffff } text { fill: #1b1f24 } .soft { fill: #59636e }
  .title { font-size: 15px; font-weight: 600 } .grid { stroke: #d9dee3; stroke-width: 1 }
  .axis { stroke: #59636e; stroke-width: 1 } .mark { stroke: #1b1f24; stroke-width: 1; opacity: .65; fill: none }
  .line { fill: none; stroke-width: 1.6; stroke-linejoin: round } .a { stroke: #0b62c4 } .b { stroke: #c4420b }
  .c { stroke: #6e40aa; stroke-dasharray: 4 3 } .end { text-anchor: end } .middle { text-anchor: middle }
  .part { opacity: .22 } .p0 { fill: #d1242f } .p1 { fill: #e0883c } .p2 { fill: #c9a800 } .p3 { fill: #3fa845 }
  .p4 { fill: #1f9e9e } .p5 { fill: #3d6fe0 } .p6 { fill: #9a55d4 } .p7 { fill: #8c98a5 }
  .s0 { fill: #4e8fd6 } .s1 { fill: #f0a04b } .s2 { fill: #5cb270 } .s3 { fill: #e06c75 } .s4 { fill: #a483d6 }
  .s5 { fill: #4dbdbd } .s6 { fill: #d6c14a } .s7 { fill: #d98cc0 } .on-band { fill: #1b1f24; font-size: 11px }
  @media (prefers-color-scheme: dark) {
    .page { fill: #0f1318 } text { fill: #e6e9ed } .soft { fill: #a2abb5 } .grid { stroke: #313944 }
    .axis { stroke: #a2abb5 } .mark { stroke: #e6e9ed } .a { stroke: #6cb2ff } .b { stroke: #ff9a62 }
    .c { stroke: #c7a6ff } }
";

/// Begins a picture. The caller appends its elements and `</svg>`.
pub fn head(title: &str, height: f64) -> String {
    let title = escaped(title);
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" \
         width=\"{WIDTH}\" height=\"{height}\" role=\"img\" aria-label=\"{title}\">\n\
         <style>{STYLE}</style>\n<rect class=\"page\" width=\"{WIDTH}\" height=\"{height}\"/>\n\
         <text class=\"title\" x=\"{LEFT}\" y=\"26\">{title}</text>\n"
    )
}

/// Escapes text for an element or an attribute.
pub fn escaped(text: &str) -> String {
    // XML has no way to write most control characters.
    let text = text.replace(char::is_control, " ").replace('&', "&amp;");
    text.replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Refuses an `--svg` that cannot be written, so that no run is wasted. It changes no file.
pub fn check_path(path: Option<&Path>) -> Result<(), Failure> {
    let Some(path) = path else {
        return Ok(());
    };
    let writable = if path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/") {
        Err(ErrorKind::IsADirectory.into())
    } else if access(path, Access::WRITE_OK).is_ok() {
        Ok(())
    } else {
        PartialFile::create(path, 0o600).map(drop)
    };
    writable.map_err(|error| Failure::usage(format_args!("--svg {}: {error}", path.display())))
}

/// Writes the file that `--svg` names.
pub fn save(svg: &str, path: &Path) -> Result<(), Failure> {
    write_atomically(path, svg.as_bytes())
        .map_err(|error| Failure::new(format_args!("--svg {}: {error}", path.display())))
}

/// A linear or logarithmic scale.
#[derive(Clone, Copy, Debug)]
pub struct Scale {
    from: f64,
    to: f64,
    start: f64,
    end: f64,
    log: bool,
}

impl Scale {
    /// `from` is at the pixel `start`, `to` at `end`.
    pub fn linear(from: f64, to: f64, start: f64, end: f64) -> Self {
        Self { from, to, start, end, log: false }
    }

    /// A scale by powers of ten, with `from` at the pixel `start`. Both ends are above 0.
    pub fn log(from: f64, to: f64, start: f64, end: f64) -> Self {
        Self { log: true, ..Self::linear(from.log10(), to.log10(), start, end) }
    }

    /// The pixel of a value.
    pub fn pixel(&self, value: f64) -> f64 {
        let value = if self.log { value.max(1e-9).log10() } else { value };
        let span = self.to - self.from;
        let part = if span > 0.0 { (value - self.from) / span } else { 0.0 };
        self.start + part.clamp(0.0, 1.0) * (self.end - self.start)
    }
}

/// Round values from `first` to `last`, about `count` of them, with their texts.
pub fn ticks(first: f64, last: f64, count: u32) -> Vec<(f64, String)> {
    let rough = (last - first).max(1e-9) / f64::from(count.max(1));
    let power = 10f64.powf(rough.log10().floor());
    let mut round = [1.0, 2.0, 5.0, 10.0].into_iter().map(|step| step * power);
    let step = round.find(|step| *step >= rough).unwrap_or(rough);
    let digits = (-step.log10().floor()).max(0.0) as usize;
    let from = (first / step).ceil() as i64;
    let to = (last / step + 1e-9).floor() as i64;
    (from..=to)
        .map(|number| {
            let value = number as f64 * step;
            (value, format!("{value:.digits$}"))
        })
        .collect()
}

/// The powers of ten that enclose `min` and `max`, with their labels.
pub fn decades(min: f64, max: f64) -> Vec<(f64, String)> {
    let from = min.max(1e-3).log10().floor() as i32;
    let to = max.max(1e-3).log10().ceil() as i32;
    (from..=to.max(from + 1))
        .map(|power| {
            let value = 10f64.powi(power);
            let digits = usize::try_from(-power).unwrap_or(0);
            (value, format!("{value:.digits$}"))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_round_and_within() {
        let texts = |first, last| -> Vec<String> {
            ticks(first, last, 5).into_iter().map(|(_, text)| text).collect()
        };
        assert_eq!(texts(-1.0, 4.0), ["-1", "0", "1", "2", "3", "4"]);
        assert_eq!(texts(0.0, 0.9), ["0.0", "0.2", "0.4", "0.6", "0.8"]);
        assert_eq!(texts(0.0, 4_200.0), ["0", "1000", "2000", "3000", "4000"]);
        let decades: Vec<f64> = decades(0.3, 840.0).into_iter().map(|(value, _)| value).collect();
        assert_eq!(decades, [0.1, 1.0, 10.0, 100.0, 1_000.0]);
    }

    #[test]
    fn a_value_stays_within_its_scale() {
        let scale = Scale::log(0.1, 1_000.0, 100.0, 0.0);
        assert_eq!(scale.pixel(0.1), 100.0);
        assert_eq!(scale.pixel(10.0), 50.0);
        assert_eq!(scale.pixel(1e9), 0.0);
        assert_eq!(Scale::linear(1.0, 1.0, 7.0, 9.0).pixel(3.0), 7.0);
    }
}
