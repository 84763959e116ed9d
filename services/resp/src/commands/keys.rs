//! Commands on keys of any type, and on whole databases.

use std::ops::Range;

use bytes::Bytes;
use ramkeep_wire::limits::MAX_TRANSACTION_KEYS;

use super::args::SYNTAX;
use super::members::{ScanOptions, ScanSubject, scan_reply};
use super::{Args, wrong_subcommand};
use crate::data::{
    Collection, CommandResult, KeyListing, KeyType, Keyspace, OBJECT_HEADER, Pattern, StoredValue,
    each,
};
use crate::limits::DATABASES;
use crate::protocol::Reply;
use crate::protocol::numbers::integer;

const SAME_OBJECT: &str = "source and destination objects are the same";
/// Maximum length of a string whose encoding Redis reports as `embstr`.
const MAX_EMBSTR_LEN: usize = 44;
/// Number of adjacent keys among which `RANDOMKEY` chooses, because the gaps between keys differ.
const RANDOM_CANDIDATES: u64 = 16;
/// Default and maximum number of leaves that `MEMORY USAGE` samples.
const DEFAULT_SAMPLES: u64 = 5;
const MAX_SAMPLES: u64 = 4_096;

/// What a command does if the key or field that it would set exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Existing {
    Overwrite,
    Keep,
}

/// Which databases a flush empties.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushScope {
    /// The connection's selected database.
    Selected,
    Every,
}

impl FlushScope {
    /// The numbers of these databases.
    pub(crate) fn databases(self, selected: u8) -> Range<u8> {
        match self {
            Self::Selected => selected..selected + 1,
            Self::Every => 0..DATABASES,
        }
    }
}

pub(super) fn del(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    let mut removed = 0_u64;
    for key in args.rest {
        if keyspace.get(key)?.is_some() {
            keyspace.set(key, None)?;
            removed += 1;
        }
    }
    Ok(removed.into())
}

pub(super) fn exists(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    Ok(keyspace.get_all(args.rest)?.iter().flatten().count().into())
}

pub(super) fn kind(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let name = keyspace.get(args.word()?)?.map_or("none", |object| object.kind().name());
    Ok(Reply::Status(name.into()))
}

pub(super) fn rename(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    existing: Existing,
) -> CommandResult {
    let from = args.word()?;
    let to = args.word()?;
    let overwrites = existing == Existing::Overwrite;
    let object = keyspace.get(from)?.ok_or("no such key")?;
    let is_done = from != to && (overwrites || keyspace.get(to)?.is_none());
    if is_done {
        match object.kind() {
            KeyType::String => keyspace.set(to, Some(object))?,
            KeyType::LongString
                if keyspace.string_len(from).map(|len| keyspace.joins_pieces(len))? =>
            {
                let text = keyspace.string(from)?.0.unwrap_or_default();
                keyspace.set_string(to, &text, object.expires)?;
            }
            kind => {
                let mut collection = Collection::open(keyspace, from, kind)?;
                collection.rename(to);
                collection.save(keyspace)?;
            }
        }
        keyspace.remove_silently(from)?;
    }
    Ok(if overwrites { Reply::OK } else { is_done.into() })
}

/// Copies a key into database `db`. Returns whether it was copied.
fn copy_to(
    keyspace: &mut Keyspace,
    from: &Bytes,
    db: u8,
    to: &Bytes,
    existing: Existing,
) -> CommandResult<bool> {
    if db == keyspace.db && to == from {
        return Err(SAME_OBJECT.into());
    }
    let is_free = existing == Existing::Overwrite
        || keyspace.within(db, |keyspace| keyspace.get(to))?.is_none();
    let Some(object) = keyspace.get(from)?.filter(|_| is_free) else {
        return Ok(false);
    };
    match object.kind() {
        KeyType::String => keyspace.within(db, |keyspace| keyspace.set(to, Some(object)))?,
        KeyType::LongString => {
            let text = keyspace.string(from)?.0.unwrap_or_default();
            keyspace.within(db, |keyspace| keyspace.set_string(to, &text, object.expires))?;
        }
        kind => Collection::open(keyspace, from, kind)?.copy_to(keyspace, db, to)?,
    }
    Ok(true)
}

pub(super) fn copy(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let from = args.word()?;
    let to = args.word()?;
    let mut db = keyspace.db;
    let mut existing = Existing::Keep;
    while let Some(option) = args.option() {
        match option.as_str() {
            "db" => db = args.db()?,
            "replace" => existing = Existing::Overwrite,
            _ => return Err(SYNTAX.into()),
        }
    }
    Ok(copy_to(keyspace, from, db, to, existing)?.into())
}

pub(super) fn move_key(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let db = args.db()?;
    let is_moved = copy_to(keyspace, key, db, key, Existing::Keep)?;
    if is_moved {
        keyspace.remove_silently(key)?;
    }
    Ok(is_moved.into())
}

/// Only `OBJECT ENCODING`, with the names that Redis has for small and large values.
pub(super) fn object(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    if !args.takes("encoding") || args.rest.len() != 1 {
        return Err("Ramkeep supports only OBJECT ENCODING key".into());
    }
    let key = args.word()?;
    let Some(kind) = keyspace.get(key)?.as_ref().map(StoredValue::kind) else {
        return Ok(Reply::Null);
    };
    let name = match kind {
        KeyType::String => match keyspace.string(key)?.0.unwrap_or_default() {
            text if integer(&text).is_some() => "int",
            text if text.len() <= MAX_EMBSTR_LEN => "embstr",
            _ => "raw",
        },
        KeyType::LongString => "raw",
        KeyType::Stream => "stream",
        _ if Collection::open(keyspace, key, kind)?.is_packed() => "listpack",
        KeyType::List => "quicklist",
        KeyType::SortedSet => "skiplist",
        _ => "hashtable",
    };
    Ok(name.into())
}

/// Only `MEMORY USAGE`: estimates the bytes that a key takes in the masters, excluding replicas.
pub(super) fn memory(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let subcommand = args.option().unwrap_or_default();
    if subcommand != "usage" || args.rest.is_empty() {
        return Err(wrong_subcommand(args.name, &subcommand, "USAGE"));
    }
    let key = args.word()?;
    let mut samples = DEFAULT_SAMPLES;
    while args.takes("samples") {
        samples = match u64::try_from(args.integer()?).map_err(|_| SYNTAX)? {
            0 => MAX_SAMPLES,
            wanted => wanted.min(MAX_SAMPLES),
        };
    }
    args.end()?;
    let Some(object) = keyspace.get(key)? else {
        return Ok(Reply::Null);
    };
    let parts = match object.kind() {
        KeyType::String | KeyType::Unknown => 0,
        kind => Collection::open(keyspace, key, kind)?.memory_of_parts(keyspace, samples)?,
    };
    Ok(((OBJECT_HEADER + key.len() + object.value.len()) as u64 + parts).into())
}

fn whole(db: u8) -> KeyListing {
    KeyListing { db, enough: u64::MAX, ..KeyListing::default() }
}

pub(super) fn keys(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let pattern = Some(Pattern::new(args.word()?).into());
    let mut keys = keyspace.listing(KeyListing { pattern, ..whole(keyspace.db) })?.keys;
    keys.sort_unstable();
    Ok(Reply::list(keys))
}

pub(super) fn dbsize(keyspace: &mut Keyspace, _: Args<'_>) -> CommandResult {
    Ok(keyspace.listing(KeyListing { counts: true, ..whole(keyspace.db) })?.count.into())
}

pub(super) fn scan(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    let ScanOptions { cursor, count, pattern, kind } = ScanOptions::read(args, ScanSubject::Keys)?;
    let found = keyspace.listing(KeyListing {
        db: keyspace.db,
        cursor,
        enough: count,
        is_page: true,
        pattern: pattern.map(|text| Pattern::new(&text).into()),
        kind,
        counts: false,
    })?;
    Ok(scan_reply(found.cursor, found.keys))
}

pub(super) fn randomkey(keyspace: &mut Keyspace, _: Args<'_>) -> CommandResult {
    let start = keyspace.random.u64(..1 << KeyListing::CURSOR_BITS);
    // The search wraps around if no key lies behind the random start.
    for cursor in [start, 0] {
        let found = keyspace.listing(KeyListing {
            cursor,
            enough: RANDOM_CANDIDATES,
            ..whole(keyspace.db)
        })?;
        if let Some(key) = keyspace.random.choice(found.keys) {
            return Ok(key.into());
        }
    }
    Ok(Reply::Null)
}

/// `FLUSHDB` and `FLUSHALL`. With more keys than a transaction may have, its commit fails.
pub(super) fn flush(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    scope: FlushScope,
) -> CommandResult {
    let _ = args.takes("sync") || args.takes("async");
    args.end()?;
    // One key too many fails the commit, and a lone flush then goes page by page.
    let enough = MAX_TRANSACTION_KEYS as u64 + 1;
    let found = each(scope.databases(keyspace.db), |db| {
        let listed = keyspace.listing(KeyListing { enough, ..whole(db) })?;
        Ok((db, listed.keys))
    })?;
    for (db, keys) in found {
        keyspace
            .within(db, |keyspace| keys.iter().try_for_each(|key| keyspace.remove_silently(key)))?;
    }
    Ok(Reply::OK)
}
