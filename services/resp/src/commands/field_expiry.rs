//! The times to live of hash fields: `HEXPIRE` and its family.

use bytes::Bytes;

use super::args::{Args, excerpt};
use super::blocking::internal;
use super::expiry::{TimeUnit, invalid_time};
use super::hashes::{update, update_keeping_ttl, value};
use super::{Command, KeyEffect, Keys};
use crate::data::{Collection, CommandResult, KeyType, Keyspace, each};
use crate::limits::MAX_FIELD_DEADLINE;
use crate::protocol::Reply;

/// The replies for one field.
const NO_FIELD: i64 = -2;
const NO_DEADLINE: i64 = -1;
const NOT_APPLIED: i64 = 0;
const APPLIED: i64 = 1;
const DELETED: i64 = 2;

/// Whether a field's deadline, if it has one, may be replaced by a new one.
type DeadlineCondition = fn(Option<i64>, i64) -> bool;

const CONDITIONS: [(&str, DeadlineCondition); 4] = [
    ("nx", |old, _| old.is_none()),
    ("xx", |old, _| old.is_some()),
    ("gt", |old, new| old.is_some_and(|old| new > old)),
    ("lt", |old, new| old.is_none_or(|old| new < old)),
];
const UNITS: [(&str, TimeUnit); 4] = [
    ("ex", TimeUnit::Seconds),
    ("px", TimeUnit::Millis),
    ("exat", TimeUnit::UnixSeconds),
    ("pxat", TimeUnit::UnixMillis),
];

const NO_FIELDS: &str = "Mandatory argument FIELDS is missing or not at the right position";
const WRONG_COUNT: &str = "The `numfields` parameter must match the number of arguments";

/// An internal command that takes a key and a number, and removes up to so many overdue fields of that hash.
/// It answers whether more are left.
pub static PURGE_FIELDS: Command = internal(KeyEffect::Removes, Keys::Until(1, 1), purge);

fn purge(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let hash = Collection::open(keyspace, args.word()?, KeyType::Hash)?;
    Ok(hash.save_purged(keyspace, args.integer()?.unsigned_abs())?.into())
}

/// The words after `FIELDS count`, of which each field has `width`, and the options on both sides of them.
fn read_fields_and_options(args: Args<'_>, width: u64) -> CommandResult<(&[Bytes], Vec<Bytes>)> {
    let at =
        args.rest.iter().position(|word| word.eq_ignore_ascii_case(b"fields")).ok_or(NO_FIELDS)?;
    let mut behind = Args { rest: &args.rest[at + 1..], ..args };
    let count = behind.at_least(1, "Number of fields must be a positive integer")?;
    let (fields, after) =
        behind.rest.split_at_checked(count.saturating_mul(width) as usize).ok_or(WRONG_COUNT)?;
    Ok((fields, [&args.rest[..at], after].concat()))
}

/// The fields of a command without options.
fn read_fields(args: Args<'_>) -> CommandResult<&[Bytes]> {
    let (fields, options) = read_fields_and_options(args, 1)?;
    refuse_rest(Args { rest: &options, ..args }).map(|()| fields)
}

/// Refuses a word that is neither a counted field nor a valid option.
fn refuse_rest(options: Args<'_>) -> CommandResult<()> {
    let Some(word) = options.rest.first() else { return Ok(()) };
    Err(format!("unexpected argument '{}': it is unknown, conflicts with another option, or is not counted by `numfields`", excerpt(word)).into())
}

fn read_time(args: &mut Args<'_>, unit: TimeUnit, now: i64) -> CommandResult<i64> {
    let time = args.integer()?;
    if time < 0 {
        return Err("invalid expire time, must be >= 0".into());
    }
    unit.deadline(time, now)
        .filter(|at| *at <= MAX_FIELD_DEADLINE)
        .ok_or_else(|| invalid_time(args))
}

/// The deadline of an option such as `EX 10`, if one follows.
fn read_time_option(
    keyspace: &mut Keyspace,
    hash: &mut Collection,
    args: &mut Args<'_>,
) -> CommandResult<Option<i64>> {
    args.one_of(&UNITS).ok().map(|unit| read_time(args, unit, hash.now(keyspace)?)).transpose()
}

/// Runs `change` for each field with its value, in order, and saves the hash.
fn change_each<T: Into<Reply>>(
    keyspace: &mut Keyspace,
    mut hash: Collection,
    fields: &[Bytes],
    change: impl Fn(&mut Keyspace, &mut Collection, &Bytes, Option<Bytes>) -> CommandResult<T>,
) -> CommandResult {
    hash.get_all(keyspace, fields)?;
    let mut replies = Vec::with_capacity(fields.len());
    for field in fields {
        let old = hash.get(keyspace, field)?.map(value);
        replies.push(change(keyspace, &mut hash, field, old)?.into());
    }
    hash.save(keyspace)?;
    Ok(Reply::Array(replies))
}

pub(super) fn hexpire(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    unit: TimeUnit,
) -> CommandResult {
    let mut hash = Collection::open(keyspace, args.word()?, KeyType::Hash)?;
    let now = hash.now(keyspace)?;
    let new = read_time(&mut args, unit, now)?;
    let (fields, options) = read_fields_and_options(args, 1)?;
    let mut options = Args { rest: &options, ..args };
    let applies = options.one_of(&CONDITIONS).unwrap_or(|_, _| true);
    refuse_rest(options)?;
    change_each(keyspace, hash, fields, |keyspace, hash, field, old| {
        if old.is_none() {
            return Ok(NO_FIELD);
        } else if !applies(hash.deadline(keyspace, field)?, new) {
            return Ok(NOT_APPLIED);
        }
        hash.set_deadline(keyspace, field, Some(new))?;
        Ok(if new > now { APPLIED } else { DELETED })
    })
}

pub(super) fn httl(keyspace: &mut Keyspace, mut args: Args<'_>, unit: TimeUnit) -> CommandResult {
    let mut hash = Collection::open(keyspace, args.word()?, KeyType::Hash)?;
    let times = each(read_fields(args)?, |field| {
        Ok(match (hash.get(keyspace, field)?, hash.deadline(keyspace, field)?) {
            (None, _) => NO_FIELD,
            (Some(_), None) => NO_DEADLINE,
            (Some(_), Some(at)) => {
                at.saturating_add(unit.millis() - 1 - unit.origin(hash.now(keyspace)?))
                    / unit.millis()
            }
        })
    })?;
    Ok(Reply::list(times))
}

pub(super) fn hpersist(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let hash = Collection::open(keyspace, args.word()?, KeyType::Hash)?;
    change_each(keyspace, hash, read_fields(args)?, |keyspace, hash, field, old| {
        match (old, hash.deadline(keyspace, field)?) {
            (None, _) => Ok(NO_FIELD),
            (Some(_), None) => Ok(NO_DEADLINE),
            (Some(_), Some(_)) => hash.set_deadline(keyspace, field, None).map(|()| APPLIED),
        }
    })
}

pub(super) fn hgetex(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let mut hash = Collection::open(keyspace, args.word()?, KeyType::Hash)?;
    let (fields, options) = read_fields_and_options(args, 1)?;
    let mut options = Args { rest: &options, ..args };
    let new = read_time_option(keyspace, &mut hash, &mut options)?;
    let changes = new.is_some() || options.takes("persist");
    refuse_rest(options)?;
    change_each(keyspace, hash, fields, |keyspace, hash, field, old| {
        if changes && old.is_some() {
            hash.set_deadline(keyspace, field, new)?;
        }
        Ok(old)
    })
}

pub(super) fn hgetdel(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let hash = Collection::open(keyspace, args.word()?, KeyType::Hash)?;
    change_each(keyspace, hash, read_fields(args)?, |keyspace, hash, field, old| {
        hash.set(keyspace, field, None).map(|_| old)
    })
}

pub(super) fn hsetex(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    const EXISTENCE: [(&str, bool); 2] = [("fnx", false), ("fxx", true)];
    let mut hash = Collection::open(keyspace, args.word()?, KeyType::Hash)?;
    let (pairs, options) = read_fields_and_options(args, 2)?;
    let mut options = Args { rest: &options, ..args };
    let must_exist = options.one_of(&EXISTENCE).ok();
    let deadline = read_time_option(keyspace, &mut hash, &mut options)?;
    let keeps_ttl = deadline.is_none() && options.takes("keepttl");
    let must_exist = must_exist.or_else(|| options.one_of(&EXISTENCE).ok());
    refuse_rest(options)?;
    let (pairs, _) = pairs.as_chunks();
    let old = hash.get_all(keyspace, pairs.iter().map(|[field, _]| field))?;
    if old.iter().any(|old| must_exist == Some(old.is_none())) {
        return Ok(false.into());
    }
    for [field, new] in pairs {
        if keeps_ttl {
            update_keeping_ttl(keyspace, &mut hash, field, |_| Ok(Some(new.clone())))?;
        } else {
            update(keyspace, &mut hash, field, |_| Ok(Some(new.clone())))?;
            hash.set_deadline(keyspace, field, deadline)?;
        }
    }
    hash.save(keyspace)?;
    Ok(true.into())
}
