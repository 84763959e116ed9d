//! The rows of a file in each format, and their keys.

use std::path::Path;

use clap::ValueEnum;
use serde_json::Value;

use super::csv::CsvFile;
use super::row::{Row, is_exported};
use super::text::{TextLine, TextLines};

/// The `--key` that stands for the number of a row's line.
pub(super) const LINE_KEY: &str = ":line";

/// From here on, different integers can become the same floating-point number.
const ROUNDED: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;

/// The format of an input file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Separated values with a heading
    Csv,
    /// One JSON value a line, or an export
    Jsonl,
    /// Plain lines
    Lines,
}

impl Format {
    pub(super) fn of(path: &Path) -> Option<Self> {
        match path.extension()?.to_ascii_lowercase().to_str()? {
            "csv" | "tsv" => Some(Self::Csv),
            "jsonl" | "ndjson" => Some(Self::Jsonl),
            _ => None,
        }
    }
}

/// The rows of an input, in order. An error names its line.
pub(super) type Rows = Box<dyn Iterator<Item = Result<Row, String>>>;

/// Reads rows. Without a format, the lines are an export or plain lines.
pub(super) fn read(
    lines: TextLines,
    format: Option<Format>,
    key: Option<&str>,
    delimiter: Option<char>,
) -> Result<Rows, String> {
    if format == Some(Format::Csv) {
        return csv_rows(CsvFile::open(lines, delimiter)?, key);
    }
    let is_json = format == Some(Format::Jsonl);
    let is_blank = move |line: &TextLine| {
        line.bytes.is_empty() || is_json && line.bytes.trim_ascii().is_empty()
    };
    let mut lines = lines
        .filter(move |line| !line.as_ref().is_ok_and(is_blank))
        .peekable();
    let first = lines
        .peek()
        .and_then(|line| parse(line.as_ref().ok()?).ok());
    let is_export =
        key.is_none() && format != Some(Format::Lines) && first.as_ref().is_some_and(is_exported);
    let key = key.filter(|key| *key != LINE_KEY).map(str::to_owned);
    Ok(Box::new(lines.map(move |line| {
        let line = line?;
        let number = line.number;
        let json = (is_json || is_export).then(|| parse(&line)).transpose()?;
        let row = match (json, &key) {
            (Some(json), _) if is_export => Row::exported(&json, number),
            (Some(json), Some(key)) => {
                json_key(&json, key).and_then(|key| Row::new(key, line.bytes, number))
            }
            _ => Row::new(number.to_string().into(), line.bytes, number),
        };
        row.map_err(|why| format!("line {number}: {why}"))
    })))
}

fn csv_rows(mut file: CsvFile, key: Option<&str>) -> Result<Rows, String> {
    let columns = file.columns.clone();
    let find = |name: &str| {
        let found = columns.iter().position(|column| column == name);
        found.ok_or_else(|| format!("no column {name:?} for --key; the heading has {columns:?}"))
    };
    let places = match key {
        None => Some(vec![0]),
        Some(LINE_KEY) => None,
        Some(key) => Some(key_parts(key, find)?),
    };
    let records = std::iter::from_fn(move || file.record().transpose());
    Ok(Box::new(records.map(move |record| {
        let (line, fields) = record?;
        let key = match &places {
            Some(places) => joined(places.iter().map(|at| fields[*at].clone()).collect()),
            None => line.to_string().into(),
        };
        let value: Value = columns.iter().zip(fields).collect();
        Row::new(key, value.to_string().into(), line).map_err(|why| format!("line {line}: {why}"))
    })))
}

fn parse(line: &TextLine) -> Result<Value, String> {
    serde_json::from_str(line.text()?).map_err(|error| {
        let why = error.to_string().replace("line 1 column", "column");
        let advice = "put one value on each line, or use --format lines";
        format!("line {}: not JSON ({why}); {advice}", line.number)
    })
}

fn json_key(json: &Value, key: &str) -> Result<Vec<u8>, String> {
    let find = |name: &str| match &json[name] {
        Value::String(text) => Ok(text.clone()),
        Value::Null => Err(format!("no field {name:?}; choose another with --key")),
        large if large.is_f64() && large.as_f64().map(f64::abs) >= Some(ROUNDED) => Err(format!(
            "the number in {name:?} is too large for an exact key; put it in quotes"
        )),
        other => Ok(other.to_string()),
    };
    key_parts(key, find).map(joined)
}

/// Finds what `--key` names: one column, whose name may have commas, or else several.
fn key_parts<T>(key: &str, find: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    let whole = find(key).map(|one| vec![one]);
    whole.or_else(|_| key.split(',').map(find).collect())
}

/// Joins several parts as a CSV row does, so that different parts give different keys.
fn joined(mut parts: Vec<String>) -> Vec<u8> {
    if parts.len() > 1 {
        for part in parts.iter_mut().filter(|part| part.contains([',', '"'])) {
            *part = format!("\"{}\"", part.replace('"', "\"\""));
        }
    }
    parts.join(",").into()
}
