//! Makes an assignment of several values compute all of them before it changes a variable, as Lua 5.1 does.
//!
//! Luau saves copies even without its optimiser. In `a, b = 2, f()` it computes the 2 straight into the
//! local `a`, where `f` sees it. In `t.a, t.b = x, f()` it reads the local `x` only after `f` has run. The
//! arguments of a call are always copies, so this pass writes:
//!
//! ```text
//!  a, b = __values( 2, f())
//! ```
//!
//! A list of values has no closing token. It ends where a word or a `;` follows a complete operand, or where
//! a `(` follows one that cannot be called, such as `nil` or `{}`.

use super::dialect::{is_of_name, tokens};

/// The keywords that an operand cannot end with.
const OPEN_KEYWORDS: [&str; 17] = [
    "and", "break", "do", "else", "elseif", "for", "function", "if", "in", "local", "not", "or",
    "repeat", "return", "then", "until", "while",
];

/// The inside of a pair of brackets, or of a block.
#[derive(Default)]
struct NestingLevel {
    /// In a table constructor, `=` assigns nothing.
    is_table: bool,
    /// Whether it follows an operand that can be called. A table constructor is then that call's argument.
    follows_callable: bool,
    /// The offset of the values of the assignment that is being read.
    values_at: Option<usize>,
    has_several_values: bool,
}

/// How far the names of a `local` or a `for` are read. Their values need no rewriting, because no code can
/// see the new variables yet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NameList {
    Outside,
    BeforeName,
    AfterName,
}

impl NameList {
    fn after(self, token: &[u8]) -> Self {
        match (self, token) {
            (_, b"local" | b"for") | (Self::AfterName, b",") => Self::BeforeName,
            (Self::BeforeName, _) => Self::AfterName,
            _ => Self::Outside,
        }
    }
}

fn ends_operand(token: &[u8]) -> bool {
    match token {
        b")" | b"]" | b"}" | b"..." | [b'"' | b'\'' | b'[', _, ..] => true,
        word => is_of_name(word[0]) && !OPEN_KEYWORDS.iter().any(|open| open.as_bytes() == word),
    }
}

/// Whether a token cannot continue an expression after an operand.
fn ends_statement(token: &[u8]) -> bool {
    token == b";" || (is_of_name(token[0]) && token != b"and" && token != b"or")
}

/// Whether the operand that this token ends can be called. A string or a table can, if it is itself the argument
/// of a call, as in `f"x"(1)`.
fn is_callable(token: &[u8], is_argument: bool) -> bool {
    match token {
        b")" | b"]" => true,
        b"}" | [b'"' | b'\'' | b'[', _, ..] => is_argument,
        b"..." | b"nil" | b"true" | b"false" | b"end" => false,
        word => ends_operand(word) && !word[0].is_ascii_digit(),
    }
}

/// The insertions that wrap the values of each such assignment: their offsets and their texts.
fn insertions(text: &[u8]) -> Vec<(usize, &'static str)> {
    let mut all = Vec::new();
    let mut end_values = |level: &mut NestingLevel, end: usize| {
        if let Some(start) = level.values_at.take().filter(|_| level.has_several_values) {
            all.extend([(start, " __values("), (end, ")")]);
        }
    };
    let mut level = NestingLevel::default();
    let mut outer_levels = Vec::new();
    let mut names = NameList::Outside;
    // The offset behind the previous token, if that token has completed an operand.
    let mut operand_end = None;
    let mut follows_callable = false;
    let mut offset = 0;
    for token in tokens(text) {
        offset += token.len();
        if token.starts_with(b"--") || matches!(token, [b' ' | b'\t'..=b'\r']) {
            continue;
        }
        let begins_statement = ends_statement(token) || (token == b"(" && !follows_callable);
        if let Some(end) = operand_end.filter(|_| begins_statement) {
            end_values(&mut level, end);
        }
        let is_argument = if token == b"}" { level.follows_callable } else { follows_callable };
        match token {
            b"=" if !level.is_table && names != NameList::AfterName => {
                level = NestingLevel { values_at: Some(offset), ..NestingLevel::default() };
            }
            b"," => level.has_several_values = true,
            b"(" | b"[" | b"{" | b"do" | b"function" | b"if" => {
                let inner = NestingLevel {
                    is_table: token == b"{",
                    follows_callable,
                    ..NestingLevel::default()
                };
                outer_levels.push(std::mem::replace(&mut level, inner));
            }
            b")" | b"]" | b"}" | b"end" => level = outer_levels.pop().unwrap_or_default(),
            _ => {}
        }
        names = names.after(token);
        operand_end = ends_operand(token).then_some(offset);
        follows_callable = is_callable(token, is_argument);
    }
    if let Some(end) = operand_end {
        end_values(&mut level, end);
    }
    all
}

/// Passes the values of each assignment that has several through a call.
pub(super) fn rewrite(text: &[u8]) -> Vec<u8> {
    let mut insertions = insertions(text);
    // An assignment inside a function among the values ends before the outer one.
    insertions.sort_unstable();
    let mut out = Vec::with_capacity(text.len());
    let mut copied = 0;
    for (offset, inserted) in insertions {
        out.extend_from_slice(&text[copied..offset]);
        out.extend_from_slice(inserted.as_bytes());
        copied = offset;
    }
    out.extend_from_slice(&text[copied..]);
    out
}

#[cfg(test)]
#[test]
fn only_assignments_of_several_values_are_rewritten() {
    // The signs « and » mark where the call begins and ends.
    for marked in [
        "a, b =« 1, 2» -- c, d = 3, 4",
        "a, b =« 1., 2.» c, d =«'x', [[y]]»; f(c, d)",
        "a, b =« x == 1 or f(y, z), not t[i, j] and -1e-5» return a, b",
        "if c then a, b =« {x = 1, y; z}, f'x'» else a =« ..., o:m{}» end",
        "a, b =« function(x, y) if x then x, y =« y, x» end end, nil» function f() end",
        "a, b =« {}, {}»\n(f)() a, b =« 1, nil» (f)() a, b =« 1, 'x'» (f)() a, b =« 1, f'x'(y){}(z)»",
        "repeat t.a, t[b] =« b --[[,]] , a» until a >= b",
        "local a, b\nc, d =« 1, 2» local function f() a, b =« b, a» end",
        "local a, b = 1, 2 for i = 1, 2 do a, b = f(1, 2) end t = {a = 1, 2; 3} a = 1 b, c = f()",
    ] {
        let text = marked.replace(['«', '»'], "");
        let wanted = marked.replace('«', " __values(").replace('»', ")");
        assert_eq!(String::from_utf8(rewrite(text.as_bytes())).unwrap(), wanted);
    }
}
