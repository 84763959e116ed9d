//! The seam between the write path and the features that follow its changes.
//!
//! The write path describes each change of the index as a [`KeyChange`]. A feature implements
//! [`ChangeObserver`], and is listed in `store/engine/observers.rs`. Every observer is inlined into
//! callers that each make one kind of change, so it costs only its test of whether it has work.
//!
//! `departures.rs` is no observer, because it can refuse a removal and needs to know its cause.

use ramkeep_memory::SegmentMemory;
use ramkeep_wire::entry::NewEntry;
use ramkeep_wire::{KeyHash, TableId, Version};

use crate::index::Reference;
use crate::state::marks::{CountedObject, ObjectMarks};
use crate::state::tablets::Owned;

/// A feature whose state follows the objects in the index.
pub(crate) trait ChangeObserver {
    /// Runs under the writer's lock, after log and index have changed. It cannot refuse.
    fn key_changed(&mut self, change: &KeyChange<'_>);
}

/// What has caused a change of the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeSource {
    /// A client, an expiry or an eviction. The key has a new state.
    Operation,
    /// A move, a recovery or an adoption. The key has had this state on another master.
    Transfer,
}

/// An insert has only `new`, an overwrite both objects, and a removal only `old`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyChange<'a> {
    pub(crate) table: TableId,
    pub(crate) hash: KeyHash,
    /// `None` if the object is discarded, because this master does not serve its key.
    pub(crate) served: Option<Owned<'a>>,
    pub(crate) source: ChangeSource,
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
