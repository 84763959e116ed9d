//! The rows of a file in each format.

use std::io::Read;
use std::path::Path;

use encoding_rs::Encoding;
use ramkeep_wire::limits::MAX_VALUE;
use serde_json::Value;

use super::ambiguities::Ambiguities;
use super::csv::{CsvFile, GivenDialect};
use super::input::decoded;
use super::json::{self, JsonRow, JsonRows};
use super::keys::{self, LINE_KEY};
use super::row::{Row, is_exported};
use super::text::TextLines;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Separated values with a heading
    Csv,
    /// Values separated by tabs, with a heading
    Tsv,
    /// A JSON array, or JSON values in any layout
    Json,
    /// One JSON value a line, or an export
    Jsonl,
    /// Plain lines
    Lines,
}

impl Format {
    /// The format that the extension of `path` shows.
    pub fn of(path: &Path) -> Option<Self> {
        match path.extension()?.to_ascii_lowercase().to_str()? {
            "csv" => Some(Self::Csv),
            "tsv" => Some(Self::Tsv),
            "json" => Some(Self::Json),
            "jsonl" | "ndjson" => Some(Self::Jsonl),
            "gz" => Self::of(path.file_stem()?.as_ref()),
            _ => None,
        }
    }
}

/// The rows of an input, in order. An error names its line, and no row may be taken after it.
pub(super) type Rows = Box<dyn Iterator<Item = Result<Row, String>> + Send>;

/// What a load has taken the rows of a file to be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RowLayout {
    /// JSON values, or the objects of an export.
    #[default]
    Json,
    PlainLines,
    Columns {
        names: Vec<String>,
        /// The line that gave the names, and so is not stored.
        heading_line: Option<u64>,
    },
}

/// How to parse a file. What is `None` is detected.
#[derive(Debug, Default)]
pub struct ReadOptions {
    pub format: Option<Format>,
    /// The columns or fields that make the key, with commas between them, or `:line`.
    pub key: Option<String>,
    /// The names of the columns of a file without a heading. If there are none, it has a heading.
    pub columns: Vec<String>,
    pub encoding: Option<&'static Encoding>,
    pub skip_lines: u64,
    pub dialect: GivenDialect,
}

impl ReadOptions {
    /// Reads rows. Without a format, the lines are an export or plain lines.
    pub(super) fn rows(
        &self,
        file: impl Read + Send + 'static,
        ambiguities: &Ambiguities,
    ) -> Result<(Rows, RowLayout), String> {
        let skipped = self.skip_lines;
        let input = TextLines::after(decoded(file, self.encoding)?, skipped)?;
        let lines = |input| TextLines::new(input, skipped);
        match self.format {
            Some(Format::Csv | Format::Tsv) => {
                let is_tsv = self.format == Some(Format::Tsv);
                self.csv_rows(CsvFile::open(
                    lines(input),
                    self.columns.clone(),
                    self.dialect,
                    is_tsv,
                    ambiguities.clone(),
                )?)
            }
            Some(Format::Json) => {
                let tolerant = self.key_names().is_none().then(|| ambiguities.clone());
                self.json_rows(json::of_any_layout(input, skipped, tolerant)?, ambiguities)
            }
            Some(Format::Jsonl) => self.json_rows(json::of_lines(lines(input), None), ambiguities),
            Some(Format::Lines) => Ok(plain_rows(lines(input))),
            None => self.unnamed_rows(lines(input), ambiguities),
        }
    }

    /// The lines of a file, without those that are to be skipped.
    pub(super) fn lines(&self, file: impl Read + Send + 'static) -> Result<TextLines, String> {
        let input = TextLines::after(decoded(file, self.encoding)?, self.skip_lines)?;
        Ok(TextLines::new(input, self.skip_lines))
    }

    /// The columns or fields that `--key` names.
    pub(super) fn key_names(&self) -> Option<&str> {
        self.key.as_deref().filter(|key| *key != LINE_KEY)
    }

    fn csv_rows(&self, mut file: CsvFile) -> Result<(Rows, RowLayout), String> {
        let columns = file.columns.clone();
        let names: Vec<&str> = columns.iter().map(String::as_str).collect();
        let indexes = match self.key.as_deref() {
            None => Some(vec![0]),
            Some(LINE_KEY) => None,
            Some(key) => {
                let indexes = keys::indexes(key, &names, "column");
                Some(indexes.map_err(|why| format!("{why}; {}", super::heading::SKIP_HINT))?)
            }
        };
        let layout = RowLayout::Columns { names: columns.clone(), heading_line: file.heading_line };
        let records = std::iter::from_fn(move || file.record().transpose());
        let rows = records.map(move |record| {
            let (line, fields) = record?;
            let key = indexes.as_ref().map(|indexes| {
                keys::joined(indexes.iter().map(|at| fields[*at].clone()).collect())
            });
            let value = Value::from_iter(columns.iter().zip(fields)).to_string().into();
            let row = match key {
                Some(key) => Row::new(key, value, line),
                None => Row::at_position(line, value, line),
            };
            row.map_err(|why| format!("line {line}: {why}"))
        });
        Ok((Box::new(rows), layout))
    }

    fn json_rows(
        &self,
        values: JsonRows,
        ambiguities: &Ambiguities,
    ) -> Result<(Rows, RowLayout), String> {
        let mut values = values.peekable();
        let first = values.next().transpose()?;
        let is_export =
            first.as_ref().is_some_and(|row| self.is_export(&row.json, row.line, ambiguities));
        if let Some(first) = &first
            && !is_export
            && values.peek().is_none()
        {
            self.check_lone_value(first, ambiguities)?;
        } else if let Some(first) = first.as_ref().filter(|first| first.position.is_none())
            && first.json[0].is_object()
        {
            let what = format!(
                "each array is stored as one row; to load the objects in them, {}",
                json::jq_advice(".[]")
            );
            ambiguities.record("format", first.line, &what);
        }
        let key = self.key_names().map(str::to_owned);
        let values = first.map(Ok).into_iter().chain(values);
        let rows = values.map(move |value| {
            let JsonRow { json, bytes, line, position, .. } = value?;
            let row = match &key {
                _ if is_export => Row::exported(&json, line),
                Some(key) => keys::of_json(&json, key).and_then(|key| Row::new(key, bytes, line)),
                None => Row::at_position(position.unwrap_or(line), bytes, line),
            };
            row.map_err(|why| match position {
                Some(position) => format!("line {line}, value {position}: {why}"),
                None => format!("line {line}: {why}"),
            })
        });
        Ok((Box::new(rows), RowLayout::Json))
    }

    /// Records an ambiguity if a file's only value may hold the intended rows. Fails with the same
    /// advice if the value is too large for a row.
    fn check_lone_value(&self, row: &JsonRow, ambiguities: &Ambiguities) -> Result<(), String> {
        let is_meant_as_row =
            row.is_element || self.key.is_some() || self.format == Some(Format::Jsonl);
        let advice = match main_list(&row.json) {
            Some(path) if row.is_element => json::jq_advice(&format!(".[]{path}[]")),
            Some(_) if row.json.is_array() => "give --format json".to_owned(),
            Some(path) => json::jq_advice(&format!("{path}[]")),
            None if is_meant_as_row || !row.json.is_object() => return Ok(()),
            None => json::jq_advice("to_entries[]"),
        };
        let advice = format!("to load its parts as rows, {advice}");
        if row.bytes.len() > MAX_VALUE {
            let line = row.line;
            return Err(format!(
                "line {line}: the whole file is one row, which may have at most {MAX_VALUE} bytes; \
                 {advice}"
            ));
        }
        let what = format!("the whole file is stored as one row; {advice}");
        ambiguities.record("format", row.line, &what);
        Ok(())
    }

    /// Whether a file that begins with `first` is an export. A near miss is recorded as an
    /// ambiguity.
    fn is_export(&self, first: &Value, line: u64, ambiguities: &Ambiguities) -> bool {
        if self.key.is_some() {
            return false;
        }
        let has = |name: &str| first.get(name).is_some();
        if !is_exported(first) && (has("key") || has("key_base64")) && has("version") {
            let what = "the rows resemble an export, but are stored as they are; an export has a \
                        key, a value, a whole `version` and no unknown field; if this is none, \
                        give --key :line";
            ambiguities.record("export", line, what);
        }
        is_exported(first)
    }

    /// The rows of a file whose name shows no format.
    fn unnamed_rows(
        &self,
        mut lines: TextLines,
        ambiguities: &Ambiguities,
    ) -> Result<(Rows, RowLayout), String> {
        while lines.peek(0)?.is_some_and(|line| line.bytes.is_empty()) {
            lines.consume(1);
        }
        if let Some(first) = lines.peek(0)? {
            let line = first.number;
            let json: Value = serde_json::from_slice(&first.bytes).unwrap_or_default();
            if self.is_export(&json, line, ambiguities) {
                return self.json_rows(json::of_lines(lines, None), ambiguities);
            }
            let mut tokens = first.bytes.iter().filter(|byte| !byte.is_ascii_whitespace());
            let begins_like_json = matches!(
                (tokens.next(), tokens.next()),
                (Some(b'['), None | Some(b'{')) | (Some(b'{'), None | Some(b'"'))
            );
            // If each line is an object, `--format json` gives the same rows.
            let has_more = lines.peek(1).ok().flatten().is_some_and(|next| !next.bytes.is_empty());
            if begins_like_json && self.key.is_none() && !(json.is_object() && has_more) {
                let what = "the file begins like JSON, but is stored as plain lines; give --format \
                            json for its values, else --format lines";
                ambiguities.record("format", line, what);
            }
        }
        Ok(plain_rows(lines))
    }
}

fn plain_rows(lines: TextLines) -> (Rows, RowLayout) {
    let lines = lines.filter(|line| !line.as_ref().is_ok_and(|line| line.bytes.is_empty()));
    let rows = lines.map(|line| {
        let line = line?;
        let row = Row::at_position(line.number, line.bytes, line.number);
        row.map_err(|why| format!("line {}: {why}", line.number))
    });
    (Box::new(rows), RowLayout::PlainLines)
}

/// The path for `jq` to the array of objects that is the main part of a value, if there is one.
///
/// The search follows only the largest array or object at each level. A short list in some corner of
/// the file would make the advice leave out most of the data.
fn main_list(json: &Value) -> Option<String> {
    if json.is_array() {
        return json[0].is_object().then(String::new);
    }
    let nested =
        json.as_object()?.iter().filter(|(_, field)| field.is_array() || field.is_object());
    let (name, largest) = nested.max_by_key(|(_, field)| field.to_string().len())?;
    Some(json::jq_field(name) + &main_list(largest)?)
}
