//! The rows of `load --keep-versions`: lines of `scan --json`, and nothing else.
//!
//! # Invariants
//! 1. `scan` ends every line with a line break. So a last line without one is an error: the input
//!    was cut short. A cut between two lines cannot be seen.

use serde_json::Value;

use super::row::{Row, is_exported};
use super::text::{TextLine, TextLines};

/// The rows in order. An error names its line, and no row may be taken after it. With `counters`,
/// each value of 8 bytes is a counter.
pub(super) fn rows(lines: TextLines, counters: bool) -> impl Iterator<Item = Result<Row, String>> {
    let is_blank = |line: &TextLine| line.bytes.trim_ascii().is_empty();
    let lines = lines.filter(move |line| !line.as_ref().is_ok_and(is_blank));
    lines.map(move |line| {
        let line = line?;
        parse(&line, counters).map_err(|why| format!("line {}: {why}", line.number))
    })
}

fn parse(line: &TextLine, counters: bool) -> Result<Row, String> {
    const WANTED: &str = "--keep-versions takes the lines of `scan --json` or `export`";
    if line.end.is_empty() {
        return Err(format!(
            "the input ends without a line break, so it is cut short; {WANTED}, whole: repeat that \
             command, and then this one"
        ));
    }
    let json: Value = serde_json::from_slice(&line.bytes).map_err(|error| {
        let why = error.to_string().replace("line 1 column", "column");
        format!("not JSON ({why}); {WANTED}")
    })?;
    let version = match &json["version"] {
        Value::Null => return Err(format!("it has no `version`; {WANTED}")),
        version => version.as_u64().filter(|version| *version > 0),
    };
    version.ok_or("`version` must be a whole number above 0")?;
    if !is_exported(&json) {
        return Err(format!("it needs one key, one value and no unknown field; {WANTED}"));
    }
    let row = Row::exported(&json, line.number)?;
    Ok(if counters { row.into_counter() } else { row })
}
