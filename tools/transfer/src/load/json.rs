//! The values in a JSON file: one on each line, the elements of an array, or one after the other.
//!
//! # Invariants
//! 1. Only one value is in memory at a time. This file finds where a value ends, because
//!    `serde_json` has no iterator over an array. `serde_json` then checks the value.
//! 2. A line is stored as it is. Any other value loses only the white space between its tokens, so
//!    its layout does not matter, and its numbers keep all their digits.

use std::io::{BufRead, Cursor, Read};

use serde_json::Value;

use super::ambiguities::Ambiguities;
use super::input::{InputBytes, not_utf8, read_prefix};
use super::text::{MAX_LINE, TextLine, TextLines};

/// One JSON value of a file.
pub(super) struct JsonRow {
    pub(super) json: Value,
    /// The bytes to store.
    pub(super) bytes: Vec<u8>,
    /// The line on which the value begins.
    pub(super) line: u64,
    /// The position in the file, counted from 1. `None` if each line is one value.
    pub(super) position: Option<u64>,
    /// Whether the file is an array, and this one of its elements.
    pub(super) is_element: bool,
}

/// The values of a file, in order. An error names its line.
pub(super) type JsonRows = Box<dyn Iterator<Item = Result<JsonRow, String>> + Send>;

/// Parses one value from each line that is not blank. With `tolerant`, a line that is not JSON is
/// recorded as an ambiguity and kept unchanged. Python writes `NaN`, for instance.
pub(super) fn of_lines(lines: TextLines, tolerant: Option<Ambiguities>) -> JsonRows {
    let is_blank = |line: &TextLine| line.bytes.trim_ascii().is_empty();
    let lines = lines.filter(move |line| !line.as_ref().is_ok_and(is_blank));
    Box::new(lines.map(move |line| {
        let line = line?;
        let json = serde_json::from_str(line.text()?).or_else(|error| {
            let why = error.to_string().replace("line 1 column", "column");
            if let Some(ambiguities) = &tolerant {
                let what =
                    format!("not JSON ({why}), and stored as it is; --format jsonl refuses it");
                ambiguities.record("format", line.number, &what);
                return Ok(Value::Null);
            }
            let advice = "put one value on each line, give --format json for an array, leave out \
                          a title with --skip-lines, or use --format lines";
            Err(format!("line {}: not JSON ({why}); {advice}", line.number))
        })?;
        Ok(JsonRow {
            json,
            bytes: line.bytes,
            line: line.number,
            position: None,
            is_element: false,
        })
    }))
}

/// The values of a file in any layout. `input` begins after `skipped` lines. `tolerant` is for
/// [`of_lines`].
pub(super) fn of_any_layout(
    mut input: InputBytes,
    skipped: u64,
    tolerant: Option<Ambiguities>,
) -> Result<JsonRows, String> {
    let start = read_prefix(&mut input, MAX_LINE as u64)?;
    let text = start.trim_ascii();
    let first = text.split(|byte| matches!(byte, b'\n' | b'\r')).next();
    let first = first.unwrap_or_default();
    // An array that is alone in its file holds the rows. Followed by more lines, it is a row.
    let is_one_array = text.starts_with(b"[") && first.len() == text.len();
    let is_whole = match serde_json::from_slice::<Value>(first) {
        Ok(_) => true,
        Err(error) => {
            // An object with `NaN` in it is no JSON, but still shows that each line is a value.
            let is_object = matches!(first.trim_ascii(), [b'{', .., b'}']);
            is_object && error.to_string().starts_with("expected value")
        }
    };
    let is_lines = !is_one_array && is_whole;
    let input = Box::new(Cursor::new(start).chain(input));
    if is_lines {
        return Ok(of_lines(TextLines::new(input, skipped), tolerant));
    }
    let mut values =
        JsonValues { input, line: skipped + 1, after_return: false, in_array: false, count: 0 };
    if values.token()? == Some(b'[') {
        values.take(b'[');
        values.in_array = true;
    }
    Ok(Box::new(std::iter::from_fn(move || values.row().transpose())))
}

/// Reads the elements of an array, or values that follow each other.
struct JsonValues {
    input: InputBytes,
    /// The line of the next byte.
    line: u64,
    /// Whether the last byte was a CR, so that an LF ends no further line.
    after_return: bool,
    in_array: bool,
    /// Number of values read.
    count: u64,
}

impl JsonValues {
    fn row(&mut self) -> Result<Option<JsonRow>, String> {
        match (self.in_array, self.token()?) {
            (false, None) => return Ok(None),
            (true, None) => return Err(self.syntax_error("the file ends before its array does")),
            (true, Some(b']')) => {
                self.take(b']');
                self.in_array = false;
                return match self.token()? {
                    Some(_) => Err(self.syntax_error("text follows the end of the array")),
                    None => Ok(None),
                };
            }
            (true, Some(b',')) if self.count > 0 => {
                self.take(b',');
                if self.token()? == Some(b']') {
                    return Err(self.syntax_error("a comma follows the last element"));
                }
            }
            (true, Some(_)) if self.count > 0 => {
                return Err(self.syntax_error("expected `,` or `]`"));
            }
            (_, Some(_)) => {}
        }
        let line = self.line;
        let (written, bytes) = self.value()?;
        self.count += 1;
        let json = parse(&written, line)?;
        Ok(Some(JsonRow {
            json,
            bytes,
            line,
            position: Some(self.count),
            is_element: self.in_array,
        }))
    }

    /// Reads one value. Returns it verbatim, and without white space between its tokens.
    fn value(&mut self) -> Result<(Vec<u8>, Vec<u8>), String> {
        let mut written = Vec::new();
        let mut compact = Vec::new();
        let mut depth = 0_usize;
        let mut in_string = false;
        let mut escaped = false;
        while written.len() <= MAX_LINE
            && let Some(byte) = self.peek()?
        {
            if in_string && !escaped && !ends_plain_text(byte) {
                let start = written.len();
                self.take_plain_text(&mut written)?;
                compact.extend_from_slice(&written[start..]);
                continue;
            }
            let is_space = !in_string && is_space(byte);
            let is_outside = !in_string && depth == 0;
            // A number or a string has no closing bracket, so it ends at what follows it.
            if is_outside && !written.is_empty() && (is_space || matches!(byte, b',' | b']')) {
                break;
            }
            self.take(byte);
            written.push(byte);
            compact.extend((!is_space).then_some(byte));
            match byte {
                _ if escaped => escaped = false,
                b'\\' if in_string => escaped = true,
                b'"' => in_string = !in_string,
                _ if in_string => {}
                b'[' | b'{' => depth += 1,
                b']' | b'}' if depth <= 1 => break,
                b']' | b'}' => depth -= 1,
                _ => {}
            }
        }
        Ok((written, compact))
    }

    /// Moves the buffered bytes of a string to `out`, up to the first that needs attention. Most of a
    /// large value is such text, and taking it byte by byte would be ten times slower.
    fn take_plain_text(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        let bytes =
            self.input.fill_buf().map_err(|error| format!("line {}: {error}", self.line))?;
        let len = bytes.iter().position(|byte| ends_plain_text(*byte)).unwrap_or(bytes.len());
        out.extend_from_slice(&bytes[..len]);
        self.input.consume(len);
        self.after_return = false;
        Ok(())
    }

    /// Skips white space, and peeks at the next byte.
    fn token(&mut self) -> Result<Option<u8>, String> {
        loop {
            match self.peek()? {
                Some(byte) if is_space(byte) => self.take(byte),
                other => return Ok(other),
            }
        }
    }

    fn peek(&mut self) -> Result<Option<u8>, String> {
        match self.input.fill_buf() {
            Ok(bytes) => Ok(bytes.first().copied()),
            Err(error) => Err(format!("line {}: {error}", self.line)),
        }
    }

    /// Consumes the byte that [`Self::peek`] returned.
    fn take(&mut self, byte: u8) {
        self.input.consume(1);
        self.line += u64::from(byte == b'\r' || byte == b'\n' && !self.after_return);
        self.after_return = byte == b'\r';
    }

    fn syntax_error(&self, why: &str) -> String {
        not_json(self.line, why)
    }
}

/// The advice for rows that are nested in a file. `filter` must have no single quote.
pub(super) fn jq_advice(filter: &str) -> String {
    format!(
        "run `jq -c '{filter}' FILE | ramkeep load - --format jsonl --table NAME`, with jq 1.7 or later, \
 because earlier ones round long numbers"
    )
}

/// The filter of `jq` that selects a field. It has no single quote, which would end the shell's quoting.
pub(super) fn jq_field(name: &str) -> String {
    let is_plain = name.starts_with(|ch: char| ch.is_ascii_alphabetic())
        && name.chars().all(|ch| ch.is_ascii_alphanumeric() || ch == '_');
    if is_plain {
        return format!(".{name}");
    }
    format!(".{}", Value::from(name)).replace('\'', r"\u0027")
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r')
}

/// Whether a byte in a string ends it, begins an escape, or counts as a line break.
fn ends_plain_text(byte: u8) -> bool {
    matches!(byte, b'"' | b'\\' | b'\n' | b'\r')
}

/// Parses a value that begins on `line`.
fn parse(written: &[u8], line: u64) -> Result<Value, String> {
    let too_long = || {
        format!(
            "line {line}: a value has more than {MAX_LINE} bytes; if its field `rows` holds the rows, {}",
            jq_advice(".rows[]")
        )
    };
    let is_cut = written.len() > MAX_LINE;
    let text = std::str::from_utf8(written).map_err(|error| match error.error_len() {
        None if is_cut => too_long(),
        _ => format!("line {line}: in this value, {}", not_utf8(error.valid_up_to() + 1)),
    })?;
    match serde_json::from_str(text) {
        // A value that was truncated at the limit ends early through no fault of its syntax.
        Err(error) if !(is_cut && error.is_eof()) => {
            let why = error.to_string();
            let why = why.rsplit_once(" at line ").map_or(&*why, |(why, _)| why);
            Err(not_json(line + error.line().saturating_sub(1) as u64, why))
        }
        Ok(json) if !is_cut => Ok(json),
        _ => Err(too_long()),
    }
}

fn not_json(line: u64, why: &str) -> String {
    format!(
        "line {line}: not JSON ({why}); mend the file, leave out a title with --skip-lines, or \
         use --format lines"
    )
}
