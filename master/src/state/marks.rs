//! Reads from an object's bytes what observers need to know of Redis's format, so that neither the
//! write path nor its seam knows that format.

use ramkeep_wire::entry::Object;
use ramkeep_wire::redis_keys::{MARK, is_part};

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
