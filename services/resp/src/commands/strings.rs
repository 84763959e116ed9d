//! Strings and counters.

use bytes::Bytes;

use super::Args;
use super::args::{NOT_A_FLOAT, NOT_AN_INTEGER, SYNTAX};
use super::expiry::{TimeUnit, invalid_time};
use crate::data::{CommandResult, Keyspace, StoredValue, each};
use crate::protocol::Reply;
use crate::protocol::numbers::{float, float_sum, integer};

/// The options of `SET` and `GETEX`.
#[derive(Clone, Copy, Debug, Default)]
pub struct SetOptions {
    /// Whether the key must exist, or must not.
    pub needs_key: Option<bool>,
    /// The new deadline, in milliseconds since 1970.
    pub expires: Option<i64>,
    /// Whether `expires` is on the clock of the key's master, as `EXAT` and `PXAT` give it.
    pub is_absolute: bool,
    /// Whether the reply is the old value.
    pub gets: bool,
    /// `KEEPTTL`, or `PERSIST` of `GETEX`.
    pub has_no_time: bool,
}

/// The command whose options are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OptionsOf {
    Set,
    Getex,
}

/// Whether a command adds its amount to a counter, or subtracts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sign {
    Plus,
    Minus,
}

/// Takes a time, and returns it in milliseconds since 1970.
///
/// # Errors
/// If the time is not a positive integer, or is too large.
pub fn read_deadline(args: &mut Args<'_>, unit: TimeUnit, now: i64) -> CommandResult<i64> {
    let time = Some(args.integer()?).filter(|time| *time > 0);
    time.and_then(|time| unit.deadline(time, now)).ok_or_else(|| invalid_time(args))
}

impl SetOptions {
    /// Reads the options of `SET`.
    ///
    /// # Errors
    /// If the options conflict, or a time is invalid.
    pub fn read(args: Args<'_>, now: i64) -> CommandResult<Self> {
        Self::read_for(OptionsOf::Set, args, now)
    }

    fn read_for(command: OptionsOf, mut args: Args<'_>, now: i64) -> CommandResult<Self> {
        let mut options = Self::default();
        let mut time = None;
        let is_set = command == OptionsOf::Set;
        while let Some(option) = args.option() {
            match (option.as_str(), TimeUnit::of_option(&option)) {
                ("nx", _) if is_set && options.needs_key != Some(true) => {
                    options.needs_key = Some(false);
                }
                ("xx", _) if is_set && options.needs_key != Some(false) => {
                    options.needs_key = Some(true);
                }
                ("get", _) if is_set => options.gets = true,
                ("keepttl", _) if is_set && time.is_none() => options.has_no_time = true,
                ("persist", _) if !is_set && time.is_none() => options.has_no_time = true,
                (_, Some(unit))
                    if !options.has_no_time && time.is_none_or(|(known, _)| known == unit) =>
                {
                    // The time is parsed last, because Redis reports a syntax error first.
                    time = Some((unit, args));
                    args.word()?;
                }
                _ => return Err(SYNTAX.into()),
            }
        }
        options.expires =
            time.map(|(unit, mut args)| read_deadline(&mut args, unit, now)).transpose()?;
        options.is_absolute = time.is_some_and(|(unit, _)| unit.is_absolute());
        Ok(options)
    }

    /// The same options, with the deadline on the front's clock.
    fn for_key(self, keyspace: &mut Keyspace, key: &Bytes) -> CommandResult<Self> {
        let ahead = if self.is_absolute { keyspace.clock_of(key)?.ahead } else { 0 };
        let expires = self.expires.map(|at| at.saturating_sub(ahead));
        Ok(Self { expires, is_absolute: false, ..self })
    }
}

pub(super) fn get(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    Ok(keyspace.string(args.word()?)?.0.into())
}

pub(super) fn set(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let value = args.word()?;
    let options = SetOptions::read(args, keyspace.now)?.for_key(keyspace, key)?;
    let needs_old = options.gets || options.has_no_time || options.needs_key.is_some();
    let old = if needs_old { keyspace.get(key)? } else { None };
    let is_done = options.needs_key.is_none_or(|needs_key| needs_key == old.is_some());
    let reply = if options.gets {
        keyspace.string(key)?.0.into()
    } else {
        is_done.then_some(Reply::OK).into()
    };
    if is_done {
        let kept = old.and_then(|old| old.expires).filter(|_| options.has_no_time);
        keyspace.set_string(key, value, options.expires.or(kept))?;
    }
    Ok(reply)
}

pub(super) fn setex(keyspace: &mut Keyspace, mut args: Args<'_>, unit: TimeUnit) -> CommandResult {
    let key = args.word()?;
    let expires = read_deadline(&mut args, unit, keyspace.now)?;
    keyspace.set_string(key, args.word()?, Some(expires))?;
    Ok(Reply::OK)
}

pub(super) fn getset(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let (old, _) = keyspace.string(key)?;
    keyspace.set_string(key, args.word()?, None)?;
    Ok(old.into())
}

pub(super) fn getdel(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let (old, _) = keyspace.string(key)?;
    if old.is_some() {
        keyspace.set(key, None)?;
    }
    Ok(old.into())
}

pub(super) fn getex(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let options = SetOptions::read_for(OptionsOf::Getex, args, keyspace.now);
    // Redis checks the options' syntax first, then the key, and then the time.
    let is_malformed = options.as_ref().is_err_and(|error| *error == SYNTAX.into());
    let text = if is_malformed { None } else { keyspace.string(key)?.0 };
    if !is_malformed && text.is_none() {
        return Ok(Reply::Null);
    }
    let SetOptions { expires, has_no_time, .. } = options?.for_key(keyspace, key)?;
    let old = keyspace.get(key)?.unwrap_or_default();
    let changes = has_no_time || expires.is_some();
    if changes && old.expires != expires {
        keyspace.set(key, Some(StoredValue { expires, ..old }))?;
    }
    Ok(text.into())
}

pub(super) fn mget(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    Ok(Reply::list(each(args.rest, |key| keyspace.string_if_any(key))?))
}

pub(super) fn mset(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    for [key, value] in args.pairs()? {
        keyspace.set_string(key, value, None)?;
    }
    Ok(Reply::OK)
}

/// `MSETNX` and `SETNX`.
pub(super) fn msetnx(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    let old = keyspace.get_all(args.pairs()?.iter().map(|[key, _]| key))?;
    if old.iter().all(Option::is_none) {
        mset(keyspace, args).map(|_| true.into())
    } else {
        Ok(false.into())
    }
}

pub(super) fn append(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let len = keyspace.string_len(key)?;
    let more = args.word()?;
    // Appending nothing still creates an absent key.
    if more.is_empty() {
        let object = keyspace.get(key)?.unwrap_or_default();
        keyspace.set(key, Some(object))?;
    } else {
        keyspace.patch_string(key, len, more)?;
    }
    Ok((len + more.len()).into())
}

pub(super) fn strlen(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    Ok(keyspace.string_len(args.word()?)?.into())
}

pub(super) fn getrange(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let start = args.integer()?;
    let stop = args.integer()?;
    let len = keyspace.string_len(key)? as i64;
    let position = |at: i64| if at < 0 { (at + len).max(0) } else { at };
    let first = position(start);
    let last = position(stop).min(len - 1);
    // Two negative positions may both be clamped to 0, which would hide that they are reversed.
    Ok(if first > last || (start < 0 && stop < start) {
        "".into()
    } else {
        keyspace.substring(key, first as usize..last as usize + 1)?.into()
    })
}

pub(super) fn setrange(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let offset = args.integer()?;
    let patch = args.word()?;
    let offset = usize::try_from(offset).map_err(|_| "offset is out of range")?;
    if !patch.is_empty() {
        keyspace.patch_string(key, offset, patch)?;
    }
    Ok(keyspace.string_len(key)?.into())
}

/// Parses the signed increment of a counter. The amount follows the key, and defaults to 1.
///
/// # Errors
/// If the amount is not an integer, or cannot be negated.
pub fn read_increment(mut args: Args<'_>, sign: Sign) -> CommandResult<i64> {
    let amount = if args.rest.is_empty() { 1 } else { args.integer()? };
    match sign {
        Sign::Plus => Ok(amount),
        Sign::Minus => Ok(amount.checked_neg().ok_or("decrement would overflow")?),
    }
}

pub(super) fn sum(left: i64, right: i64) -> CommandResult<i64> {
    Ok(left.checked_add(right).ok_or("increment or decrement would overflow")?)
}

pub(super) fn finite_sum(left: &[u8], right: &[u8]) -> CommandResult<Bytes> {
    Ok(float_sum(left, right).ok_or("increment would produce NaN or Infinity")?.into())
}

pub(super) fn incr(keyspace: &mut Keyspace, mut args: Args<'_>, sign: Sign) -> CommandResult {
    let key = args.word()?;
    let amount = read_increment(args, sign)?;
    let (old, expires) = keyspace.string(key)?;
    let new = sum(old.map_or(Some(0), |old| integer(&old)).ok_or(NOT_AN_INTEGER)?, amount)?;
    keyspace.set(key, Some(StoredValue::counter(new, expires)))?;
    Ok(new.into())
}

pub(super) fn incrbyfloat(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let (old, expires) = keyspace.string(key)?;
    let old = old.unwrap_or_else(|| "0".into());
    let amount = args.word()?;
    // A malformed number has another error than a sum that is not finite.
    float(&old).and(float(amount)).ok_or(NOT_A_FLOAT)?;
    let new = finite_sum(&old, amount)?;
    keyspace.set_string(key, &new, expires)?;
    Ok(new.into())
}
