//! Results on standard output: text for people, or one JSON object a line.

use std::borrow::Cow;
use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ramkeep_client::Object;
use ramkeep_cluster::PARENT_REPORTS;
use serde_json::{Map, Value, json};

use crate::IS_OPTIMISED;
use crate::spool;

/// Bytes of the longest message. With every byte escaped for JSON it fits a screen of 80 by 24.
const MAX_MESSAGE: usize = 900;
/// Bytes of the longest word in a message, so that one huge value does not push out the rest.
const MAX_WORD: usize = 240;

/// The largest integer that every reader of JSON keeps exact.
const MAX_JSON_INTEGER: u64 = 1 << 53;

/// Whether standard output is a terminal. Cached, because a scan checks it for every object.
static ON_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());

/// Whether this process has printed a result. That of a server or coordinator is its announcement.
static HAS_PRINTED: AtomicBool = AtomicBool::new(false);

/// Whether a parent waits for this process's first line, and reports a failure that it finds there.
pub(crate) fn parent_reports() -> bool {
    std::env::var_os(PARENT_REPORTS).is_some() && !HAS_PRINTED.load(Relaxed)
}

/// Standard output, with errors that name it.
pub struct StandardOutput(io::StdoutLock<'static>);

impl StandardOutput {
    /// Keeps other threads from writing until this value is dropped.
    pub fn lock() -> Self {
        Self(io::stdout().lock())
    }

    fn named(error: &io::Error) -> io::Error {
        let message = format!("cannot write to standard output: {error}");
        io::Error::new(error.kind(), message)
    }
}

impl Write for StandardOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).map_err(|error| Self::named(&error))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush().map_err(|error| Self::named(&error))
    }
}

/// Prints results as text or JSON.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    json: bool,
}

impl Printer {
    /// Creates a printer for JSON or text.
    pub fn new(json: bool) -> Self {
        Self { json }
    }

    /// Whether results are JSON.
    pub fn is_json(self) -> bool {
        self.json
    }

    /// Writes one result, as `json` or as `text`, and flushes it. In a long-running process, the
    /// line is only queued, which cannot fail.
    pub fn line(self, text: impl Display, json: &Value) -> io::Result<()> {
        self.write_line(&text, json)
    }

    fn write_line(self, text: &dyn Display, json: &Value) -> io::Result<()> {
        HAS_PRINTED.store(true, Relaxed);
        let line = if self.json { json_text(json) } else { printable(&text.to_string()) };
        if spool::is_started() {
            spool::announce(&line);
            return Ok(());
        }
        let mut out = StandardOutput::lock();
        writeln!(out, "{line}")?;
        out.flush()
    }

    /// Writes a warning to standard error. `kind` names it in JSON.
    pub fn warn(self, kind: &str, message: &str) {
        let message = &one_line(message);
        if self.json {
            spool::log_object(&json!({ "warning": kind, "message": message }));
        } else {
            spool::log_line(format_args!("ramkeep: warning: {}", printable(message)));
        }
    }

    /// Warns once per process if this binary is not optimised, because its speed would mislead.
    pub fn warn_if_unoptimised(self, command: &str) {
        static WARNED: AtomicBool = AtomicBool::new(false);
        if !IS_OPTIMISED && !WARNED.swap(true, Relaxed) {
            let message = format!(
                "this build is unoptimised and slow; the fast one is `cargo run --release -- {command}`"
            );
            self.warn("unoptimised", &message);
        }
    }

    /// Writes a progress message to standard error. In JSON, `kind` also appears under `warning`,
    /// as in every line there that is not an error.
    pub fn progress(self, kind: &str, message: &str) {
        let message = &one_line(message);
        let object = json!({ "progress": kind, "warning": kind, "message": message });
        if self.json {
            spool::log_object(&object);
        } else {
            spool::log_line(format_args!("ramkeep: {message}"));
        }
    }

    /// Writes a value, with a newline only on a terminal. For text output only.
    pub fn bytes(self, bytes: &[u8]) -> io::Result<()> {
        debug_assert!(!self.json);
        let mut out = StandardOutput::lock();
        out.write_all(&shown(bytes))?;
        if *ON_TERMINAL {
            out.write_all(b"\n")?;
        }
        out.flush()
    }
}

/// Escapes untrusted bytes if standard output is a terminal. Otherwise leaves them unchanged.
pub fn shown(bytes: &[u8]) -> Cow<'_, [u8]> {
    if *ON_TERMINAL { escaped(bytes).into_bytes().into() } else { bytes.into() }
}

/// A key or value as one line: tabs, newlines and bytes that are not UTF-8 are escaped too.
pub fn escaped(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text += &printable(chunk.valid());
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text.replace('\n', r"\n").replace('\t', r"\t")
}

/// Formats JSON safely for a terminal. `serde_json` does not escape DEL and the C1 controls.
pub fn json_text(json: &Value) -> String {
    let plain = json.to_string();
    let mut text = String::with_capacity(plain.len());
    for character in plain.chars() {
        if character.is_control() {
            text += &format!("\\u{:04x}", u32::from(character));
        } else {
            text.push(character);
        }
    }
    text
}

/// Escapes the control characters in untrusted text, so that a terminal does not execute them.
pub fn printable(text: &str) -> String {
    let show = |character: char| match character {
        '\n' | '\t' => character.to_string(),
        _ if character.is_control() => character.escape_default().to_string(),
        _ => character.to_string(),
    };
    text.chars().map(show).collect()
}

/// A message as one line that is safe on a terminal and fits on a screen.
pub fn one_line(message: &str) -> String {
    let words = message.split_whitespace();
    let words: Vec<_> = words.map(|word| truncate_middle(printable(word), MAX_WORD)).collect();
    truncate_middle(words.join(" "), MAX_MESSAGE)
}

/// Cuts out the middle: a message begins with what happened, and ends with what to do.
fn truncate_middle(mut text: String, max: usize) -> String {
    const GAP: &str = "[...]";
    if text.len() > max {
        let kept = (max - GAP.len()) / 2;
        let middle = text.floor_char_boundary(kept)..text.ceil_char_boundary(text.len() - kept);
        text.replace_range(middle, GAP);
    }
    text
}

/// Puts bytes into a JSON object: as text under `name`, or under `name_base64` where they are not
/// UTF-8.
pub fn put_bytes(object: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object.insert(name.to_owned(), text.into()),
        Err(_) => object.insert(format!("{name}_base64"), STANDARD.encode(bytes).into()),
    };
}

/// An object as `get --json` and `scan --json` print it.
pub fn object_json(key: &[u8], found: &Object) -> Value {
    let mut object = Map::new();
    put_bytes(&mut object, "key", key);
    if let Some(number) = found.counter().filter(|_| found.is_counter) {
        object.insert("value".to_owned(), counter_json(number));
        object.insert("counter".to_owned(), true.into());
    } else {
        put_bytes(&mut object, "value", &found.value);
    }
    object.insert("version".to_owned(), found.version.0.into());
    if let Some(ttl) = found.ttl {
        object.insert("ttl_ms".to_owned(), ttl_ms(ttl).into());
    }
    Value::Object(object)
}

/// A counter in JSON: a number, or a string where a reader would round the number.
pub fn counter_json(number: i64) -> Value {
    if number.unsigned_abs() <= MAX_JSON_INTEGER {
        number.into()
    } else {
        number.to_string().into()
    }
}

/// A time to live in milliseconds, rounded up so that a live object never shows 0.
pub fn ttl_ms(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX)
}

/// A value as `get` and `scan` print it: its bytes, or the digits of a counter.
pub fn value_text(object: &Object) -> Cow<'_, [u8]> {
    match object.counter() {
        Some(number) => number.to_string().into_bytes().into(),
        None => object.value[..].into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_told_in_one_line() {
        assert_eq!(one_line("no table\n  flights; create it"), "no table flights; create it");
        assert_eq!(one_line("it said \u{1b}[2J"), r"it said \u{1b}[2J");
    }

    #[test]
    fn a_long_message_keeps_its_beginning_and_its_end() {
        for huge in ["é", "\u{1b}", "many words "].map(|text| text.repeat(9_999)) {
            let line = one_line(&format!("no key {huge}; use another"));
            assert!(line.len() <= MAX_MESSAGE, "{line}");
            assert!(line.starts_with("no key "), "{line}");
            assert!(line.ends_with("; use another"), "{line}");
            assert_eq!(one_line(&line), line);
        }
    }

    #[test]
    fn text_stays_text_and_other_bytes_become_base64() {
        let object = Object {
            value: vec![0xff, 0x00].into(),
            version: ramkeep_client::Version(7),
            ttl: None,
            is_counter: false,
        };
        let json = object_json("clé".as_bytes(), &object);
        assert_eq!(json.to_string(), r#"{"key":"clé","value_base64":"/wA=","version":7}"#);
    }

    #[test]
    fn a_key_stays_in_its_line_and_column() {
        assert_eq!(escaped(b"a\t\n\0\xff"), r"a\t\n\u{0}\xff");
        assert_eq!(json_text(&"é\u{9b}".into()), r#""é\u009b""#);
    }

    #[test]
    fn no_text_of_others_moves_the_cursor_or_hides_what_follows() {
        let shown = printable("clé\n\u{1b}[2Jx\u{9b}8m\u{7}\r");
        assert_eq!(
            shown,
            r"clé
\u{1b}[2Jx\u{9b}8m\u{7}\r"
        );
    }
}
