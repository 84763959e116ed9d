//! Decompresses a file and transcodes it to UTF-8.
//!
//! # Invariants
//! 1. A byte order mark names the encoding, and is not part of the text.
//! 2. Text in another encoding becomes UTF-8. A byte that has no meaning there is an error, never
//!    a replacement character.
//! 3. Without a mark or a given encoding, all bytes stay as they are.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use flate2::read::MultiGzDecoder;

/// Number of leading bytes that identify a file's type. The first line of a Redis manifest must fit.
const SIGNATURE_BYTES: u64 = 128;

/// Redis reads a dump as an append-only file without commands, so one way serves all its files. The
/// other way round, it would silently drop the commands that follow a preamble.
const REDIS_FILE: &str = "the file is a dump or an append-only file of Redis, which only Redis reads; \
    copy it, unpacked, as appendonly.aof into an empty directory (if it is part of an appendonlydir, \
    copy all of that instead), run `redis-server --bind 127.0.0.1 --port 6390 --appendonly yes` there, \
    and then `ramkeep resp copy redis://127.0.0.1:6390`";

pub(super) type InputBytes = Box<dyn BufRead + Send>;

/// Unpacks and decodes `file`. `encoding` applies if it has no byte order mark.
pub(super) fn decoded(
    file: impl Read + Send + 'static,
    encoding: Option<&'static Encoding>,
) -> Result<InputBytes, String> {
    let mut input: Box<dyn Read + Send> = Box::new(file);
    let mut start = read_prefix(&mut input, SIGNATURE_BYTES)?;
    if start.starts_with(&[0x1f, 0x8b]) {
        input = Box::new(Gzip(MultiGzDecoder::new(Cursor::new(start).chain(input))));
        start = read_prefix(&mut input, SIGNATURE_BYTES)?;
    }
    if (start.len() as u64) < SIGNATURE_BYTES {
        // A terminal would wait for more after its end.
        input = Box::new(io::empty());
    }
    if let Some(why) = unreadable(&start, encoding.is_some()) {
        return Err(why.to_owned());
    }
    let (encoding, mark) = Encoding::for_bom(&start).unwrap_or((encoding.unwrap_or(UTF_8), 0));
    // A pipe cannot seek, so the bytes that were inspected are put back in front.
    let input = BufReader::new(Cursor::new(start.split_off(mark)).chain(input));
    if encoding == UTF_8 {
        return Ok(Box::new(input));
    }
    Ok(Box::new(BufReader::new(Transcoded {
        input,
        decoder: encoding.new_decoder_without_bom_handling(),
        state: Transcoding::Running,
    })))
}

/// Reads the first `bytes` of an input, or all of a shorter one.
pub(super) fn read_prefix(input: &mut impl Read, bytes: u64) -> Result<Vec<u8>, String> {
    let mut start = Vec::new();
    let read = input.take(bytes).read_to_end(&mut start);
    read.map_err(|error| format!("cannot read: {error}"))?;
    Ok(start)
}

/// Formats the error for invalid UTF-8 at position `byte` of a line or value.
pub(super) fn not_utf8(byte: usize) -> String {
    format!("byte {byte} is not UTF-8; name the file's encoding, as in --encoding windows-1252")
}

/// Why a file that begins with these bytes cannot be read, and what to do.
fn unreadable(start: &[u8], has_encoding: bool) -> Option<&'static str> {
    match start {
        _ if is_of_redis(start) => Some(REDIS_FILE),
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] | [_, 0, 0, 0, _, 0, 0, 0, ..] => {
            Some("the file looks like UTF-32; save it as UTF-8, or convert it with iconv")
        }
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => None,
        [_, 0, _, 0, ..] if !has_encoding => {
            Some("the file looks like UTF-16 without a byte order mark; give --encoding utf-16le")
        }
        [0, _, 0, _, ..] if !has_encoding => {
            Some("the file looks like UTF-16 without a byte order mark; give --encoding utf-16be")
        }
        [b'P', b'K', 3, 4, ..]
        | [0xd0, 0xcf, 0x11, 0xe0, ..]
        | [b'P', b'A', b'R', b'1', 0x15, ..] => {
            Some("the file is a zip archive, a workbook or Parquet; unpack it, or save it as CSV")
        }
        [0x1f, 0x8b, ..]
        | [0x28, 0xb5, 0x2f, 0xfd, ..]
        | [0xfd, b'7', b'z', b'X', b'Z', ..]
        | [b'B', b'Z', b'h', _, b'1', b'A', b'Y', b'&', b'S', b'Y'] => {
            Some("the file is packed with zstd, xz, bzip2 or twice with gzip; unpack it")
        }
        _ => None,
    }
}

/// Whether these bytes begin a file of Redis or Valkey: a dump, an append-only file with or without a
/// dump as its preamble, or the manifest of such files.
fn is_of_redis(start: &[u8]) -> bool {
    // Nine bytes name the format and its version. Then comes an opcode, which is no byte of UTF-8.
    let is_dump = (start.starts_with(b"REDIS") || start.starts_with(b"VALKEY"))
        && matches!(start.get(6..10), Some([b'0'..=b'9', b'0'..=b'9', b'0'..=b'9', 0xf5..=0xff]));
    // With `aof-timestamp-enabled`, a time stands before the first command.
    let command = after_number_line(start, b"#TS:").unwrap_or(start);
    let is_log = after_number_line(command, b"*").and_then(|rest| after_number_line(rest, b"$"));
    let first_line = start.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let words = Vec::from_iter(first_line.split(|byte| *byte == b' '));
    let is_manifest = matches!(words[..], [b"file", _, b"seq", _, b"type", ..]);
    is_dump || is_log.is_some() || is_manifest
}

/// The bytes after a line that consists of `prefix`, digits and CR LF.
fn after_number_line<'a>(bytes: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    let rest = bytes.strip_prefix(prefix)?;
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    rest[digits..].strip_prefix(b"\r\n").filter(|_| digits > 0)
}

/// A gzip decoder whose errors mention gzip.
struct Gzip<R>(MultiGzDecoder<R>);

impl<R: Read> Read for Gzip<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.0.read(out).map_err(|error| match error.raw_os_error() {
            Some(_) => error,
            None => io::Error::other(format!("the gzip file is cut short or damaged ({error})")),
        })
    }
}

/// Reads another encoding as UTF-8. The text before a wrong byte comes before the error, so that the
/// error names its own line. The reader's buffer must have at least four bytes.
struct Transcoded<R> {
    input: R,
    decoder: Decoder,
    state: Transcoding,
}

enum Transcoding {
    Running,
    Malformed,
    Ended,
}

impl<R: BufRead> Read for Transcoded<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while let Transcoding::Running = self.state {
            let bytes = self.input.fill_buf()?;
            let last = bytes.is_empty();
            let (result, read, written) =
                self.decoder.decode_to_utf8_without_replacement(bytes, out, last);
            self.input.consume(read);
            match result {
                DecoderResult::Malformed(..) => self.state = Transcoding::Malformed,
                DecoderResult::InputEmpty if last => self.state = Transcoding::Ended,
                DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
            }
            // Returning 0 would mean the end of the file, but the decoder may only need more input.
            if written > 0 {
                return Ok(written);
            }
        }
        match self.state {
            Transcoding::Malformed => Err(io::Error::other(format!(
                "damaged {}; check --encoding, or save the file as UTF-8",
                self.decoder.encoding().name()
            ))),
            Transcoding::Running | Transcoding::Ended => Ok(0),
        }
    }
}
