//! The lines of a file, whatever system wrote it.
//!
//! # Invariants
//! 1. LF, CR LF and CR each end one line.
//! 2. Reading stops at the first error, and at a line of more than [`MAX_LINE`] bytes.

use std::collections::VecDeque;
use std::io;

use ramkeep_wire::limits::{MAX_KEY, MAX_VALUE};
use ramkeep_wire::plural;

use super::input::{InputBytes, not_utf8};

/// Maximum length of a line, in bytes.
pub(super) const MAX_LINE: usize = 8 << 20;

// Every exported object fits: JSON takes at most six bytes for one.
const _: () = assert!(6 * (MAX_KEY + MAX_VALUE) + 1_024 < MAX_LINE);

pub(super) struct TextLine {
    /// The line number, counted from 1.
    pub(super) number: u64,
    pub(super) bytes: Vec<u8>,
    /// The line break after `bytes`.
    pub(super) end: &'static str,
}

impl TextLine {
    /// The line as text, for formats that need text.
    pub(super) fn text(&self) -> Result<&str, String> {
        std::str::from_utf8(&self.bytes)
            .map_err(|error| format!("line {}: {}", self.number, not_utf8(error.valid_up_to() + 1)))
    }
}

/// The lines of a file, in order.
pub(super) struct TextLines {
    input: InputBytes,
    /// Number of lines read from the input.
    read: u64,
    /// Lines that were read ahead and are not consumed yet.
    ahead: VecDeque<TextLine>,
    /// The error that follows the lines in `ahead`.
    error: Option<String>,
}

impl TextLines {
    /// The lines of `input`, which begins after `read` lines of its file.
    pub(super) fn new(input: InputBytes, read: u64) -> Self {
        Self { input, read, ahead: VecDeque::new(), error: None }
    }

    /// The input after its first `count` lines.
    pub(super) fn after(input: InputBytes, count: u64) -> Result<InputBytes, String> {
        let mut lines = Self::new(input, 0);
        for read in 0..count {
            let short = || {
                format!(
                    "--skip-lines is {count}, but the file has only {}",
                    plural::count(read, "line")
                )
            };
            lines.next().ok_or_else(short)??;
        }
        Ok(lines.input)
    }

    /// Peeks at the line that follows `before` others.
    pub(super) fn peek(&mut self, before: usize) -> Result<Option<&TextLine>, String> {
        while self.ahead.len() <= before {
            if let Some(error) = &self.error {
                return Err(error.clone());
            }
            match self.read_line() {
                Ok(Some(line)) => self.ahead.push_back(line),
                Ok(None) => {
                    // A terminal would wait for more after its end.
                    self.input = Box::new(io::empty());
                    return Ok(None);
                }
                Err(error) => self.error = Some(format!("line {}: {error}", self.read + 1)),
            }
        }
        Ok(self.ahead.get(before))
    }

    /// Consumes lines that [`Self::peek`] returned.
    pub(super) fn consume(&mut self, count: usize) {
        self.ahead.drain(..count);
    }

    fn read_line(&mut self) -> io::Result<Option<TextLine>> {
        let mut bytes = Vec::new();
        let end = loop {
            let buffer = self.input.fill_buf()?;
            let at = buffer.iter().position(|byte| matches!(byte, b'\n' | b'\r'));
            let len = at.unwrap_or(buffer.len());
            let end = at.map(|at| buffer[at]);
            bytes.extend_from_slice(&buffer[..len]);
            self.input.consume(len + usize::from(end.is_some()));
            if bytes.len() > MAX_LINE {
                return Err(io::Error::other(format!(
                    "more than {MAX_LINE} bytes; put each row on a line of its own, or give \
                     --format json for a JSON array"
                )));
            }
            match end {
                Some(b'\n') => break "\n",
                // The LF of a CR LF may be in the next buffer.
                Some(_) if self.input.fill_buf()?.starts_with(b"\n") => {
                    self.input.consume(1);
                    break "\r\n";
                }
                Some(_) => break "\r",
                None if bytes.is_empty() => return Ok(None),
                None if len == 0 => break "",
                None => {}
            }
        };
        self.read += 1;
        let number = self.read;
        Ok(Some(TextLine { number, bytes, end }))
    }
}

impl Iterator for TextLines {
    type Item = Result<TextLine, String>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.peek(0) {
            Ok(_) => self.ahead.pop_front().map(Ok),
            Err(error) => Some(Err(error)),
        }
    }
}
