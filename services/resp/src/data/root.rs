//! Collections outside of transactions: their roots, their contents, and how to build new ones.
//!
//! # Invariants
//! 1. A newly built collection has a fresh id and fresh stamps. So no collector has classified its
//!    parts, no key shares them, and no cache has them.

use bytes::Bytes;

use super::collection::bound;
use super::field_deadlines::FieldDeadlines;
use super::format::{read_number, write_number};
use super::node::{Child, PIECE};
use super::tree::Tree;
use super::{Entry, KeyType, Registration, StoredValue, part_key};

/// The children that an inner node has at least, unless its tree is unbalanced.
const MIN_CHILDREN: u64 = 4;
/// A leaf of such a tree fills at least `1 / MIN_FILL_DIVISOR` of a node.
const MIN_FILL_DIVISOR: u64 = 3;

/// The value of a collection's key.
#[derive(Clone, Debug)]
pub struct CollectionRoot {
    pub kind: KeyType,
    pub(super) added: u64,
    pub(super) tree: Tree,
    pub(super) deadlines: FieldDeadlines,
}

/// All that a client can see of a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectionContents {
    pub(super) kind: KeyType,
    /// The number of fields ever added to a hash.
    pub(super) added: u64,
    /// The entries, in tree order.
    pub(super) entries: Vec<Entry>,
    pub(super) deadlines: FieldDeadlines,
}

/// The objects of a new collection.
#[derive(Debug)]
pub struct BuiltCollection {
    /// The value of its key.
    pub root: CollectionRoot,
    /// The keys and values of its parts, without part 0. A small collection has none.
    pub parts: Vec<(Bytes, Bytes)>,
}

impl CollectionRoot {
    /// Decodes a root. Returns `None` if it is malformed, or not a collection of a known type.
    #[must_use]
    pub fn read(value: &Bytes) -> Option<Self> {
        let kind = KeyType::of(value);
        if matches!(kind, KeyType::String | KeyType::Unknown) {
            return None;
        }
        let mut rest = kind.strip_header(value);
        let deadlines = FieldDeadlines::of_root(value);
        if kind == KeyType::ExpiringHash {
            rest.truncate(rest.len().checked_sub(FieldDeadlines::LEN)?);
        }
        let added = read_number(&mut rest)?;
        Some(Self { kind, added, deadlines, tree: Tree::read(kind, rest)? })
            .filter(|root| root.elements() > 0)
    }

    /// Like [`Self::read`], but also returns `None` for a collection without parts.
    #[must_use]
    pub fn read_large(value: &Bytes) -> Option<Self> {
        Self::read(value).filter(|root| root.id() != 0)
    }

    /// Encodes the root.
    #[must_use]
    pub fn value(&self) -> Bytes {
        let mut value = StoredValue::header(self.kind);
        write_number(&mut value, self.added);
        self.tree.write_root(&mut value);
        if self.kind == KeyType::ExpiringHash {
            self.deadlines.write(&mut value);
        }
        value.into()
    }

    /// The id in the keys of its parts.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.tree.id
    }

    /// The highest number that one of its parts has had.
    #[must_use]
    pub fn highest_part(&self) -> u32 {
        self.tree.parts
    }

    /// Whether a member or a name may be in pieces, which needs cluster version 20.
    #[must_use]
    pub fn has_long_keys(&self) -> bool {
        self.tree.has_long_keys
    }

    /// The bound on part numbers that its part 0 records.
    #[must_use]
    pub fn bound(&self) -> u32 {
        bound(&self.tree)
    }

    #[must_use]
    pub fn elements(&self) -> u64 {
        self.deadlines.fields(&self.tree) >> u8::from(self.kind == KeyType::SortedSet)
    }

    /// A low estimate of the bytes in its parts, which are not read for it. That of a string is its
    /// length.
    #[must_use]
    pub fn min_part_bytes(&self, node_bytes: usize) -> u64 {
        let of_child = |child: Child| match child.level {
            PIECE => child.count,
            level => {
                let leaves = MIN_CHILDREN.saturating_pow(level as u32).min(child.count);
                leaves.saturating_mul(node_bytes as u64 / MIN_FILL_DIVISOR).max(child.count)
            }
        };
        self.tree.root.children().map(of_child).fold(0, u64::saturating_add)
    }

    /// The contents of its part 0, if the root is stored under `key`.
    #[must_use]
    pub fn registration(&self, key: &Bytes) -> Registration {
        Registration { id: self.tree.id, bound: self.bound(), key: key.clone() }
    }

    /// The same collection without the free numbers that parts list. Those parts have no stamps, so
    /// nothing shows whether they are of the root's time.
    #[must_use]
    pub fn without_free_parts(mut self) -> Self {
        self.tree.more_free = 0;
        self
    }

    /// The same root with the stamps of its children inverted. No command finds a part then, so none can
    /// change the elements. The collector keeps the parts, and a second inversion gives the first root.
    #[must_use]
    pub fn inverted(mut self) -> Self {
        self.tree.root.invert_stamps();
        self
    }
}

impl CollectionContents {
    /// Whether it has no element. No key holds such a collection.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The value of an ordinary object with the same contents, if they are a string that fits one.
    #[must_use]
    pub fn as_whole_string(&self, node_bytes: usize) -> Option<Bytes> {
        match (self.kind, &self.entries[..]) {
            (KeyType::LongString, [only]) => {
                Some(StoredValue::string(&only.value, None, node_bytes)?.value)
            }
            _ => None,
        }
    }

    /// Builds the objects of the collection. `seed` must be unique.
    #[must_use]
    pub fn build(self, node_bytes: usize, seed: u64) -> BuiltCollection {
        let (tree, parts) = match (self.kind, &self.entries[..]) {
            (KeyType::LongString, [only]) => Tree::build_string(&only.value, node_bytes, seed),
            (kind, entries) => Tree::build(kind, entries, node_bytes, seed),
        };
        let keyed = |(number, value): (u32, Vec<u8>)| (part_key(tree.id, number), value.into());
        BuiltCollection {
            parts: (1..).zip(parts).map(keyed).collect(),
            root: CollectionRoot {
                kind: self.kind,
                added: self.added,
                tree,
                deadlines: self.deadlines,
            },
        }
    }
}
