//! Times to live.

use bytes::Bytes;

use super::{Args, excerpt};
use crate::data::{CommandResult, Keyspace, Stop, StoredValue};
use crate::protocol::Reply;

/// The unit and origin of a time argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeUnit {
    /// Seconds from now.
    Seconds,
    /// Milliseconds from now.
    Millis,
    /// Seconds since 1970.
    UnixSeconds,
    /// Milliseconds since 1970.
    UnixMillis,
}

impl TimeUnit {
    pub(super) fn of_option(option: &str) -> Option<Self> {
        match option {
            "ex" => Some(Self::Seconds),
            "px" => Some(Self::Millis),
            "exat" => Some(Self::UnixSeconds),
            "pxat" => Some(Self::UnixMillis),
            _ => None,
        }
    }

    /// The milliseconds of one unit.
    pub(super) fn millis(self) -> i64 {
        match self {
            Self::Seconds | Self::UnixSeconds => 1_000,
            Self::Millis | Self::UnixMillis => 1,
        }
    }

    /// The origin of this unit, in milliseconds since 1970.
    pub(super) fn origin(self, now: i64) -> i64 {
        match self {
            Self::Seconds | Self::Millis => now,
            Self::UnixSeconds | Self::UnixMillis => 0,
        }
    }

    /// Whether it counts from 1970.
    pub(super) fn is_absolute(self) -> bool {
        matches!(self, Self::UnixSeconds | Self::UnixMillis)
    }

    /// The milliseconds by which times in this unit are ahead of the deadlines in the keyspace. An absolute
    /// time is one on the clock of the key's master, and a deadline one on the front's clock.
    pub(super) fn ahead(self, keyspace: &mut Keyspace, key: &Bytes) -> CommandResult<i64> {
        Ok(if self.is_absolute() { keyspace.clock_of(key)?.ahead } else { 0 })
    }

    pub(super) fn deadline(self, time: i64, now: i64) -> Option<i64> {
        time.checked_mul(self.millis())?.checked_add(self.origin(now))
    }
}

pub(super) fn invalid_time(args: &Args<'_>) -> Stop {
    format!("invalid expire time in '{}' command", args.name).into()
}

pub(super) fn expire(keyspace: &mut Keyspace, mut args: Args<'_>, unit: TimeUnit) -> CommandResult {
    let key = args.word()?;
    // Redis checks the options before the time that precedes them.
    let mut given = [false; 4];
    for word in &args.rest[1..] {
        let at = ["nx", "xx", "gt", "lt"]
            .iter()
            .position(|option| word.eq_ignore_ascii_case(option.as_bytes()));
        given[at.ok_or_else(|| format!("Unsupported option {}", excerpt(word)))?] = true;
    }
    let [nx, xx, gt, lt] = given;
    if nx && (xx || gt || lt) {
        return Err("NX and XX, GT or LT options at the same time are not compatible".into());
    } else if gt && lt {
        return Err("GT and LT options at the same time are not compatible".into());
    }
    let new = unit.deadline(args.integer()?, keyspace.now);
    let new = new.ok_or_else(|| invalid_time(&args))?.saturating_sub(unit.ahead(keyspace, key)?);
    let applies = |old: &StoredValue| match old.expires {
        Some(old) => !(nx || (gt && new <= old) || (lt && new >= old)),
        None => !(xx || gt),
    };
    let Some(old) = keyspace.get(key)?.filter(applies) else {
        return Ok(false.into());
    };
    keyspace.set(key, Some(StoredValue { expires: Some(new), ..old }))?;
    Ok(true.into())
}

/// Returns when a key expires: -1 if it never does, and -2 if it is absent.
pub(super) fn ttl(keyspace: &mut Keyspace, mut args: Args<'_>, unit: TimeUnit) -> CommandResult {
    let key = args.word()?;
    let Some(object) = keyspace.get(key)? else {
        return Ok(Reply::Integer(-2));
    };
    let Some(expires) = object.expires else {
        return Ok(Reply::Integer(-1));
    };
    let expires = expires.saturating_add(unit.ahead(keyspace, key)?);
    let millis = (expires - unit.origin(keyspace.now)).max(0);
    let rounded = millis.saturating_add(unit.millis() / 2) / unit.millis();
    Ok(rounded.into())
}

pub(super) fn persist(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let Some(old) = keyspace.get(key)?.filter(|old| old.expires.is_some()) else {
        return Ok(false.into());
    };
    keyspace.set(key, Some(StoredValue { expires: None, ..old }))?;
    Ok(true.into())
}
