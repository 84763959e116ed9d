//! What an attempt has read of one key, and how it changes that key.
//!
//! The master computes an add, unless the attempt reads the key or overwrites it afterwards. The attempt then
//! depends on the stored object, and computes the sum itself:
//!
//! ```text
//!  the attempt calls     the commit has
//!  add                   the addition, and no condition
//!  add, read             the sum, if the version that was read is still there
//!  add, write            the written value, if the version for which the bounds hold is still there
//!  write, add            the sum of the written value and the addition, and no condition
//! ```

use bytes::Bytes;
use ramkeep_wire::data::{Addition, Attributes, RejectRules, Status};
use ramkeep_wire::entry::number;
use ramkeep_wire::transaction::Change;
use ramkeep_wire::{TableId, Version};

use super::plan::{PlannedKey, StoredSize};
use crate::types::Object;

/// A buffered change of one key.
#[derive(Clone, Debug)]
pub struct PendingChange {
    /// A write or a removal.
    pub change: Change,
    /// The new value.
    pub value: Bytes,
    /// The attributes of the new object.
    pub attributes: Attributes,
}

impl PendingChange {
    /// A change that sets a counter, and keeps the stored time to live.
    fn of_sum(sum: i64) -> Self {
        Self {
            change: Change::WriteKeepingTtl,
            value: Bytes::copy_from_slice(&sum.to_le_bytes()),
            attributes: Attributes { ttl: None, counter: true },
        }
    }

    /// This change, and then an addition.
    fn then_add(&self, addition: Addition) -> Result<Self, Status> {
        let (change, counter) = match self.change {
            Change::Remove => (Change::Write, Some(0)),
            change => (change, number(&self.value, self.attributes.counter)),
        };
        let mut sum = Self { change, ..Self::of_sum(addition.apply(counter)?) };
        sum.attributes.ttl = self.attributes.ttl;
        Ok(sum)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct KeyUse {
    /// The master's answer. With version 0 the value is the token of a miss.
    pub(super) seen: Option<Object>,
    /// Whether the caller has got that answer.
    pub(super) is_read: bool,
    /// Whether only the key's version is required. Such a key is never reserved, because that would
    /// delay a lock's renewal.
    pub(super) is_only_required: bool,
    /// Whether the caller has read the key through a typed view.
    #[cfg(feature = "serde")]
    pub(super) is_decoded: bool,
    /// What is added to the stored counter. It comes before `pending`.
    pub(super) addition: Option<Addition>,
    pub(super) pending: Option<PendingChange>,
}

impl KeyUse {
    pub(super) fn is_used(&self) -> bool {
        self.is_read || self.is_changed()
    }

    pub(super) fn is_changed(&self) -> bool {
        self.pending.is_some() || self.addition.is_some()
    }

    pub(super) fn read(&self) -> Option<&Object> {
        self.seen.as_ref().filter(|_| self.is_read)
    }

    /// Records an add. Fails if the attempt has set a value to which it does not apply.
    pub(super) fn add(&mut self, next: Addition) -> Result<(), Status> {
        match &mut self.pending {
            Some(pending) => *pending = pending.then_add(next)?,
            None => self.addition = Some(self.addition.map_or(next, |first| first.then(next))),
        }
        Ok(())
    }

    /// Whether an add was overwritten, so that only a read can tell whether it keeps its bounds.
    pub(super) fn has_overwritten_add(&self) -> bool {
        self.addition.is_some() && self.pending.is_some()
    }

    /// The change that an addition makes to the object that was read.
    fn sum(&self, addition: Addition) -> Result<PendingChange, Status> {
        let stored = self.read().filter(|seen| seen.version != Version(0));
        addition.apply(stored.map_or(Some(0), Object::counter)).map(PendingChange::of_sum)
    }

    /// The object as the attempt sees it. `None` if it must be fetched first. Fails if an add has no sum.
    /// Only the commit checks the bounds.
    pub(super) fn view(&mut self) -> Option<Result<Option<Object>, Status>> {
        let change = self.pending.as_ref().map(|pending| pending.change);
        let mut stored = None;
        // Any other change hides the stored object completely, so the attempt does not depend on
        // it.
        if matches!(change, None | Some(Change::WriteKeepingTtl)) {
            stored = Some(self.seen.as_ref()?).filter(|seen| seen.version != Version(0));
            self.is_read = true;
        }
        let changed = |pending: &PendingChange| {
            (pending.change != Change::Remove).then(|| Object {
                value: pending.value.clone(),
                version: Version(0),
                ttl: pending.attributes.ttl.or(stored.and_then(|old| old.ttl)),
                is_counter: pending.attributes.counter,
            })
        };
        Some(match (&self.pending, self.addition) {
            (Some(pending), _) => Ok(changed(pending)),
            (None, Some(addition)) => self.sum(addition.unbounded()).map(|sum| changed(&sum)),
            (None, None) => Ok(stored.cloned()),
        })
    }

    /// The key's part in the commit. Fails if an add does not apply to the object that was read.
    pub(super) fn planned(&self, table: TableId, key: &Bytes) -> Result<PlannedKey, Status> {
        let is_add = self.addition.is_some() && !self.is_read;
        assert!(!(is_add && self.pending.is_some()), "the key of an overwritten add is read");
        let added = match self.addition {
            Some(addition) if is_add => Some(PendingChange {
                change: Change::WriteKeepingTtl,
                value: addition.to_bytes().into(),
                attributes: Attributes::NONE,
            }),
            Some(addition) => Some(self.sum(addition)?),
            None => None,
        };
        let pending = self.pending.as_ref().or(added.as_ref());
        let version = self.read().map(|seen| seen.version);
        Ok(PlannedKey {
            table,
            key: key.clone(),
            rules: RejectRules {
                exists: version == Some(Version(0)),
                absent: false,
                unless_version: version.filter(|version| *version != Version(0)),
            },
            change: pending.map_or(Change::Read, |pending| pending.change),
            value: pending.map(|pending| pending.value.clone()).unwrap_or_default(),
            attributes: pending.map(|pending| pending.attributes).unwrap_or_default(),
            is_add,
            renewed: None,
            before: match &self.seen {
                None => StoredSize::Unknown,
                Some(seen) if seen.version == Version(0) => StoredSize::Absent,
                Some(seen) => StoredSize::Value(seen.value.len()),
            },
        })
    }
}
