//! What reports share: medians, short numbers, and Markdown tables.

use std::fmt::Display;
use std::time::Duration;

use serde_json::Value;

/// Begins a Markdown table. The columns have bars between them.
pub fn print_head(columns: &str) {
    println!("\n| {columns} |\n|{}", "---|".repeat(columns.split('|').count()));
}

/// Prints lines that each have a label and figures. Lines and columns without a figure are left out.
pub fn print_table(head: &str, lines: impl IntoIterator<Item = (impl Display, String)>) {
    let lines = lines.into_iter().filter(|(_, figures)| figures.contains(char::is_alphanumeric));
    let lines = Vec::from_iter(lines.map(|(label, figures)| format!("{label} | {figures}")));
    let is_used = |at| lines.iter().any(|line| line.split('|').map(str::trim).nth(at) != Some(""));
    let used_cells = |line: &str| {
        let cells = line.split('|').enumerate().filter(|(at, _)| is_used(*at));
        Vec::from_iter(cells.map(|(_, cell)| cell.trim())).join(" | ")
    };
    if !lines.is_empty() {
        print_head(&used_cells(head));
        lines.iter().for_each(|line| println!("| {} |", used_cells(line)));
    }
}

/// The number at this JSON pointer, or NaN.
pub fn figure(run: &Value, path: &str) -> f64 {
    run.pointer(path).and_then(Value::as_f64).unwrap_or(f64::NAN)
}

/// A rounded number. Empty for NaN.
pub fn cell(number: f64, decimals: usize) -> String {
    if number.is_nan() { String::new() } else { format!("{number:.decimals$}") }
}

/// The least and the greatest value. Empty unless there are several.
pub fn range(values: &[f64], decimals: usize) -> String {
    let ends = [f64::min, f64::max].map(|pick| values.iter().copied().fold(f64::NAN, pick));
    if values.len() < 2 { String::new() } else { ends.map(|end| cell(end, decimals)).join("–") }
}

/// The run with the median figure; of the middle two, the higher. Panics if there is no run.
pub fn median_run<'a>(runs: impl Iterator<Item = &'a Value>, path: &str) -> &'a Value {
    let mut runs = Vec::from_iter(runs);
    runs.sort_by(|a, b| figure(a, path).total_cmp(&figure(b, path)));
    runs[runs.len() / 2]
}

/// The middle value; of an even number of values, the mean of the middle two. NaN if there is none.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => f64::NAN,
        n if n % 2 == 1 => values[middle],
        _ => f64::midpoint(values[middle - 1], values[middle]),
    }
}

/// The time below which this part of the times lies. Panics if there is no time.
#[must_use]
pub fn quantile(mut times: Vec<Duration>, part: f64) -> Duration {
    times.sort_unstable();
    times[((times.len() - 1) as f64 * part) as usize]
}

/// A number with at most four characters before its unit. Empty for NaN.
#[must_use]
pub fn short(number: f64) -> String {
    match number {
        n if n >= 1e6 => format!("{:.2}M", n / 1e6),
        n if n >= 1e4 => format!("{:.0}k", n / 1e3),
        n if n >= 100.0 => format!("{n:.0}"),
        n => cell(n, 2),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_median_of_an_even_number_is_between_the_middle_two() {
        assert!((median([4.0, 1.0, 2.0, 9.0]) - 3.0).abs() < 1e-9);
        assert!(median([]).is_nan());
    }
}
