//! Caches the keys that a front's transactions have used lately. A command that changes a cached key runs
//! without reading it, and the commit verifies the cached version. So a change of a hot key takes one round
//! trip instead of two.
//!
//! # Invariants
//! 1. A cached key is a guess. The end of each attempt verifies it, so a wrong guess costs only a retry
//!    (rule `verify-cached-keys`).

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use foldhash::HashMap;
use ramkeep_client::internal::{Stamp, WrittenVersions};
use ramkeep_wire::{TableId, Version};

use super::master_clocks::SteadyClock;
use crate::data::StoredValue;
use crate::limits::MAX_CACHED_KEYS;

/// Maximum size of a cached value. The root of the longest string fits.
const MAX_VALUE_BYTES: usize = 32 << 10;
/// After another writer has changed a key, this many reads must agree with the cache before the front uses
/// the entry again. Otherwise a key that several fronts write would cause a retry each time.
const READS_TO_TRUST: u8 = 8;

type TableKey = (TableId, Bytes);

#[derive(Debug)]
struct CachedKey {
    stamp: Stamp,
    object: Option<StoredValue>,
    /// The clock to which the object's expiry time refers.
    clock: SteadyClock,
    /// Whether this front has sent a change of the key since the entry was cached.
    is_outdated: bool,
    reads_to_trust: u8,
}

/// A bounded cache of the roots of collections, of small strings, and of the fact that a key is absent.
#[derive(Debug, Default)]
pub(super) struct KeyCache {
    keys: RefCell<HashMap<TableKey, CachedKey>>,
    bytes: Cell<usize>,
}

/// The changes of an attempt. They go into the cache if the attempt commits.
#[derive(Debug, Default)]
pub(super) struct CacheUpdates {
    pub(super) changes: Vec<(TableKey, Option<StoredValue>)>,
    pub(super) versions: Option<WrittenVersions>,
    pub(super) clock: SteadyClock,
}

fn value_len(object: Option<&StoredValue>) -> usize {
    object.map_or(0, |object| object.value.len())
}

impl KeyCache {
    /// The probable state of a key, for an attempt with this clock.
    pub(super) fn guess(
        &self,
        key: &TableKey,
        clock: SteadyClock,
    ) -> Option<(Stamp, Option<StoredValue>)> {
        let keys = self.keys.borrow();
        let cached =
            keys.get(key).filter(|cached| !cached.is_outdated && cached.reads_to_trust == 0)?;
        let expires = cached.object.as_ref().and_then(|object| object.expires);
        // The commit verifies the version, but not the expiry time. A jump of the wall clock makes the cached
        // expiry time wrong, so the entry is not used after a jump.
        let is_valid = |at| clock.agrees_with(cached.clock) && clock.start_millis() < at;
        expires.is_none_or(is_valid).then(|| (cached.stamp.clone(), cached.object.clone()))
    }

    /// Caches an object that was read from its master.
    ///
    /// A new version means that another writer has changed the key, unless this front has sent a change
    /// itself. With `follows_conflict`, the front's own change has failed, so the new version is another
    /// writer's too.
    pub(super) fn record_read(
        &self,
        key: &TableKey,
        stamp: Stamp,
        object: Option<&StoredValue>,
        clock: SteadyClock,
        follows_conflict: bool,
    ) {
        if let Some(cached) = self.keys.borrow_mut().get_mut(key) {
            if cached.stamp.version() == stamp.version() {
                cached.reads_to_trust = cached.reads_to_trust.saturating_sub(1);
            } else if follows_conflict || !cached.is_outdated {
                cached.reads_to_trust = READS_TO_TRUST;
            }
        }
        self.keep(key, stamp, object, clock);
    }

    /// Notes that this front is about to change a key. Returns whether the key is cached.
    pub(super) fn outdate(&self, table: TableId, key: &Bytes) -> bool {
        let mut keys = self.keys.borrow_mut();
        !keys.is_empty()
            && keys.get_mut(&(table, key.clone())).map(|cached| cached.is_outdated = true).is_some()
    }

    /// Caches the changes of a commit. A commit that took two phases or was resent does not report the new
    /// versions, so its changes are not cached.
    pub(super) fn record_commit(&self, updates: CacheUpdates) {
        let Some(written) = updates.versions.as_ref().and_then(|versions| versions.get()) else {
            return;
        };
        for (key, object) in updates.changes {
            let version = match written
                .binary_search_by(|(table, other, _)| (table, other).cmp(&(&key.0, &key.1)))
            {
                Ok(at) => written[at].2,
                Err(_) if object.is_none() => Version(0),
                Err(_) => continue,
            };
            self.keep(&key, Stamp::of_change(key.0, version), object.as_ref(), updates.clock);
        }
    }

    fn keep(&self, key: &TableKey, stamp: Stamp, object: Option<&StoredValue>, clock: SteadyClock) {
        let len = value_len(object);
        if len > MAX_VALUE_BYTES {
            self.outdate(key.0, &key.1);
            return;
        }
        let mut keys = self.keys.borrow_mut();
        if self.bytes.get() > MAX_CACHED_KEYS {
            keys.clear();
            self.bytes.set(0);
        }
        // Keys and values are copied, so that they do not pin larger buffers.
        let object = object
            .map(|object| StoredValue { value: Bytes::copy_from_slice(&object.value), ..*object });
        let new = CachedKey { stamp, object, clock, is_outdated: false, reads_to_trust: 0 };
        if let Some(cached) = keys.get_mut(key) {
            self.bytes.update(|bytes| bytes + len - value_len(cached.object.as_ref()));
            *cached = CachedKey { reads_to_trust: cached.reads_to_trust, ..new };
        } else {
            self.bytes
                .update(|bytes| bytes + len + key.1.len() + 2 * size_of::<(TableKey, CachedKey)>());
            keys.insert((key.0, Bytes::copy_from_slice(&key.1)), new);
        }
    }
}
