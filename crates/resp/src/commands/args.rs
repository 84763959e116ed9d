//! The arguments of a command, read from left to right.

use std::ops::Range;

use bytes::Bytes;

use super::{Command, wrong_arity};
use crate::data::{Ran, Stop};
use crate::limits::DATABASES;
use crate::protocol::numbers::{float, integer};

/// No option is longer.
const MAX_OPTION: usize = 32;
pub(super) const SYNTAX: &str = "syntax error";
pub(super) const NOT_AN_INTEGER: &str = "value is not an integer or out of range";
pub(super) const NOT_A_FLOAT: &str = "value is not a valid float";
pub(super) const NOT_POSITIVE: &str = "value is out of range, must be positive";

/// What is left of a request.
#[derive(Clone, Copy, Debug)]
pub struct Args<'r> {
    /// The command's name, in lower case.
    pub name: &'static str,
    /// The arguments that were not taken.
    pub rest: &'r [Bytes],
}

/// The ranks from `start` to `stop` among `len`. Negative ones count from the end.
pub(super) fn ranks(start: i64, stop: i64, len: u64) -> Range<u64> {
    let place = |at: i64| i128::from(at) + if at < 0 { i128::from(len) } else { 0 };
    let [start, end] = [place(start), place(stop) + 1].map(|at| at.clamp(0, len.into()) as u64);
    start..end.max(start)
}

impl<'r> Args<'r> {
    /// All arguments of a request.
    #[must_use]
    pub fn new(command: &Command, request: &'r [Bytes]) -> Self {
        Self { name: command.name, rest: &request[1..] }
    }

    /// The next argument.
    ///
    /// # Errors
    /// If there is none.
    pub fn word(&mut self) -> Ran<&'r Bytes> {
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
    /// If it is none.
    pub fn integer(&mut self) -> Ran<i64> {
        Ok(integer(self.word()?).ok_or(NOT_AN_INTEGER)?)
    }

    /// A number from `least` on; `cause` is the error for anything else.
    pub(super) fn at_least(&mut self, least: u64, cause: &str) -> Ran<u64> {
        let number = integer(self.word()?).and_then(|number| u64::try_from(number).ok());
        Ok(number.filter(|number| *number >= least).ok_or(cause)?)
    }

    /// The count that may end a request.
    pub(super) fn last_count(&mut self) -> Ran<Option<u64>> {
        (!self.rest.is_empty()).then(|| self.at_least(0, NOT_POSITIVE)).transpose()
    }

    pub(super) fn float(&mut self) -> Ran<f64> {
        Ok(float(self.word()?).ok_or(NOT_A_FLOAT)?)
    }

    pub(super) fn db(&mut self) -> Ran<u8> {
        let db = u8::try_from(self.integer()?).ok().filter(|db| *db < DATABASES);
        Ok(db.ok_or("DB index is out of range")?)
    }

    /// The next `count` arguments; `cause` is the error if there are fewer.
    pub(super) fn words(&mut self, count: u64, cause: &str) -> Ran<&'r [Bytes]> {
        Ok(self.rest.split_off(..count as usize).ok_or(cause)?)
    }

    /// All that is left, as pairs.
    pub(super) fn pairs(&self) -> Ran<&'r [[Bytes; 2]]> {
        match self.rest.as_chunks() {
            (pairs, []) => Ok(pairs),
            _ => Err(self.wrong_arity()),
        }
    }

    /// One of two options: false for the first.
    pub(super) fn either(&mut self, first: &str, second: &str) -> Ran<bool> {
        let is_second = self.takes(second);
        Ok((is_second || self.takes(first)).then_some(is_second).ok_or(SYNTAX)?)
    }

    /// Checks that nothing is left.
    ///
    /// # Errors
    /// If something is.
    pub fn end(&self) -> Ran<()> {
        Ok(self.rest.is_empty().then_some(()).ok_or(SYNTAX)?)
    }

    /// The error for a wrong number of arguments.
    #[must_use]
    pub fn wrong_arity(&self) -> Stop {
        wrong_arity(self.name)
    }

    /// The keys, the end and the count of `LMPOP` and `ZMPOP`. `ends` names the two ends.
    pub(super) fn multi_pop(mut self, ends: [&str; 2]) -> Ran<(&'r [Bytes], bool, u64)> {
        let count = self.at_least(1, "numkeys should be greater than 0")?;
        let keys = self.words(count, SYNTAX)?;
        let is_second = self.either(ends[0], ends[1])?;
        let count = match self.takes("count") {
            true => self.at_least(1, "count should be greater than 0")?,
            false => 1,
        };
        self.end().map(|()| (keys, is_second, count))
    }
}
