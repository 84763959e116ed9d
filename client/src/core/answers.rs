//! From a response item to what the caller gets. An item that can't be an answer to its operation
//! is an error: the server breaks the protocol.

use bytes::Bytes;
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::data::{Attributes, Op, ResponseItem, ScanObject, Status};
use ramkeep_wire::limits::{MAX_KEY, MAX_VALUE, MIN_KEY};
use ramkeep_wire::{KeyHasher, Spot, Version};

use super::slots::OperationSlot;
use crate::error::Error;
use crate::types::{Object, Outcome, Page};

type ItemResult = Result<Outcome, Error>;

/// The result of the operation in `slot`. The caller handles the statuses that ask for a retry.
#[inline]
pub(crate) fn outcome(
    hasher: &KeyHasher,
    slot: &OperationSlot,
    item: &ResponseItem<'_>,
) -> Result<ItemResult, &'static str> {
    match item.status {
        Status::Stale => Err("the server reports an open call as finished"),
        Status::Ok => done(hasher, slot, item).map(Ok),
        Status::Absent => absent(slot.op).map(Ok),
        Status::Rejected => Ok(Err(Error::Rejected {
            version: some(item.version),
        })),
        Status::Denied => Ok(Err(Error::Denied)),
        Status::OutOfMemory => Ok(Err(Error::OutOfMemory)),
        Status::NotEnoughBackups => Ok(Err(Error::NotEnoughBackups)),
        Status::TooLarge => Ok(Err(Error::TooLarge)),
        Status::NotACounter => Ok(Err(Error::NotACounter)),
        Status::Overflow => Ok(Err(Error::Overflow)),
        Status::Crowded => Ok(Err(Error::Crowded)),
        Status::QuotaExceeded => Ok(Err(Error::QuotaExceeded)),
        Status::BelowRemoval => Ok(Err(Error::BelowRemoval {
            removed: item.version,
        })),
        Status::Invalid => Ok(Err(Error::Protocol(
            "the server rejects the operation as invalid".to_owned(),
        ))),
        Status::RetryLater | Status::WrongServer | Status::LeaseOver => {
            Err("a retry status instead of a result")
        }
    }
}

fn some(version: Version) -> Option<Version> {
    (version != Version(0)).then_some(version)
}

#[inline]
fn found(value: Bytes, version: Version, attributes: Attributes) -> Result<Object, &'static str> {
    if !attributes.fit(&value) {
        return Err("a counter that is not 8 bytes");
    }
    Ok(Object {
        value,
        version,
        ttl: attributes.ttl,
        is_counter: attributes.counter,
    })
}

fn absent(op: Op) -> Result<Outcome, &'static str> {
    match op {
        Op::Read | Op::Touch => Ok(Outcome::Read(None)),
        Op::Remove => Ok(Outcome::Removed(None)),
        Op::Expire => Ok(Outcome::TtlSet(None)),
        Op::Write | Op::WriteKeepingTtl | Op::Restore | Op::Increment | Op::Scan => {
            Err("status Absent for a write, increment or scan")
        }
    }
}

#[inline]
fn done(
    hasher: &KeyHasher,
    slot: &OperationSlot,
    item: &ResponseItem<'_>,
) -> Result<Outcome, &'static str> {
    match slot.op {
        Op::Read | Op::Touch if item.value.len() > MAX_VALUE => Err("a value over its limit"),
        Op::Read | Op::Touch => {
            let version = some(item.version).ok_or("an object without a version")?;
            let value = Bytes::copy_from_slice(item.value);
            Ok(Outcome::Read(Some(found(value, version, item.attributes)?)))
        }
        Op::Write | Op::WriteKeepingTtl | Op::Restore => {
            (some(item.version).map(Outcome::Written)).ok_or("a write without a version")
        }
        Op::Remove => Ok(Outcome::Removed(some(item.version))),
        Op::Expire => {
            let version = some(item.version).ok_or("an object without a version")?;
            Ok(Outcome::TtlSet(Some(version)))
        }
        Op::Increment => {
            let value = (item.value.try_into()).map_err(|_| "a counter that is not 8 bytes")?;
            let version = some(item.version).ok_or("a counter without a version")?;
            let value = i64::from_le_bytes(value);
            Ok(Outcome::Incremented { value, version })
        }
        Op::Scan => page(hasher, slot, item.value).map(|page| Outcome::Page(Box::new(page))),
    }
}

/// Reads a page and finds where the next begins: after its last object, or past the end of the
/// tablet that was asked for.
fn page(hasher: &KeyHasher, slot: &OperationSlot, page: &[u8]) -> Result<Page, &'static str> {
    const MALFORMED: &str = "a malformed page of a scan";
    let page = Bytes::copy_from_slice(page);
    let mut reader = Reader(&page);
    let until = Spot(reader.u64().map_err(|_| MALFORMED)?);
    let position = slot
        .scan
        .as_deref()
        .ok_or("a page that no scan asked for")?;
    let cursor = position.cursor();
    let mut last = (cursor.at, cursor.after);
    let mut objects = Vec::new();
    while let Some(object) = ScanObject::read(&mut reader).map_err(|_| MALFORMED)? {
        let sizes = (object.key.len(), object.value.len());
        if !(MIN_KEY..=MAX_KEY).contains(&sizes.0) || sizes.1 > MAX_VALUE {
            return Err(MALFORMED);
        }
        let hash = hasher.hash(slot.table, object.key);
        let at = (hash.spot(), object.key);
        let is_wanted = cursor.hashes.iter().any(|range| range.contains(&hash));
        if at <= last || at.0 > until || !is_wanted {
            return Err("a page of a scan that is out of order");
        }
        last = at;
        let version = some(object.version).ok_or(MALFORMED)?;
        let value = page.slice_ref(object.value);
        let key = page.slice_ref(object.key);
        objects.push((key, found(value, version, object.attributes)?));
    }
    if until < cursor.at {
        return Err("a page of a scan that goes back");
    }
    let end = objects.last().filter(|_| last.0 == until);
    let next = position
        .clone()
        .go_on(until, end.map(|(key, _)| key.clone()).unwrap_or_default());
    Ok(Page { objects, next })
}
