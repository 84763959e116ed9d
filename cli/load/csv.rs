//! The records of a CSV file (RFC 4180, with any delimiter).
//!
//! # Invariants
//! 1. A quoted field ends with a quote before a delimiter or a line's end. A lenient parser would
//!    turn the rows after a stray quote into one field, without an error.
//! 2. Columns have distinct names, and each record has one field for each column.

use std::collections::BTreeSet;

use ramkeep_wire::limits::MAX_VALUE;

use super::text::{TextLine, TextLines};

/// The delimiters that are recognized in a heading.
const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];

/// A CSV file whose heading has been read.
pub(super) struct CsvFile {
    lines: TextLines,
    delimiter: char,
    /// The names in the heading; none if the file is empty.
    pub(super) columns: Vec<String>,
}

impl CsvFile {
    /// Reads the heading, which also shows the delimiter if none is given.
    pub(super) fn open(lines: TextLines, mut delimiter: Option<char>) -> Result<Self, String> {
        let mut file = Self {
            lines,
            delimiter: ',',
            columns: Vec::new(),
        };
        while file.columns.is_empty()
            && let Some(line) = file.lines.next().transpose()?
        {
            let number = line.number;
            // Excel's way to name the delimiter.
            if let Some(Ok(named)) = line.text()?.strip_prefix("sep=").map(str::parse) {
                delimiter.get_or_insert(named);
                continue;
            }
            file.delimiter = delimiter.map_or_else(|| delimiter_of(&line), Ok)?;
            file.columns = file.fields(line)?;
            drop_blank_end(&mut file.columns, 0);
            let mut seen = BTreeSet::new();
            if let Some(name) = file.columns.iter().find(|name| !seen.insert(*name)) {
                return Err(format!(
                    "line {number}: two columns are named {name:?}; give each its own name"
                ));
            }
        }
        Ok(file)
    }

    /// The next record that is not blank, with the line on which it begins.
    pub(super) fn record(&mut self) -> Result<Option<(u64, Vec<String>)>, String> {
        while let Some(line) = self.lines.next().transpose()? {
            let (number, columns) = (line.number, self.columns.len());
            let mut fields = self.fields(line)?;
            if fields.iter().all(|field| field.trim().is_empty()) {
                continue;
            }
            drop_blank_end(&mut fields, columns);
            if fields.len() != columns {
                return Err(format!(
                    "line {number}: the heading has {columns} fields, but this row has {}; quote \
                     fields that contain {:?}, and remove titles and notes around the rows",
                    fields.len(),
                    self.delimiter
                ));
            }
            return Ok(Some((number, fields)));
        }
        Ok(None)
    }

    /// Splits the record that begins with `line`. A quoted field may take further lines.
    fn fields(&mut self, mut line: TextLine) -> Result<Vec<String>, String> {
        use FieldState::{AfterQuote, Plain, Quoted};
        let (mut fields, mut field) = (Vec::new(), String::new());
        let (mut state, mut opened, mut bytes) = (Plain, line.number, 0);
        loop {
            for one in line.text()?.chars() {
                match (state, one) {
                    (Plain, '"') if field.is_empty() => (state, opened) = (Quoted, line.number),
                    (Quoted, '"') => state = AfterQuote,
                    (Plain | AfterQuote, _) if one == self.delimiter => {
                        fields.push(std::mem::take(&mut field));
                        state = Plain;
                    }
                    (Plain | Quoted, _) => field.push(one),
                    (AfterQuote, '"') => {
                        field.push(one);
                        state = Quoted;
                    }
                    (AfterQuote, _) => {
                        let how = format!("closes inside a field, on line {}", line.number);
                        return Err(bad_quote(opened, &how));
                    }
                }
            }
            if state != Quoted {
                fields.push(field);
                return Ok(fields);
            }
            field.push_str(line.end);
            bytes += line.bytes.len() + line.end.len();
            if bytes > MAX_VALUE {
                let how = format!("is still open after the {MAX_VALUE} bytes that a row may have");
                return Err(bad_quote(opened, &how));
            }
            let next = self.lines.next().transpose()?;
            line = next.ok_or_else(|| bad_quote(opened, "never closes"))?;
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldState {
    Plain,
    Quoted,
    /// The last quote has closed the field, unless another quote follows.
    AfterQuote,
}

fn bad_quote(line: u64, how: &str) -> String {
    format!(
        "line {line}: a quote opens here and {how}; close it at the field's end, and write \"\" \
         for a quote inside the field"
    )
}

/// Drops the blank cells that spreadsheets add on the right, down to `least` fields.
fn drop_blank_end(fields: &mut Vec<String>, least: usize) {
    let last = fields.iter().rposition(|field| !field.trim().is_empty());
    fields.truncate(least.max(last.map_or(0, |last| last + 1)));
}

fn delimiter_of(heading: &TextLine) -> Result<char, String> {
    let unquoted: String = heading.text()?.split('"').step_by(2).collect();
    let mut found = DELIMITERS.into_iter().filter(|one| unquoted.contains(*one));
    match (found.next(), found.next()) {
        (Some(one), Some(other)) => Err(format!(
            "line {}: both {one:?} and {other:?} could separate the columns; choose with --delimiter",
            heading.number
        )),
        (one, _) => Ok(one.unwrap_or(',')),
    }
}
