//! The arguments and results of operations.

use std::time::Duration;

use bytes::Bytes;
use ramkeep_wire::data::{Attributes, RejectRules};
use ramkeep_wire::{TableId, Version};

use crate::position::ScanPosition;

/// A value with the version at which it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// The value. That of a counter is 8 bytes, little-endian; see [`Object::counter`].
    pub value: Bytes,
    /// Grows with each change of this key; never used twice, also across removal.
    pub version: Version,
    /// The time that the object had left when the server read it; `None`: it does not expire.
    pub ttl: Option<Duration>,
    /// Whether the object is a counter.
    pub is_counter: bool,
}

impl Object {
    /// The number that an increment would add to: that of a counter, or of decimal text such as `12`.
    /// [`Object::is_counter`] tells the two apart.
    #[must_use]
    pub fn counter(&self) -> Option<i64> {
        ramkeep_wire::entry::number(&self.value, self.is_counter)
    }

    /// Validates an object that a server has sent.
    #[inline]
    pub(crate) fn checked(
        value: Bytes,
        version: Version,
        attributes: Attributes,
    ) -> Result<Self, &'static str> {
        if version == Version(0) {
            return Err("an object without a version");
        }
        if !attributes.fit(&value) {
            return Err("a counter that is not 8 bytes");
        }
        Ok(Self { value, version, ttl: attributes.ttl, is_counter: attributes.counter })
    }
}

/// The value of a [`NewObject`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewValue<'a> {
    /// Plain bytes.
    Bytes(&'a [u8]),
    /// A counter with this number.
    Counter(i64),
}

/// The value and attributes to write. `NewObject::from(&object)` copies an object that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewObject<'a> {
    /// The value and its kind.
    pub value: NewValue<'a>,
    /// How long the object lives after the server has written it; `None`: it does not expire.
    pub ttl: Option<Duration>,
}

impl<'a> From<&'a Object> for NewObject<'a> {
    fn from(object: &'a Object) -> Self {
        let bytes = NewValue::Bytes(&object.value);
        Self {
            value: object.counter().filter(|_| object.is_counter).map_or(bytes, NewValue::Counter),
            ttl: object.ttl,
        }
    }
}

/// Conditions under which a write, remove or expire is refused with [`Error::Rejected`].
///
/// [`Error::Rejected`]: crate::Error::Rejected
///
/// ```
/// use ramkeep_client::{Reject, Version};
///
/// // Create, but never overwrite:
/// let create = Reject::exists();
/// // Overwrite just what was read (compare and swap):
/// let swap = Reject::unless_version(Version(7));
/// // Update, but never create:
/// let update = Reject::absent();
/// assert_ne!(create, update);
/// assert_ne!(swap, Reject::never());
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reject(pub(crate) RejectRules);

impl Reject {
    /// Refuse nothing.
    #[must_use]
    pub fn never() -> Self {
        Self::default()
    }

    /// Refuse if the object exists.
    #[must_use]
    pub fn exists() -> Self {
        Self(RejectRules { exists: true, ..RejectRules::default() })
    }

    /// Refuse if there is no such object.
    #[must_use]
    pub fn absent() -> Self {
        Self(RejectRules { absent: true, ..RejectRules::default() })
    }

    /// Refuse unless the object exists with exactly this version.
    #[must_use]
    pub fn unless_version(version: Version) -> Self {
        Self(RejectRules { unless_version: Some(version), ..RejectRules::default() })
    }
}

/// One operation on one table, as a session takes it. Keys and values are copied at once.
#[derive(Clone, Copy, Debug)]
pub enum Operation<'a> {
    /// The object of a key.
    Read {
        /// The table.
        table: TableId,
        /// The key.
        key: &'a [u8],
    },
    /// Set a key's value.
    Write {
        /// The table.
        table: TableId,
        /// The key.
        key: &'a [u8],
        /// The value.
        value: &'a [u8],
        /// When to refuse.
        reject: Reject,
    },
    /// Remove a key's object.
    Remove {
        /// The table.
        table: TableId,
        /// The key.
        key: &'a [u8],
        /// When to refuse.
        reject: Reject,
    },
    /// Add to a counter; absent counts as 0.
    Increment {
        /// The table.
        table: TableId,
        /// The key.
        key: &'a [u8],
        /// What to add.
        delta: i64,
    },
    /// A page of a table's objects.
    Scan {
        /// The table.
        table: TableId,
        /// Where the page begins.
        from: &'a ScanPosition,
    },
    /// Set a key's value, kind and time to live.
    Put {
        /// The table.
        table: TableId,
        /// The key.
        key: &'a [u8],
        /// What to write.
        object: NewObject<'a>,
        /// When to refuse.
        reject: Reject,
    },
    /// Set the time to live of a key's object.
    Expire {
        /// The table.
        table: TableId,
        /// The key.
        key: &'a [u8],
        /// How long the object lives from now on; `None`: it does not expire.
        ttl: Option<Duration>,
    },
}

/// A page of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Objects, in no particular order.
    pub objects: Vec<(Bytes, Object)>,
    /// Where the next page begins; `None`: this was the last.
    pub next: Option<ScanPosition>,
}

/// The result of a successful operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The object that a read found, if any.
    Read(Option<Object>),
    /// The new version after a write or put.
    Written(Version),
    /// The version of the removed object, if there was one.
    Removed(Option<Version>),
    /// The result of an increment.
    Incremented {
        /// The counter after the increment.
        value: i64,
        /// The new version.
        version: Version,
    },
    /// A page of a scan.
    Page(Box<Page>),
    /// The coordinator's answer to a request.
    Answer(Box<ramkeep_wire::coordinator::Answer>),
    /// The new version after setting a time to live, if the object exists.
    TtlSet(Option<Version>),
}

impl Outcome {
    /// The memory of the objects that it holds, in bytes.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Read(Some(object)) => object.value.len(),
            Self::Page(page) => crate::range::page_bytes(page),
            _ => 0,
        }
    }

    #[inline]
    pub(crate) fn into_object(self) -> Result<Option<Object>, crate::Error> {
        match self {
            Self::Read(object) => Ok(object),
            _ => Err(crate::Error::unexpected("the result of a read")),
        }
    }
}
