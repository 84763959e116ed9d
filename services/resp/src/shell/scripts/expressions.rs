//! Turns two kinds of expression into calls, because Luau computes them otherwise than Lua 5.1.
//!
//! **The values of an assignment.** Luau saves copies even without its optimiser. In `a, b = 2, f()` it
//! computes the 2 straight into the local `a`, where `f` sees it. In `t.a, t.b = x, f()` it reads the local
//! `x` only after `f` has run. The arguments of a call are always copies.
//!
//! **A chain of `..`.** Luau joins a number to a string with up to 17 digits, and Lua 5.1 with 14. A call
//! takes one register for each operand, as the chain does, so the longest chain of Lua 5.1 still compiles.
//! The inner parentheses cut each operand to one value.
//!
//! ```text
//!  a, b = 2, f()       becomes    a, b = __values( 2, f())
//!  a = b .. 1 .. f()   becomes    a = __join(( b ),( 1 ),( f()))
//! ```
//!
//! An expression has no closing token. It ends where a word or a `;` follows a complete operand, or where
//! a `(` follows one that cannot be called, such as `nil` or `{}`.

use super::dialect::{is_of_name, tokens};

/// The keywords that an operand cannot end with.
const OPEN_KEYWORDS: [&str; 17] = [
    "and", "break", "do", "else", "elseif", "for", "function", "if", "in", "local", "not", "or",
    "repeat", "return", "then", "until", "while",
];

/// A change of the text. Changes at the same offset are made in this order, so that the calls nest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum TextEdit {
    EndChain,
    EndValues,
    /// Without a `;`, the `(` that begins the next statement would call the result of the inserted call.
    EndStatement,
    BeginValues,
    BeginChain,
    ReplaceDots,
}

impl TextEdit {
    fn text(self) -> &'static str {
        match self {
            Self::EndChain => "))",
            Self::EndValues => ")",
            Self::EndStatement => ";",
            Self::BeginValues => " __values(",
            Self::BeginChain => " __join((",
            Self::ReplaceDots => "),(",
        }
    }
}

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
    /// The offset behind the latest token that no chain of `..` reaches across.
    chain_at: usize,
    /// The offset of each `..` since then.
    dots: Vec<usize>,
}

impl NestingLevel {
    fn end_chain(&mut self, end: usize, edits: &mut Vec<(usize, TextEdit)>) {
        if !self.dots.is_empty() {
            edits.extend([(self.chain_at, TextEdit::BeginChain), (end, TextEdit::EndChain)]);
            edits.extend(self.dots.drain(..).map(|at| (at, TextEdit::ReplaceDots)));
        }
    }

    fn end_statement(&mut self, end: usize, edits: &mut Vec<(usize, TextEdit)>) {
        self.end_chain(end, edits);
        if let Some(start) = self.values_at.take().filter(|_| self.has_several_values) {
            edits.extend([(start, TextEdit::BeginValues), (end, TextEdit::EndValues)]);
        }
    }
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

/// Whether a token separates expressions, or is an operator that binds more loosely than `..`.
fn separates_chains(token: &[u8]) -> bool {
    match token {
        b"," | b";" | b"=" | b"==" | b"~=" | b"<" | b"<=" | b">" | b">=" => true,
        b"function" | b"not" => false,
        word => OPEN_KEYWORDS.iter().any(|open| open.as_bytes() == word),
    }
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

/// The edits that the text needs, with their offsets, in no order.
fn edits(text: &[u8]) -> Vec<(usize, TextEdit)> {
    let mut all = Vec::new();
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
        if let Some(end) = operand_end {
            if ends_statement(token) {
                level.end_statement(end, &mut all);
            } else if token == b"(" && !follows_callable {
                level.end_statement(end, &mut all);
                all.push((end, TextEdit::EndStatement));
            } else if separates_chains(token) || matches!(token, b")" | b"]" | b"}") {
                level.end_chain(end, &mut all);
            }
        }
        let is_argument = if token == b"}" { level.follows_callable } else { follows_callable };
        match token {
            b"=" if !level.is_table && names != NameList::AfterName => {
                level = NestingLevel { values_at: Some(offset), ..NestingLevel::default() };
            }
            b"," => level.has_several_values = true,
            b".." => level.dots.push(offset - token.len()),
            b"(" | b"[" | b"{" | b"do" | b"function" | b"if" => {
                let inner = NestingLevel {
                    is_table: token == b"{",
                    follows_callable,
                    chain_at: offset,
                    ..NestingLevel::default()
                };
                outer_levels.push(std::mem::replace(&mut level, inner));
            }
            b")" | b"]" | b"}" | b"end" => level = outer_levels.pop().unwrap_or_default(),
            _ => {}
        }
        if separates_chains(token) {
            level.chain_at = offset;
        }
        names = names.after(token);
        operand_end = ends_operand(token).then_some(offset);
        follows_callable = is_callable(token, is_argument);
    }
    if let Some(end) = operand_end {
        level.end_statement(end, &mut all);
    }
    all
}

/// Passes each chain of `..`, and the values of each assignment that has several, through a call.
/// The text must compile. Every token stays on its line.
pub(super) fn rewrite(text: &[u8]) -> Vec<u8> {
    let mut edits = edits(text);
    // An inner expression ends before the outer one, so its edits were found first.
    edits.sort_unstable();
    let mut out = Vec::with_capacity(text.len());
    let mut copied = 0;
    for (offset, edit) in edits {
        out.extend_from_slice(&text[copied..offset]);
        out.extend_from_slice(edit.text().as_bytes());
        copied = if edit == TextEdit::ReplaceDots { offset + "..".len() } else { offset };
    }
    out.extend_from_slice(&text[copied..]);
    out
}

#[cfg(test)]
#[test]
fn only_chains_and_assignments_of_several_values_are_rewritten() {
    // « and » mark the call around values, and ‹ and › the call around a chain. ¶ marks an added `;`.
    for marked in [
        "a, b =« 1, 2» -- c, d = 3, 4",
        "a, b =« 1., 2.» c, d =«'x', [[y]]»; f(c, d)",
        "a, b =« x == 1 or f(y, z), not t[i, j] and -1e-5» return a, b",
        "if c then a, b =« {x = 1, y; z}, f'x'» else a =« ..., o:m{}» end",
        "a, b =« function(x, y) if x then x, y =« y, x» end end, nil» function f() end",
        "a, b =« {}, {}»¶\n(f)() a, b =« 1, nil»¶ (f)() a, b =« 1, 'x'»¶ (f)() a, b =« 1, f'x'(y){}(z)»",
        "repeat t.a, t[b] =« b --[[,]] , a» until a >= b",
        "local a, b\nc, d =« 1, 2» local function f() a, b =« b, a» end",
        "local a, b = 1, 2 for i = 1, 2 do a, b = f(1, 2) end t = {a = 1, 2; 3} a = 1 b, c = f()",
        "a, b =«‹ x..y›,‹ -1 + 2 .. not f(‹...  ..z›) .. t[‹i..j›]›» return‹ a.b..c:d'e'›",
        "if‹ a..b› ==‹ c..d› and‹ #e..f› then x = {‹a..b›; k =‹ c..{}›} elseif‹ a..b› then end",
        "local a =‹ function() return‹ a..b› end .. 'x'›¶ (f)() while‹ a..b› do end",
        "for i =‹ a..1›,‹ b..2› do repeat x =‹ a --\n..b› until‹ a..b› end",
    ] {
        let text = marked.replace(['«', '»', '‹', '›', '¶'], "");
        let wanted = marked.replace('«', " __values(").replace('»', ")").replace('¶', ";");
        let wanted = wanted.replace('‹', " __join((").replace('›', "))");
        let wanted = wanted.replace("...", "…").replace("..", "),(").replace('…', "...");
        assert_eq!(String::from_utf8(rewrite(text.as_bytes())).unwrap(), wanted);
    }
}
