//! The ratios as a picture.

use std::path::Path;

use plotters::prelude::*;
use ramkeep_benches::BenchResult;

use crate::series::Point;

const SIZE: (u32, u32) = (800, 480);

/// A line for each series: overwrites a second, as part of those at half live, over utilization.
pub(crate) fn draw(file: &Path, measured: &[(String, Vec<Point>)]) -> BenchResult<()> {
    let points = measured.iter().flat_map(|(_, points)| points);
    let most = points.map(|one| one.ratio).fold(1.2, f64::max) + 0.1;
    let root = SVGBackend::new(file, SIZE).into_drawing_area();
    root.fill(&WHITE)?;
    let mut chart = ChartBuilder::on(&root)
        .margin(16)
        .x_label_area_size(40)
        .y_label_area_size(50)
        .build_cartesian_2d(30f64..95f64, 0f64..most)?;
    chart
        .configure_mesh()
        .x_desc("live data, per cent of what fits")
        .y_desc("overwrites a second, of those at 50 %")
        .draw()?;
    for (number, (name, points)) in measured.iter().enumerate() {
        let color = Palette99::pick(number).stroke_width(2);
        let line = points.iter().map(|one| (one.percent as f64, one.ratio));
        chart
            .draw_series(LineSeries::new(line, color))?
            .label(name.trim_end())
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], color));
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::LowerLeft)
        .background_style(WHITE)
        .draw()?;
    Ok(root.present()?)
}
