//! The lines of a file, whatever system wrote it.
//!
//! # Invariants
//! 1. LF, CR LF and CR each end one line. A byte order mark is not part of the first line.
//! 2. UTF-16 with a byte order mark becomes UTF-8. All other bytes stay as they are.
//! 3. Reading stops at a line of more than [`MAX_LINE`] bytes.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use ramkeep_wire::limits::{MAX_KEY, MAX_VALUE};

/// Bytes of the longest line.
pub(super) const MAX_LINE: usize = 8 << 20;

// Every exported object fits: JSON takes at most six bytes for one.
const _: () = assert!(6 * (MAX_KEY + MAX_VALUE) + 1_024 < MAX_LINE);

/// What to do about an encoding that is not understood.
const CONVERT: &str = "save the file as UTF-8, or convert it with iconv";

/// One line of a file.
pub(super) struct TextLine {
    /// Counted from 1.
    pub(super) number: u64,
    pub(super) bytes: Vec<u8>,
    /// The line break after `bytes`.
    pub(super) end: &'static str,
}

impl TextLine {
    /// The line as text, for formats that need text.
    pub(super) fn text(&self) -> Result<&str, String> {
        std::str::from_utf8(&self.bytes).map_err(|error| {
            let (line, byte) = (self.number, error.valid_up_to() + 1);
            format!("line {line}: byte {byte} is not UTF-8; {CONVERT}")
        })
    }
}

/// The lines of a file, in order.
pub(super) struct TextLines {
    input: BufReader<Box<dyn Read>>,
    number: u64,
}

impl TextLines {
    /// Finds the encoding from the first bytes.
    pub(super) fn new(mut input: impl Read + 'static) -> Result<Self, String> {
        let mut start = Vec::new();
        let read = input.by_ref().take(4).read_to_end(&mut start);
        read.map_err(|error| format!("cannot read: {error}"))?;
        let after = |mark: usize| Cursor::new(start[mark..].to_vec()).chain(input);
        let input: Box<dyn Read> = match start[..] {
            [0xff, 0xfe, 0, 0] | [0, 0, 0xfe, 0xff] | [_, 0, _, 0] | [0, _, 0, _] => {
                let what = "UTF-32, or UTF-16 without a byte order mark";
                return Err(format!("the file looks like {what}; {CONVERT}"));
            }
            [0x1f, 0x8b, ..] | [b'P', b'K', 3, 4] => {
                let what = "the file is compressed or a workbook, not text";
                return Err(format!("{what}; unpack it, or save it as CSV"));
            }
            [0xff, 0xfe, ..] => Box::new(Utf16(BufReader::new(after(2)), u16::from_le_bytes)),
            [0xfe, 0xff, ..] => Box::new(Utf16(BufReader::new(after(2)), u16::from_be_bytes)),
            [0xef, 0xbb, 0xbf, ..] => Box::new(after(3)),
            _ => Box::new(after(0)),
        };
        let input = BufReader::new(input);
        Ok(Self { input, number: 0 })
    }

    fn read_line(&mut self) -> io::Result<Option<TextLine>> {
        let (number, mut bytes) = (self.number, Vec::new());
        let end = loop {
            let buffer = self.input.fill_buf()?;
            let at = buffer.iter().position(|byte| matches!(byte, b'\n' | b'\r'));
            let (len, end) = (at.unwrap_or(buffer.len()), at.map(|at| buffer[at]));
            bytes.extend_from_slice(&buffer[..len]);
            self.input.consume(len + usize::from(end.is_some()));
            if bytes.len() > MAX_LINE {
                let why = format!("more than {MAX_LINE} bytes; put each row on a line of its own");
                return Err(io::Error::other(why));
            }
            match end {
                Some(b'\n') => break "\n",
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
        Ok(Some(TextLine { number, bytes, end }))
    }
}

impl Iterator for TextLines {
    type Item = Result<TextLine, String>;

    fn next(&mut self) -> Option<Self::Item> {
        self.number += 1;
        let line = self.read_line().transpose()?;
        Some(line.map_err(|error| format!("line {}: {error}", self.number)))
    }
}

/// Reads UTF-16 of one byte order as UTF-8. Each read gives one character, so that an error comes
/// with its own line. The reader's buffer must have at least four bytes.
struct Utf16<R>(R, fn([u8; 2]) -> u16);

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let Self(input, unit) = self;
        if input.fill_buf()?.is_empty() {
            return Ok(0);
        }
        let mut pair = [0; 2];
        let units = std::iter::from_fn(|| input.read_exact(&mut pair).ok().map(|()| unit(pair)));
        match char::decode_utf16(units).next() {
            Some(Ok(one)) => Ok(one.encode_utf8(out).len()),
            _ => Err(io::Error::other(format!("damaged UTF-16; {CONVERT}"))),
        }
    }
}
