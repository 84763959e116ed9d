//! The nodes of large collections that a front has read or written lately.
//!
//! # Invariants
//! 1. A node is used only if it has the stamp that its parent names. So it is never stale, no
//!    matter which front has changed the collection, or whether its transaction has committed.

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use foldhash::HashMap;

use super::{DbKey, StoredValue, has_stamp};
use crate::limits::MAX_CACHED_PARTS;

/// Maximum size of a cached part. A larger part holds one long element.
const MAX_PART_BYTES: usize = 17 << 10;

/// A bounded cache of the nodes of large collections.
#[derive(Debug, Default)]
pub(crate) struct PartCache {
    parts: RefCell<HashMap<DbKey, Bytes>>,
    bytes: Cell<usize>,
}

fn size(value: &Bytes) -> usize {
    value.len() + 2 * size_of::<(DbKey, Bytes)>()
}

impl PartCache {
    pub(crate) fn get(&self, db_key: &DbKey, stamp: u64) -> Option<StoredValue> {
        let is_current = |value: &&Bytes| {
            planted::hook!(CACHE_IGNORES_STAMPS => return true);
            has_stamp(value, stamp)
        };
        let value = self.parts.borrow().get(db_key).filter(is_current)?.clone();
        Some(StoredValue { value, ..StoredValue::default() })
    }

    /// Keeps a copy of a part that was read, so that it does not pin the buffer of a reply.
    pub(crate) fn keep_copy(&self, db_key: &DbKey, value: &[u8]) {
        if value.len() <= MAX_PART_BYTES {
            self.keep(db_key, &Bytes::copy_from_slice(value));
        }
    }

    /// Keeps a part that has a buffer of its own.
    pub(crate) fn keep(&self, db_key: &DbKey, value: &Bytes) {
        if value.len() > MAX_PART_BYTES {
            return;
        }
        if self.bytes.get() > MAX_CACHED_PARTS {
            self.parts.take();
            self.bytes.set(0);
        }
        let old = self.parts.borrow_mut().insert(db_key.clone(), value.clone());
        self.bytes.update(|bytes| bytes + size(value) - old.as_ref().map_or(0, size));
    }
}
