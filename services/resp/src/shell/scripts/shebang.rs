//! The optional first line of a script, such as `#!lua flags=no-writes`. The errors are those of Redis.

use crate::commands::excerpt;
use crate::data::CommandResult;
use crate::protocol::split_words;

/// Flags for what Ramkeep does not have: hash slots, stale replicas, and writes beyond a limit of memory.
const IGNORED_FLAGS: [&[u8]; 4] =
    [b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"];

/// What a script says about its writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeclaredWrites {
    /// It does not declare `no-writes`. `EVAL_RO` still runs it, and refuses each write that it calls.
    Allowed,
    Forbidden,
}

/// Parses the first line, if there is one. Returns the rest too, whose lines keep their numbers.
pub(super) fn parse(text: &[u8]) -> CommandResult<(DeclaredWrites, &[u8])> {
    if !text.starts_with(b"#!") {
        return Ok((DeclaredWrites::Allowed, text));
    }
    let end = text.iter().position(|byte| matches!(byte, b'\n' | 0));
    let end = end.filter(|end| text[*end] == b'\n').ok_or("Invalid script shebang")?;
    let (line, body) = text.split_at(end);
    let words = split_words(line).unwrap_or_default();
    let (engine, options) = words.split_first().ok_or("Invalid engine in script shebang")?;
    if engine != "#!lua" {
        return Err(format!("Unexpected engine in script shebang: {}", excerpt(engine)).into());
    }
    let mut writes = DeclaredWrites::Allowed;
    for option in options {
        let Some(flags) = option.strip_prefix(b"flags=") else {
            return Err(format!("Unknown lua shebang option: {}", excerpt(option)).into());
        };
        for flag in flags.split(|byte| *byte == b',').filter(|_| !flags.is_empty()) {
            if flag == b"no-writes" {
                writes = DeclaredWrites::Forbidden;
            } else if !IGNORED_FLAGS.contains(&flag) {
                return Err(format!("Unexpected flag in script shebang: {}", excerpt(flag)).into());
            }
        }
    }
    Ok((writes, body))
}
