//! Times to live.

use super::{Args, shown};
use crate::data::{Keyspace, Ran, Stop, StoredValue};

/// How a command gives a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TimeUnit {
    millis: i64,
    /// Whether it counts from 1970, and not from now.
    is_absolute: bool,
}

impl TimeUnit {
    pub(super) fn of_command(name: &str) -> Self {
        let millis = if name.starts_with('p') { 1 } else { 1_000 };
        Self { millis, is_absolute: name.ends_with("at") || name.ends_with("time") }
    }

    pub(super) fn of_option(option: &str) -> Option<Self> {
        matches!(option, "ex" | "px" | "exat" | "pxat").then(|| Self::of_command(option))
    }

    pub(super) fn deadline(self, time: i64, now: i64) -> Option<i64> {
        time.checked_mul(self.millis)?.checked_add(if self.is_absolute { 0 } else { now })
    }
}

pub(super) fn invalid_time(args: &Args<'_>) -> Stop {
    format!("invalid expire time in '{}' command", args.name).into()
}

pub(super) fn expire(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let key = args.word()?;
    let mut time = args;
    let mut given = [false; 4];
    for word in &args.rest[1..] {
        let at = ["nx", "xx", "gt", "lt"]
            .iter()
            .position(|one| word.eq_ignore_ascii_case(one.as_bytes()));
        given[at.ok_or_else(|| format!("Unsupported option {}", shown(word)))?] = true;
    }
    let [nx, xx, gt, lt] = given;
    if nx && (xx || gt || lt) {
        return Err("NX and XX, GT or LT options at the same time are not compatible".into());
    } else if gt && lt {
        return Err("GT and LT options at the same time are not compatible".into());
    }
    let new = TimeUnit::of_command(args.name).deadline(time.integer()?, keyspace.now);
    let new = new.ok_or_else(|| invalid_time(&args))?;
    let applies = |old: &StoredValue| match old.expires {
        Some(old) => !(nx || (gt && new <= old) || (lt && new >= old)),
        None => !(xx || gt),
    };
    let Some(old) = keyspace.get(key)?.filter(applies) else {
        return Ok(false.into());
    };
    keyspace.set(key, Some(StoredValue { expires: Some(new), ..old })).map(|()| true.into())
}

/// Also `PTTL`, `EXPIRETIME` and `PEXPIRETIME`.
pub(super) fn ttl(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let TimeUnit { millis, is_absolute } = TimeUnit::of_command(args.name);
    let since = if is_absolute { 0 } else { keyspace.now };
    let left = |at: i64| (at - since).max(0).saturating_add(millis / 2) / millis;
    Ok(keyspace.get(args.word()?)?.map_or(-2, |object| object.expires.map_or(-1, left)).into())
}

pub(super) fn persist(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let key = args.word()?;
    let Some(old) = keyspace.get(key)?.filter(|old| old.expires.is_some()) else {
        return Ok(false.into());
    };
    keyspace.set(key, Some(StoredValue { expires: None, ..old })).map(|()| true.into())
}
