//! Converts between the cluster's objects and the keyspace's values. An object has a time to live, which is
//! relative. A value has an absolute expiry time on the front's clock.

use std::time::Duration;

use ramkeep_client::internal::PendingChange;
use ramkeep_client::{NewObject, NewValue, Object};
use ramkeep_wire::data::Attributes;
use ramkeep_wire::transaction::Change;

use super::host::{FrontHost, wall_micros};
use crate::data::{ObjectChange, StoredValue};

/// Converts an object that was read. `requested` is the request's wall time, in microseconds.
pub(super) fn stored(object: Object, requested: i64) -> StoredValue {
    let deadline =
        |ttl: Duration| ((ttl.as_micros() as i128 + i128::from(requested) + 500) / 1_000) as i64;
    StoredValue {
        value: object.value,
        is_counter: object.is_counter,
        expires: object.ttl.map(deadline),
    }
}

/// The time to live of a value at `now`, which is in microseconds since 1970.
fn time_left(object: &StoredValue, now: impl FnOnce() -> i64) -> Option<Duration> {
    let left = object.expires?.saturating_mul(1_000).saturating_sub(now());
    Some(Duration::from_micros(left.max(1) as u64))
}

/// Converts a value to the object to write, with its remaining time to live.
pub(super) fn new_object<'a>(host: &impl FrontHost, object: &'a StoredValue) -> NewObject<'a> {
    let value = match object.value.first_chunk() {
        Some(number) if object.is_counter => NewValue::Counter(i64::from_le_bytes(*number)),
        _ => NewValue::Bytes(&object.value),
    };
    NewObject { value, ttl: time_left(object, || wall_micros(host)) }
}

/// Converts a change to the form that a commit takes, with its remaining time to live. `now` gives the
/// microseconds since 1970.
pub(super) fn pending(now: impl FnOnce() -> i64, change: ObjectChange<'_>) -> PendingChange {
    let (change, object, ttl) = match change {
        ObjectChange::Remove => (Change::Remove, &StoredValue::default(), None),
        ObjectChange::Put(object) => (Change::Write, object, time_left(object, now)),
        ObjectChange::PutKeepingTtl(object) => (Change::WriteKeepingTtl, object, None),
    };
    let attributes = Attributes { ttl, counter: object.is_counter };
    PendingChange { change, value: object.value.clone(), attributes }
}
