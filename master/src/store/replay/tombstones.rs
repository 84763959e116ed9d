//! Tombstones that a replay remembers, because the removed object may come in a later segment.

use std::borrow::Cow;
use std::collections::BTreeMap;

use ramkeep_wire::{KeyHash, TableId, Version};

use crate::state::Owned;

/// Bytes per tombstone in addition to its key: the map entry and allocator overhead.
const TOMBSTONE_OVERHEAD: u64 = 128;

/// A key with its hash and table. Any number of removed keys in a log may share a hash.
type Key<'k> = (KeyHash, TableId, Cow<'k, [u8]>);

fn key(owned: Owned<'_>) -> Key<'_> {
    (owned.hash(), owned.table(), Cow::Borrowed(owned.key()))
}

fn kept(owned: Owned<'_>) -> Key<'static> {
    let key = owned.key().to_vec();
    (owned.hash(), owned.table(), Cow::Owned(key))
}

fn bytes(owned: Owned<'_>) -> u64 {
    TOMBSTONE_OVERHEAD + owned.key().len() as u64
}

/// The versions up to which keys are dead.
#[derive(Debug, Default)]
pub(super) struct Tombstones {
    dead: BTreeMap<Key<'static>, Version>,
    bytes: u64,
}

impl Tombstones {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The version up to which the key is dead.
    #[inline]
    pub(super) fn of(&self, owned: Owned<'_>) -> Option<Version> {
        fn get<'k>(dead: &BTreeMap<Key<'k>, Version>, key: &Key<'k>) -> Option<Version> {
            dead.get(key).copied()
        }
        if self.dead.is_empty() { None } else { get(&self.dead, &key(owned)) }
    }

    /// Records that the key's versions up to `version` are removed.
    pub(super) fn remember(&mut self, owned: Owned<'_>, version: Version) {
        let known = self.dead.entry(kept(owned)).or_insert_with(|| {
            self.bytes += bytes(owned);
            version
        });
        *known = version.max(*known);
    }

    /// Forgets a tombstone that a newer object supersedes.
    pub(super) fn forget(&mut self, owned: Owned<'_>) {
        if self.dead.remove(&kept(owned)).is_some() {
            self.bytes -= bytes(owned);
        }
    }
}
