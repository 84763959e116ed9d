//! Rewrites a script's text where Luau would read it otherwise than Lua 5.1.
//!
//! - A function with `...` has a table `arg` in Lua 5.1.
//! - Lua 5.1 reads `\x`, `\u` and `\z` in a string as plain letters.
//!
//! A [second pass](super::expressions) rewrites expressions.
//!
//! # Invariants
//! 1. Every token stays on its line, so errors name the lines of the script as it was sent.

use std::iter::from_fn;

/// Rewrites a script for Luau. Invalid Lua stays invalid.
pub(super) fn rewrite(text: &[u8]) -> Vec<u8> {
    let uses_arg = tokens(text).any(|token| token == b"arg");
    let mut out = Vec::with_capacity(text.len());
    let mut is_in_header = false;
    let mut lacks_arg = false;
    for token in tokens(text) {
        match token {
            [b'"' | b'\'', ..] => write_string(token, &mut out),
            _ => out.extend_from_slice(token),
        }
        match token {
            b"function" => is_in_header = true,
            b"..." if is_in_header => lacks_arg = uses_arg,
            b")" if is_in_header => {
                is_in_header = false;
                if std::mem::take(&mut lacks_arg) {
                    out.extend(b" local arg = __varargs(...);");
                }
            }
            _ => {}
        }
    }
    out
}

fn write_string(mut rest: &[u8], out: &mut Vec<u8>) {
    while let Some(byte) = rest.split_off_first() {
        let escaped = if *byte == b'\\' { rest.split_off_first() } else { None };
        if !matches!(escaped, Some(b'x' | b'u' | b'z')) {
            out.push(*byte);
        }
        out.extend(escaped);
    }
}

/// Cuts the text into names, numbers, strings, comments, dots, comparisons, and single other bytes.
pub(super) fn tokens(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    from_fn(move || {
        let len = token_len(rest)?;
        rest.split_off(..len.min(rest.len()))
    })
}

fn run_len(text: &[u8], belongs: impl Fn(u8) -> bool) -> usize {
    text.iter().take_while(|byte| belongs(**byte)).count()
}

pub(super) fn is_of_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

fn token_len(text: &[u8]) -> Option<usize> {
    Some(match text {
        [] => return None,
        [b'-', b'-', comment @ ..] => {
            2 + bracketed_len(comment)
                .unwrap_or_else(|| run_len(comment, |byte| byte != b'\n' && byte != b'\r'))
        }
        [b'[', ..] => bracketed_len(text).unwrap_or(1),
        [quote @ (b'"' | b'\'' | b'`'), ..] => {
            let mut len = 1;
            while let Some(byte) = text.get(len).filter(|byte| *byte != quote) {
                len += if *byte == b'\\' { 2 } else { 1 };
            }
            len + 1
        }
        [b'.', b'.', b'.' | b'=', ..] => 3,
        [b'.', b'.', ..] | [b'=' | b'~' | b'<' | b'>', b'=', ..] => 2,
        [b'0'..=b'9', ..] => {
            let digits = run_len(text, |byte| byte.is_ascii_digit() || byte == b'.');
            let has_signed_exponent = matches!(text[digits..], [b'e' | b'E', b'+' | b'-', ..]);
            let len = if has_signed_exponent { digits + 2 } else { digits };
            len + run_len(&text[len..], is_of_name)
        }
        _ => run_len(text, is_of_name).max(1),
    })
}

/// The length of the text in long brackets, such as `[=[a]=]`, with which this text begins.
fn bracketed_len(text: &[u8]) -> Option<usize> {
    let bracket_len = |text: &[u8], bracket: u8| {
        let level = run_len(text.strip_prefix(&[bracket])?, |byte| byte == b'=');
        (text.get(1 + level) == Some(&bracket)).then_some(level + 2)
    };
    let len = bracket_len(text, b'[')?;
    let end = (len..text.len()).find(|at| bracket_len(&text[*at..], b']') == Some(len));
    Some(end.map_or(text.len(), |at| at + len))
}

#[cfg(test)]
#[test]
fn only_code_is_rewritten() {
    let rewritten = |text: &str| String::from_utf8(rewrite(text.as_bytes())).unwrap();
    for same in
        ["'a\\'..' -- ..", "[=[]]..]=] --[[\n..]] f(...)", "function(...) end", "'\\\\x..\\"]
    {
        assert_eq!(rewritten(same), same);
    }
    assert_eq!(rewritten("-- '\na[1]..'\\x41'"), "-- '\na[1]..'x41'");
    assert_eq!(
        rewritten("function(a, ...) f(arg) end"),
        "function(a, ...) local arg = __varargs(...); f(arg) end"
    );
}
