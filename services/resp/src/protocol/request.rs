//! Requests: flat arrays of strings, or lines of words.
//!
//! # Invariants
//! 1. A request that is too large is refused by the lengths that it announces, before its bytes come.

use bytes::{Buf, Bytes, BytesMut};

use super::numbers::integer;
use super::reply::{write_bulk, write_header};
use crate::limits::{MAX_LINE, WORD_BYTES};

/// Bytes that are reserved in advance for an incomplete word. Any single object's value fits.
const RESERVE_BYTES: usize = 2 * ramkeep_wire::limits::MAX_VALUE;
/// Words of a request that is parsed in one pass.
const MAX_SHORT_WORDS: usize = 8;

/// A command's name and its arguments. It is never empty.
pub type Request = Vec<Bytes>;

/// An incremental parser of requests.
#[derive(Debug, Default)]
pub struct RequestParser {
    words: Request,
    /// The words that the request still lacks.
    missing: usize,
    /// The size of the request so far.
    bytes: usize,
}

/// Appends a request.
pub fn write_request(request: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
    write_header(b'*', request.len() as i64, out);
    request.iter().for_each(|word| write_bulk(b'$', word.as_ref(), out));
}

/// The first line without its end, and its whole length. `None` until it is complete.
fn line(input: &[u8]) -> Result<Option<(&[u8], usize)>, String> {
    match input.iter().take(MAX_LINE).position(|byte| *byte == b'\n') {
        Some(end) => Ok(Some((input[..end].trim_suffix(b"\r"), end + 1))),
        None if input.len() < MAX_LINE => Ok(None),
        None => Err(match input[0] {
            b'*' => "too big mbulk count string",
            b'$' => "too big bulk count string",
            _ => "too big inline request",
        }
        .to_owned()),
    }
}

/// Parses a line with this type byte and a short canonical length. Returns the length, and the bytes that
/// follow the line.
#[inline]
fn short_length(kind: u8, input: &[u8]) -> Option<(usize, &[u8])> {
    let mut rest = input.strip_prefix(&[kind])?;
    let mut length = 0;
    while let [digit @ b'0'..=b'9', after @ ..] = rest {
        length = 10 * length + usize::from(digit - b'0');
        rest = after;
        // Further digits would follow a leading zero, or could overflow. The general parser handles
        // both.
        if length == 0 || length > MAX_LINE {
            break;
        }
    }
    let has_digits = rest.len() + 1 < input.len();
    Some((length, rest.strip_prefix(b"\r\n").filter(|_| has_digits)?))
}

/// Takes a short request that has arrived whole, in one pass. Any other input stays as it is.
fn take_short_request(input: &mut BytesMut, max_bytes: usize) -> Option<Request> {
    let (count, mut rest) = short_length(b'*', input)?;
    let mut spans = [(0, 0); MAX_SHORT_WORDS];
    let spans = spans.get_mut(..count)?;
    for span in &mut *spans {
        let (size, word) = short_length(b'$', rest)?;
        let start = input.len() - word.len();
        *span = (start, start + size);
        rest = word.get(size + 2..)?;
    }
    let len = input.len() - rest.len();
    let (last, others) = spans.split_last().filter(|_| len + count * WORD_BYTES <= max_bytes)?;
    let mut whole = input.split_to(len).freeze();
    let mut words = Vec::with_capacity(count);
    words.extend(others.iter().map(|(start, end)| whole.slice(start..end)));
    whole.truncate(last.1);
    whole.advance(last.0);
    words.push(whole);
    Some(words)
}

impl RequestParser {
    /// Takes the next request from `input`, if it is complete. It may take `max_bytes` bytes.
    ///
    /// # Errors
    /// A description of the protocol error. The connection must then close.
    pub fn next(
        &mut self,
        input: &mut BytesMut,
        max_bytes: usize,
    ) -> Result<Option<Request>, String> {
        if self.missing == 0
            && let Some(request) = take_short_request(input, max_bytes)
        {
            return Ok(Some(request));
        }
        while let Some((text, len)) = line(input)? {
            if self.missing == 0 {
                match text.strip_prefix(b"*") {
                    Some(count) => self.begin(count, max_bytes)?,
                    None => self.words = split_words(text).ok_or("unbalanced quotes in request")?,
                }
                input.advance(len);
            } else {
                let size = self.word_size(text, max_bytes)?;
                if input.len() < len + size + 2 {
                    // An announced length is not trusted with more memory than has come already.
                    let lacking = len + size + 2 - input.len();
                    input.reserve(lacking.min(input.len().max(RESERVE_BYTES)));
                    break;
                }
                let mut word = input.split_to(len + size + 2).freeze();
                word.truncate(len + size);
                word.advance(len);
                self.words.push(word);
                self.missing -= 1;
                self.bytes += size;
            }
            if self.missing == 0 && !self.words.is_empty() {
                return Ok(Some(std::mem::take(&mut self.words)));
            }
        }
        Ok(None)
    }

    /// The memory of the words of a request that is not complete.
    #[must_use]
    pub fn held(&self) -> usize {
        match self.missing {
            0 => 0,
            missing => self.bytes - missing * WORD_BYTES,
        }
    }

    /// Copies those words and the remaining input, which may pin the buffer of a large request.
    pub fn detach_buffer(&mut self, input: &mut BytesMut) {
        *input = BytesMut::from(&input[..]);
        for word in &mut self.words {
            *word = Bytes::copy_from_slice(word);
        }
    }

    fn begin(&mut self, count: &[u8], max_bytes: usize) -> Result<(), String> {
        let count = integer(count).ok_or("invalid multibulk length")?.max(0) as usize;
        if count > max_bytes / WORD_BYTES {
            return Err(format!(
                "invalid multibulk length: a request has at most {} words",
                max_bytes / WORD_BYTES
            ));
        }
        self.missing = count;
        self.bytes = count * WORD_BYTES;
        self.words.reserve(count.min(64));
        Ok(())
    }

    fn word_size(&self, text: &[u8], max_bytes: usize) -> Result<usize, String> {
        let Some(size) = text.strip_prefix(b"$") else {
            return Err(format!(
                "expected '$', got '{}'",
                text[..text.len().min(1)].escape_ascii()
            ));
        };
        match integer(size).map(usize::try_from) {
            Some(Ok(size)) if size <= max_bytes.saturating_sub(self.bytes) => Ok(size),
            Some(Ok(_)) => {
                Err(format!("invalid bulk length: a request has at most {max_bytes} bytes"))
            }
            _ => Err("invalid bulk length".to_owned()),
        }
    }
}

/// The words of a line, which may be in quotes. `None` if the quotes are unbalanced.
#[must_use]
pub fn split_words(mut rest: &[u8]) -> Option<Request> {
    let mut words = Vec::new();
    while let text @ [_, ..] = rest.trim_ascii_start() {
        let plain = text.iter().take_while(|byte| !b" \t\r\"'".contains(byte)).count();
        let mut word = text[..plain].to_vec();
        rest = match &text[plain..] {
            [quote @ (b'"' | b'\''), inside @ ..] => quoted(*quote, inside, &mut word)?,
            after => after,
        };
        words.push(word.into());
    }
    Some(words)
}

/// Appends the text up to the closing quote. Returns what follows that.
fn quoted<'a>(quote: u8, mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
    loop {
        let (byte, len) = match (quote, rest) {
            (b'"', [b'\\', b'x', high, low, ..]) if digit(high).and(digit(low)).is_some() => {
                (digit(high)? << 4 | digit(low)?, 4)
            }
            (b'"', [b'\\', escaped, ..]) => {
                let at = b"nrtba".iter().position(|letter| letter == escaped);
                (at.map_or(*escaped, |at| b"\n\r\t\x08\x07"[at]), 2)
            }
            (b'\'', [b'\\', b'\'', ..]) => (b'\'', 2),
            (_, [end, after @ ..]) if *end == quote => {
                return after.first().is_none_or(u8::is_ascii_whitespace).then_some(after);
            }
            _ => (*rest.first()?, 1),
        };
        word.push(byte);
        rest = &rest[len..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(input: &[u8], piece: usize) -> Result<Vec<Request>, String> {
        let mut parser = RequestParser::default();
        let mut buffer = BytesMut::new();
        let mut all = Vec::new();
        for piece in input.chunks(piece) {
            buffer.extend_from_slice(piece);
            while let Some(request) = parser.next(&mut buffer, 1_000)? {
                all.push(request);
            }
        }
        Ok(all)
    }

    #[test]
    fn requests_are_the_same_however_their_bytes_are_cut() {
        let input =
            b"*2\r\n$3\r\nGET\r\n$4\r\na\r\nb\r\n\r\n*0\r\n*-1\r\n set \"\\x41\\n\" 'it\\'s' ''\n";
        for piece in 1..input.len() {
            assert_eq!(
                parse(input, piece),
                Ok(vec![
                    vec!["GET".into(), "a\r\nb".into()],
                    ["set", "A\n", "it's", ""].map(Bytes::from).to_vec()
                ])
            );
        }
    }

    #[test]
    fn a_request_with_any_wrong_byte_is_read_alike_whole_and_in_pieces() {
        let valid = b"*3\r\n$3\r\nSET\r\n$0\r\n\r\n$10\r\n0123456789\r\n";
        for at in 0..valid.len() {
            for wrong in ["", "0", "03", "9", "-", "$", "*", "\r", "\n", "99999999999999999999"] {
                let input = [&valid[..at], wrong.as_bytes(), &valid[at + 1..], valid].concat();
                assert_eq!(parse(&input, input.len()), parse(&input, 1), "{wrong:?} at {at}");
            }
        }
    }

    #[test]
    fn what_is_nested_malformed_or_too_large_is_refused_before_its_bytes_come() {
        for (input, why) in [
            (&b"*1\r\n*1\r\n"[..], "expected '$', got '*'"),
            (b"*1\r\n$1000\r\n", "invalid bulk length: a request has at most 1000 bytes"),
            (b"*1\r\n$-1\r\n", "invalid bulk length"),
            (b"*32\r\n", "invalid multibulk length: a request has at most 31 words"),
            (b"get \"a\"b\n", "unbalanced quotes in request"),
            (&[b'a'; MAX_LINE], "too big inline request"),
        ] {
            assert_eq!(parse(input, 4_096), Err(why.to_owned()));
        }
    }
}
