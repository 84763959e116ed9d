//! Splits lines into the fields of a record (RFC 4180, with any delimiter).
//!
//! # Invariants
//! 1. A quoted field ends with a quote before a delimiter or a line's end. A lenient parser, such
//!    as the `csv` crate, turns the rows after a stray quote into one field, without an error.
//! 2. Splitting takes no line from the input, so the same lines can be tried in another dialect.

use ramkeep_wire::limits::MAX_VALUE;

use super::text::TextLines;

/// What a quote at the start of a field means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quotes {
    /// Quotes enclose fields, as spreadsheets write them
    Csv,
    /// Quotes are text like any other
    Text,
}

/// What happens to the spaces around a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spaces {
    /// They are part of the field
    Keep,
    /// They are dropped, unless they are inside quotes
    Trim,
}

/// How a file writes its fields.
#[derive(Clone, Copy)]
pub(super) struct Dialect {
    pub(super) delimiter: char,
    pub(super) quotes: Quotes,
    pub(super) spaces: Spaces,
}

#[derive(Default)]
pub(super) struct Field {
    pub(super) text: String,
    pub(super) is_quoted: bool,
}

impl Field {
    pub(super) fn is_blank(&self) -> bool {
        self.text.trim().is_empty()
    }

    /// Whether a space begins the field, outside of any quotes.
    pub(super) fn is_padded(&self) -> bool {
        !self.is_quoted && self.text.starts_with(' ') && !self.is_blank()
    }
}

/// The fields of one row.
pub(super) struct SplitRecord {
    pub(super) fields: Vec<Field>,
    /// The line on which the record begins.
    pub(super) line: u64,
    /// Number of lines that the record spans.
    pub(super) lines: usize,
    /// The bytes of those lines.
    pub(super) bytes: usize,
    /// Whether a line break ends it. Only the last record of a file can lack one.
    pub(super) is_terminated: bool,
}

impl SplitRecord {
    /// The number of fields, without the blank cells that spreadsheets add on the right.
    pub(super) fn width(&self) -> usize {
        let last = self.fields.iter().rposition(|field| !field.is_blank());
        last.map_or(0, |last| last + 1)
    }

    /// Whether the record has text, but fewer fields than `columns`.
    pub(super) fn is_short(&self, columns: usize) -> bool {
        self.fields.len() < columns && self.width() > 0
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldState {
    Plain,
    Quoted,
    /// The last quote has closed the field, unless another quote follows.
    AfterQuote,
    /// Spaces have followed the closing quote.
    Closed,
}

impl Dialect {
    /// Splits the record that follows `before` lines. A quoted field may take further lines.
    pub(super) fn split(
        self,
        lines: &mut TextLines,
        before: usize,
    ) -> Result<Option<SplitRecord>, String> {
        use FieldState::{AfterQuote, Closed, Plain, Quoted};
        let Some(first) = lines.peek(before)?.map(|line| line.number) else {
            return Ok(None);
        };
        let trims = self.spaces == Spaces::Trim;
        let quotes = self.quotes == Quotes::Csv;
        let mut fields = Vec::new();
        let mut field = Field::default();
        let mut state = Plain;
        let mut opened = first;
        let mut taken = 0;
        let mut bytes = 0;
        let is_terminated = loop {
            let line = lines.peek(before + taken)?;
            let line = line.ok_or_else(|| bad_quote(opened, "never closes"))?;
            let mut rest = line.text()?;
            while let Some(ch) = rest.chars().next() {
                let mut len = ch.len_utf8();
                match (state, ch) {
                    (Plain, '"') if quotes && field.text.is_empty() => {
                        state = Quoted;
                        opened = line.number;
                        field.is_quoted = true;
                    }
                    (Quoted, '"') => state = AfterQuote,
                    (Plain | AfterQuote | Closed, _) if ch == self.delimiter => {
                        fields.push(self.finished(std::mem::take(&mut field)));
                        state = Plain;
                    }
                    (Plain, ' ') if trims && field.text.is_empty() => {}
                    (Plain | Quoted, _) => {
                        let end = if state == Quoted { '"' } else { self.delimiter };
                        len = rest.find(end).unwrap_or(rest.len());
                        field.text.push_str(&rest[..len]);
                    }
                    (AfterQuote, '"') => {
                        field.text.push(ch);
                        state = Quoted;
                    }
                    (AfterQuote | Closed, ' ') => state = Closed,
                    (AfterQuote | Closed, _) => {
                        let how = format!("closes inside a field, on line {}", line.number);
                        return Err(bad_quote(opened, &how));
                    }
                }
                rest = &rest[len..];
            }
            taken += 1;
            bytes += line.bytes.len() + line.end.len();
            if state != Quoted {
                break !line.end.is_empty();
            }
            field.text.push_str(line.end);
            // Without this limit, one stray quote would pull the rest of the file into memory.
            if bytes > MAX_VALUE {
                let how = format!("is still open after the {MAX_VALUE} bytes that a row may have");
                return Err(bad_quote(opened, &how));
            }
        };
        fields.push(self.finished(field));
        Ok(Some(SplitRecord { fields, line: first, lines: taken, bytes, is_terminated }))
    }

    fn finished(self, mut field: Field) -> Field {
        if self.spaces == Spaces::Trim && !field.is_quoted {
            field.text.truncate(field.text.trim_end_matches(' ').len());
        }
        field
    }
}

fn bad_quote(line: u64, how: &str) -> String {
    format!(
        "line {line}: a quote opens here and {how}; close it at the field's end and write \"\" for \
         a quote inside the field, or give --quotes text"
    )
}
