//! The files of the dashboard, which are part of the binary.

use crate::Page;

const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";

/// The dashboard's file at a path.
#[must_use]
pub fn dashboard_file(path: &str) -> Option<Page> {
    let (content_type, text) = match path {
        "/" => ("text/html; charset=utf-8", include_str!("../dashboard/index.html")),
        "/icon.svg" => ("image/svg+xml", include_str!("../dashboard/icon.svg")),
        "/style.css" => (STYLE, include_str!("../dashboard/style.css")),
        "/main.js" => (SCRIPT, include_str!("../dashboard/main.js")),
        "/changes.js" => (SCRIPT, include_str!("../dashboard/changes.js")),
        "/charts.js" => (SCRIPT, include_str!("../dashboard/charts.js")),
        "/dom.js" => (SCRIPT, include_str!("../dashboard/dom.js")),
        "/format.js" => (SCRIPT, include_str!("../dashboard/format.js")),
        "/links.js" => (SCRIPT, include_str!("../dashboard/links.js")),
        "/replaced.js" => (SCRIPT, include_str!("../dashboard/replaced.js")),
        "/show.js" => (SCRIPT, include_str!("../dashboard/show.js")),
        "/tables.js" => (SCRIPT, include_str!("../dashboard/tables.js")),
        "/vendor/uplot.js" => (SCRIPT, include_str!("../dashboard/vendor/uplot.js")),
        "/vendor/uplot.css" => (STYLE, include_str!("../dashboard/vendor/uplot.css")),
        _ => return None,
    };
    Some(Page::new(content_type, text))
}
