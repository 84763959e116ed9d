//! The arguments of a command, read from left to right.

use std::fmt::Display;
use std::ops::Range;

use bytes::Bytes;

use super::name::CommandName;
use crate::data::{CommandResult, Stop};
use crate::limits::DATABASES;
use crate::protocol::numbers::{float, integer};

/// Maximum bytes of client input that an error message quotes.
pub(super) const MAX_EXCERPT: usize = 128;
/// Maximum length of an option's name.
const MAX_OPTION: usize = 32;
pub(super) const SYNTAX: &str = "syntax error";
pub(super) const NOT_AN_INTEGER: &str = "value is not an integer or out of range";
pub(super) const NOT_A_FLOAT: &str = "value is not a valid float";
pub(super) const NOT_POSITIVE: &str = "value is out of range, must be positive";

/// A cursor over the remaining arguments of a request.
#[derive(Clone, Copy, Debug)]
pub struct Args<'r> {
    /// The command's name, for errors.
    pub name: CommandName,
    /// The arguments that were not taken.
    pub rest: &'r [Bytes],
}

/// The error for a wrong number of arguments.
#[must_use]
pub fn wrong_arity(name: impl Display) -> Stop {
    format!("wrong number of arguments for '{name}' command").into()
}

/// The error for a subcommand that is not among the `known`, or has a wrong number of arguments.
#[must_use]
pub fn wrong_subcommand(name: CommandName, subcommand: &str, known: &str) -> Stop {
    if known.split(' ').any(|candidate| candidate.eq_ignore_ascii_case(subcommand)) {
        return wrong_arity(format_args!("{name}|{subcommand}"));
    }
    let name = name.to_string().to_uppercase();
    format!("unknown subcommand '{subcommand}'. Ramkeep's {name} has only: {known}").into()
}

/// The first bytes of an argument, for an error message.
#[must_use]
pub fn excerpt(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(MAX_EXCERPT)]).into_owned()
}

/// The arguments of `LMPOP` and `ZMPOP`.
pub(super) struct MultiPop<'r, E> {
    pub(super) keys: &'r [Bytes],
    pub(super) end: E,
    pub(super) count: u64,
}

/// The ranks from `start` to `stop` among `len`. Negative ones count from the end.
pub(super) fn ranks(start: i64, stop: i64, len: u64) -> Range<u64> {
    let position = |at: i64| i128::from(at) + if at < 0 { i128::from(len) } else { 0 };
    let clamped = |at: i128| at.clamp(0, len.into()) as u64;
    let start = clamped(position(start));
    let end = clamped(position(stop) + 1);
    start..end.max(start)
}

impl<'r> Args<'r> {
    /// All arguments of a request.
    #[must_use]
    pub fn new(name: CommandName, request: &'r [Bytes]) -> Self {
        Self { name, rest: &request[1..] }
    }

    /// The next argument.
    ///
    /// # Errors
    /// If there is none.
    pub fn word(&mut self) -> CommandResult<&'r Bytes> {
        Ok(self.rest.split_off_first().ok_or(SYNTAX)?)
    }

    /// The next argument in lower case, if there is one.
    pub fn option(&mut self) -> Option<String> {
        let word = self.rest.split_off_first()?;
        Some(String::from_utf8_lossy(&word[..word.len().min(MAX_OPTION)]).to_ascii_lowercase())
    }

    /// Takes the next argument if it is this option.
    pub fn takes(&mut self, option: &str) -> bool {
        let is_it =
            self.rest.first().is_some_and(|word| word.eq_ignore_ascii_case(option.as_bytes()));
        self.rest = &self.rest[usize::from(is_it)..];
        is_it
    }

    /// The next argument as a number.
    ///
    /// # Errors
    /// If the argument is missing or is not an integer.
    pub fn integer(&mut self) -> CommandResult<i64> {
        Ok(integer(self.word()?).ok_or(NOT_AN_INTEGER)?)
    }

    /// Takes an integer of at least `minimum`. `cause` is the error for any other argument.
    pub(super) fn at_least(&mut self, minimum: u64, cause: &str) -> CommandResult<u64> {
        let number = integer(self.word()?).and_then(|number| u64::try_from(number).ok());
        Ok(number.filter(|number| *number >= minimum).ok_or(cause)?)
    }

    /// Takes the optional count at the end of a request.
    pub(super) fn last_count(&mut self) -> CommandResult<Option<u64>> {
        (!self.rest.is_empty()).then(|| self.at_least(0, NOT_POSITIVE)).transpose()
    }

    pub(super) fn float(&mut self) -> CommandResult<f64> {
        Ok(float(self.word()?).ok_or(NOT_A_FLOAT)?)
    }

    pub(super) fn db(&mut self) -> CommandResult<u8> {
        let db = u8::try_from(self.integer()?).ok().filter(|db| *db < DATABASES);
        Ok(db.ok_or("DB index is out of range")?)
    }

    /// The next `count` arguments; `cause` is the error if there are fewer.
    pub(super) fn words(&mut self, count: u64, cause: &str) -> CommandResult<&'r [Bytes]> {
        Ok(self.rest.split_off(..count as usize).ok_or(cause)?)
    }

    /// The remaining arguments, as pairs.
    pub(super) fn pairs(&self) -> CommandResult<&'r [[Bytes; 2]]> {
        match self.rest.as_chunks() {
            (pairs, []) => Ok(pairs),
            _ => Err(self.wrong_arity()),
        }
    }

    /// Takes the next argument, which must be one of `options`, and returns its value.
    pub(super) fn one_of<T: Copy>(&mut self, options: &[(&str, T)]) -> CommandResult<T> {
        let (_, meaning) = options.iter().find(|(option, _)| self.takes(option)).ok_or(SYNTAX)?;
        Ok(*meaning)
    }

    /// Checks that at most `count` arguments are left.
    pub(super) fn at_most(&self, count: usize) -> CommandResult<()> {
        if self.rest.len() > count {
            return Err(SYNTAX.into());
        }
        Ok(())
    }

    /// Checks that nothing is left.
    pub fn end(&self) -> CommandResult<()> {
        self.at_most(0)
    }

    /// The error for a wrong number of arguments.
    #[must_use]
    pub fn wrong_arity(&self) -> Stop {
        wrong_arity(self.name)
    }

    /// The keys, the end and the count of `LMPOP` and `ZMPOP`. `ends` names the two ends.
    pub(super) fn multi_pop<E: Copy>(
        mut self,
        ends: &[(&str, E)],
    ) -> CommandResult<MultiPop<'r, E>> {
        let count = self.at_least(1, "numkeys should be greater than 0")?;
        let keys = self.words(count, SYNTAX)?;
        let end = self.one_of(ends)?;
        let count = if self.takes("count") {
            self.at_least(1, "count should be greater than 0")?
        } else {
            1
        };
        self.end()?;
        Ok(MultiPop { keys, end, count })
    }
}
