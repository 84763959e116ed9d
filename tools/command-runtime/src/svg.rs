//! The page of a chart, and the file that `--svg` names.

use std::io::ErrorKind;
use std::path::Path;

use rustix::fs::{Access, access};

use crate::failure::Failure;
use crate::save::{PartialFile, write_atomically};

/// Width of the picture, in pixels.
const WIDTH: f64 = 900.0;
/// The left end of the horizontal axis, in pixels.
pub(crate) const LEFT: f64 = 64.0;
/// The right end of the horizontal axis, in pixels.
pub(crate) const RIGHT: f64 = 870.0;

// No CSS variables: not every program that draws SVG knows them.
const STYLE: &str = "
  svg { font: 12px system-ui, 'DejaVu Sans', sans-serif }
  .page { fill: #ffffff } text { fill: #1b1f24 } .soft { fill: #59636e }
  .title { font-size: 15px; font-weight: 600 } .grid { stroke: #d9dee3; stroke-width: 1 }
  .heading { font-weight: 600 } .mark { stroke: #1b1f24; stroke-width: 1; opacity: .65 }
  .line { fill: none; stroke-width: 1.6; stroke-linejoin: round }
  .end { text-anchor: end } .middle { text-anchor: middle }
  @media (prefers-color-scheme: dark) {
    .page { fill: #0f1318 } text { fill: #e6e9ed } .soft { fill: #a2abb5 } .grid { stroke: #313944 }
    .mark { stroke: #e6e9ed } }
";

/// Begins a picture. The caller appends its elements and `</svg>`.
pub(crate) fn head(title: &str, height: f64) -> String {
    let title = escaped(title);
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" \
         width=\"{WIDTH}\" height=\"{height}\" role=\"img\" aria-label=\"{title}\">\n\
         <style>{STYLE}</style>\n<rect class=\"page\" width=\"{WIDTH}\" height=\"{height}\"/>\n\
         <text class=\"title\" x=\"{LEFT}\" y=\"26\">{title}</text>\n"
    )
}

/// Escapes text for an element or an attribute.
pub(crate) fn escaped(text: &str) -> String {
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
