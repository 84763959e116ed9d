//! The rows of a file, one after another, with the line each began on.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use clap::ValueEnum;
use ramkeep_wire::limits::{MAX_KEY, MAX_VALUE};
use serde_json::{Map, Value};

use crate::failure::Failure;

/// The format of an input file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Comma-separated values with a heading
    Csv,
    /// One JSON object a line
    Jsonl,
    /// Plain lines
    Lines,
}

impl Format {
    pub(super) fn of(path: &Path) -> Self {
        match path.extension().and_then(|ending| ending.to_str()) {
            Some("csv") => Self::Csv,
            Some("jsonl" | "ndjson") => Self::Jsonl,
            _ => Self::Lines,
        }
    }
}

/// One row: what becomes an object.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) line: u64,
}

impl Row {
    /// Fails, naming the line, if the row cannot be stored.
    fn new(key: Vec<u8>, value: Vec<u8>, line: u64) -> Result<Self, Failure> {
        if key.is_empty() || key.len() > MAX_KEY || value.len() > MAX_VALUE {
            return Err(Failure::new(format_args!(
                "line {line}: a key has 1 to {MAX_KEY} bytes and a value at most {MAX_VALUE}"
            )));
        }
        Ok(Self { key, value, line })
    }
}

/// The rows of an input, in order.
pub(super) type Rows = Box<dyn Iterator<Item = Result<Row, Failure>>>;

/// Reads rows from `input`. `key` names the column or field that is the key.
pub(super) fn read(
    input: impl Read + 'static,
    format: Format,
    key: Option<&str>,
) -> Result<Rows, Failure> {
    match format {
        Format::Csv => csv_rows(input, key),
        Format::Lines if key.is_some() => Err(Failure::usage(
            "plain lines have no columns: leave out --key",
        )),
        Format::Lines | Format::Jsonl => {
            let (mut reader, mut line) = (BufReader::new(input), 0);
            let field = key.map(str::to_owned);
            let next = move || next_line(&mut reader, &mut line, field.as_deref()).transpose();
            Ok(Box::new(std::iter::from_fn(next)))
        }
    }
}

fn csv_rows(input: impl Read + 'static, key: Option<&str>) -> Result<Rows, Failure> {
    let unreadable = |error| Failure::new(format_args!("not a readable CSV file: {error}"));
    let mut reader = csv::Reader::from_reader(input);
    let header = reader.headers().map_err(unreadable)?.clone();
    let index = match key {
        None => 0,
        Some(name) => header
            .iter()
            .position(|column| column == name)
            .ok_or_else(|| {
                let columns = header.iter().collect::<Vec<_>>().join(", ");
                Failure::new(format_args!("no column `{name}`; the file has {columns}"))
            })?,
    };
    Ok(Box::new(reader.into_records().map(move |record| {
        let record = record.map_err(unreadable)?;
        let line = record.position().map_or(0, csv::Position::line);
        let columns: Value = header.iter().zip(&record).collect();
        let key = record.get(index).unwrap_or_default();
        Row::new(key.into(), columns.to_string().into_bytes(), line)
    })))
}

fn next_line(
    reader: &mut impl BufRead,
    line: &mut u64,
    field: Option<&str>,
) -> Result<Option<Row>, Failure> {
    let mut value = Vec::new();
    loop {
        value.clear();
        // One byte over the limit is enough to see that a line is too long.
        let limit = (MAX_VALUE + 2) as u64;
        let read = reader.by_ref().take(limit).read_until(b'\n', &mut value);
        let read = read.map_err(|error| Failure::new(format_args!("cannot read: {error}")))?;
        if read == 0 {
            return Ok(None);
        }
        *line += 1;
        if value.ends_with(b"\n") {
            value.pop();
        }
        if value.ends_with(b"\r") {
            value.pop();
        }
        if !value.is_empty() {
            break;
        }
    }
    let key = match field {
        None => line.to_string().into_bytes(),
        Some(field) => json_key(&value, field, *line)?,
    };
    Row::new(key, value, *line).map(Some)
}

fn json_key(value: &[u8], field: &str, line: u64) -> Result<Vec<u8>, Failure> {
    let object: Map<String, Value> = serde_json::from_slice(value)
        .map_err(|error| Failure::new(format_args!("line {line} is not a JSON object: {error}")))?;
    match object.get(field) {
        Some(Value::String(text)) => Ok(text.clone().into_bytes()),
        Some(Value::Null) | None => Err(Failure::new(format_args!(
            "line {line} has no field `{field}`"
        ))),
        Some(other) => Ok(other.to_string().into_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(text: &'static str, format: Format, key: Option<&str>) -> Result<Vec<Row>, Failure> {
        read(text.as_bytes(), format, key)?.collect()
    }

    #[test]
    fn a_csv_row_becomes_a_json_object_under_its_key_column() {
        let all = rows("a,b\n1,\"x, y\"\n2,z\n", Format::Csv, Some("b")).expect("a good file");
        assert_eq!(all.len(), 2);
        assert_eq!(all[0].key, b"x, y");
        assert_eq!(all[0].value, br#"{"a":"1","b":"x, y"}"#);
        assert_eq!(all[1].line, 3);
    }

    #[test]
    fn an_unknown_column_and_a_missing_field_are_told() {
        assert!(rows("a,b\n1,2\n", Format::Csv, Some("c")).is_err());
        assert!(rows("{\"a\":1}\n", Format::Jsonl, Some("b")).is_err());
        assert!(rows("not json\n", Format::Jsonl, Some("b")).is_err());
    }

    #[test]
    fn lines_are_keyed_by_number_and_json_lines_by_field() {
        let all = rows("one\r\n\ntwo", Format::Lines, None).expect("good lines");
        let seen: Vec<(&[u8], &[u8])> = all
            .iter()
            .map(|row| (row.key.as_slice(), row.value.as_slice()))
            .collect();
        assert_eq!(seen, [(&b"1"[..], &b"one"[..]), (b"3", b"two")]);
        let all = rows("{\"id\":7,\"x\":1}\n", Format::Jsonl, Some("id")).expect("good JSON");
        assert_eq!(all[0].key, b"7");
    }

    #[test]
    fn a_line_over_the_limit_is_told_and_not_stored() {
        let text: &'static str = "x".repeat(MAX_VALUE + 10).leak();
        assert!(rows(text, Format::Lines, None).is_err());
    }
}
