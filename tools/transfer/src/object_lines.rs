//! Writes objects as the lines of JSON that `export` and `scan --json` print.
//!
//! A table has millions of objects, and building a `serde_json::Value` for each takes several times as
//! long as reading them from the cluster. So the lines are written directly.
//!
//! # Invariants
//! 1. Apart from the deadline, a line has the bytes that `get --json` prints for the object.

use std::fmt::{self, Write as _};
use std::io::{self, Write};
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ramkeep_client::Object;
use ramkeep_command_runtime::output::{counter_json, ttl_ms};

/// The field of a line that has the object's deadline, in milliseconds since 1970.
pub(crate) const DEADLINE_FIELD: &str = "expires_at_ms";

/// The size for the buffer of an output that gets many lines.
pub const OUTPUT_BUFFER: usize = 64 << 10;

/// Formats one line after the other in the same memory.
#[derive(Debug, Default)]
pub struct ObjectLines {
    line: String,
}

impl ObjectLines {
    /// Writes one line, with its line break.
    pub fn write(
        &mut self,
        out: &mut impl Write,
        key: &[u8],
        object: &Object,
        deadline: Option<SystemTime>,
    ) -> io::Result<()> {
        self.line.clear();
        self.format(key, object, deadline).map_err(io::Error::other)?;
        out.write_all(self.line.as_bytes())
    }

    /// The fields are sorted by name, as in all JSON that `ramkeep` prints.
    fn format(&mut self, key: &[u8], object: &Object, deadline: Option<SystemTime>) -> fmt::Result {
        let line = &mut self.line;
        let counter = object.is_counter.then(|| object.counter()).flatten();
        line.push('{');
        if counter.is_some() {
            line.push_str(r#""counter":true,"#);
        }
        if let Some(deadline) = deadline {
            let since_1970 = deadline.duration_since(UNIX_EPOCH).unwrap_or_default();
            write!(line, r#""{DEADLINE_FIELD}":{},"#, ttl_ms(since_1970))?;
        }
        push_bytes_field(line, "key", key)?;
        if let Some(ttl) = object.ttl {
            write!(line, r#""ttl_ms":{},"#, ttl_ms(ttl))?;
        }
        match counter {
            Some(number) => write!(line, r#""value":{},"#, counter_json(number))?,
            None => push_bytes_field(line, "value", &object.value)?,
        }
        writeln!(line, r#""version":{}}}"#, object.version.0)
    }
}

/// Appends a field and a comma: text under `name`, or other bytes under `name_base64`.
fn push_bytes_field(line: &mut String, name: &str, bytes: &[u8]) -> fmt::Result {
    line.push('"');
    line.push_str(name);
    if let Ok(text) = str::from_utf8(bytes) {
        line.push_str("\":\"");
        push_escaped(line, text)?;
    } else {
        line.push_str("_base64\":\"");
        STANDARD.encode_string(bytes, line);
    }
    line.push_str("\",");
    Ok(())
}

/// Appends the inside of a JSON string. DEL and the C1 controls are escaped too, although JSON
/// allows them, because a terminal would execute them.
fn push_escaped(line: &mut String, mut text: &str) -> fmt::Result {
    loop {
        let (plain, rest) = text.split_at(plain_len(text.as_bytes()));
        line.push_str(plain);
        let mut characters = rest.chars();
        match characters.next() {
            None => return Ok(()),
            Some('"') => line.push_str(r#"\""#),
            Some('\\') => line.push_str(r"\\"),
            Some('\u{8}') => line.push_str(r"\b"),
            Some('\t') => line.push_str(r"\t"),
            Some('\n') => line.push_str(r"\n"),
            Some('\u{c}') => line.push_str(r"\f"),
            Some('\r') => line.push_str(r"\r"),
            Some(control) if control.is_control() => write!(line, r"\u{:04x}", u32::from(control))?,
            Some(other) => line.push(other),
        }
        text = characters.as_str();
    }
}

/// The bytes above the C0 controls that may begin a character with an escape. In UTF-8, the C1
/// controls begin with 0xc2.
const SPECIAL_BYTES: [u8; 4] = [b'"', b'\\', 0x7f, 0xc2];

/// The number of leading bytes that certainly need no escape. Tests eight bytes at a time.
fn plain_len(bytes: &[u8]) -> usize {
    let (words, _) = bytes.as_chunks::<8>();
    let is_plain_word = |word: &&[u8; 8]| !has_special_byte(u64::from_le_bytes(**word));
    let skipped = 8 * words.iter().take_while(is_plain_word).count();
    let is_plain = |byte: &&u8| **byte >= b' ' && !SPECIAL_BYTES.iter().any(|other| other == *byte);
    skipped + bytes[skipped..].iter().take_while(is_plain).count()
}

/// Whether one of eight bytes is a C0 control or among [`SPECIAL_BYTES`].
fn has_special_byte(word: u64) -> bool {
    let repeated = |byte: u8| u64::from_le_bytes([byte; 8]);
    // Subtracting `limit` from a lower byte sets its top bit, which was clear before.
    let below = |word: u64, limit: u8| word.wrapping_sub(repeated(limit)) & !word & repeated(0x80);
    let [quote, backslash, delete, c1] = SPECIAL_BYTES;
    let equal = |byte: u8| below(word ^ repeated(byte), 1);
    below(word, b' ') | equal(quote) | equal(backslash) | equal(delete) | equal(c1) != 0
}
