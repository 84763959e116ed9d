//! The seam between the write path and the features that follow its changes.
//!
//! The write path describes each change of the index as a [`KeyChange`]. A feature implements
//! [`ChangeObserver`], and is listed in `store/engine/observers.rs`. Every observer is inlined into
//! callers that each make one kind of change, so it costs only its test of whether it has work.

use ramkeep_memory::SegmentMemory;
use ramkeep_wire::entry::{NewEntry, Object};
use ramkeep_wire::redis_keys::{MARK, is_part};
use ramkeep_wire::{KeyHash, TableId, Version};

use crate::index::Reference;
use crate::state::tablets::Owned;

/// A feature whose state follows the objects in the index.
pub(crate) trait ChangeObserver {
    /// Runs under the writer's lock, after log and index have changed. It cannot refuse.
    fn key_changed(&mut self, change: &KeyChange<'_>);
}

/// An insert has only `new`, an overwrite both objects, and a removal only `old`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyChange<'a> {
    pub(crate) table: TableId,
    pub(crate) hash: KeyHash,
    /// `None` if the object is discarded, because this master does not serve its key.
    pub(crate) served: Option<Owned<'a>>,
    pub(crate) old: Option<OldObject>,
    pub(crate) new: Option<WrittenObject<'a>>,
    /// Holds the entries of both objects.
    pub(crate) memory: &'a SegmentMemory,
}

impl KeyChange<'_> {
    #[inline(always)]
    pub(crate) fn counted_before(&self) -> Option<CountedObject> {
        self.old.map(|old| old.counted)
    }

    #[inline(always)]
    pub(crate) fn counted_after(&self) -> Option<CountedObject> {
        self.new.map(|new| new.counted)
    }
}

/// The object that has left the index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OldObject {
    pub(crate) reference: Reference,
    pub(crate) version: Version,
    pub(crate) counted: CountedObject,
    pub(crate) marks: ObjectMarks,
}

/// The object that has entered the index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WrittenObject<'a> {
    pub(crate) reference: Reference,
    pub(crate) entry: &'a NewEntry<'a>,
    pub(crate) counted: CountedObject,
}

/// What observers need from an object's bytes. The write path notes it at the lookup, while those
/// are in the cache, and passes it on unread.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObjectMarks {
    is_part: bool,
    /// Whether the value may be the root of a Redis collection.
    pub(super) may_have_parts: bool,
}

impl ObjectMarks {
    #[inline]
    pub(crate) fn of(object: &Object<'_>) -> Self {
        Self { is_part: is_part(object.key), may_have_parts: object.value.first() == MARK.first() }
    }

    #[inline]
    pub(crate) fn of_new_key(key: &[u8]) -> Self {
        Self { is_part: is_part(key), may_have_parts: false }
    }

    /// How an object of this key counts, if key and value have `bytes`.
    #[inline]
    pub(crate) fn counted(self, bytes: usize, expires: bool) -> CountedObject {
        CountedObject { bytes, is_part: self.is_part, expires }
    }
}

/// The properties of an object that its table's counts depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CountedObject {
    /// Bytes of key and value.
    pub(super) bytes: usize,
    /// Whether it is a part of a Redis collection or long string.
    pub(super) is_part: bool,
    pub(super) expires: bool,
}
