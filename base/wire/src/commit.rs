//! The commit in one phase of a transaction whose keys share a master (`docs/design/transactions.md`).
//!
//! The item has the table and the key of the first part. Its value, and that of its answer, are:
//! ```text
//!  commit  priority | fast u8 | parts
//!  part    change u8 | an item of the operation Write, with the key's conditions
//!          or, for an add: WriteKeepingTtl | an item of the operation Increment
//!  answer  each key's version u64 after the commit, 0 if it is absent
//! ```
//! The answer to a resent commit has no versions.

use crate::bytes::Reader;
use crate::data::{Addition, Attributes, Item, Op};
use crate::limits::MAX_ONE_PHASE_KEYS;
use crate::transaction::{Change, Priority};

/// One key of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitPart<'a> {
    /// What happens to the key.
    pub change: Change,
    /// The key, its conditions, and its new value and attributes.
    pub item: Item<'a>,
}

impl CommitPart<'_> {
    /// What the master adds to the key, if this part is an add.
    #[must_use]
    pub fn addition(&self) -> Option<Addition> {
        (self.item.op == Op::Increment).then(|| Addition::read(self.item.value))?
    }

    fn is_valid(&self) -> bool {
        let Self { change, item } = *self;
        if self.addition().is_some() {
            return change == Change::WriteKeepingTtl && item.attributes == Attributes::NONE;
        }
        item.op == Op::Write
            && item.attributes.fit(item.value)
            && (change.writes() || item.value.is_empty())
    }
}

/// The value of a commit item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit<'a> {
    pub priority: Priority,
    /// Whether the answer is sent without waiting for the disks.
    pub is_fast: bool,
    /// The keys. There is at least one.
    pub parts: Vec<CommitPart<'a>>,
}

impl<'a> Commit<'a> {
    pub fn write(&self, out: &mut Vec<u8>) {
        self.priority.write(out);
        out.push(self.is_fast.into());
        for part in &self.parts {
            out.push(part.change as u8);
            part.item.write(out);
        }
    }

    #[must_use]
    pub fn read(value: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(value);
        let priority = Priority::read(&mut reader)?;
        let is_fast = *[false, true].get(usize::from(reader.u8().ok()?))?;
        let mut parts = Vec::with_capacity(16);
        while !reader.is_empty() && parts.len() < MAX_ONE_PHASE_KEYS {
            let change = Change::from_code(reader.u8().ok()?)?;
            let item = Item::read(&mut reader).ok()?;
            parts.push(Some(CommitPart { change, item }).filter(CommitPart::is_valid)?);
        }
        // Bytes are left only if the commit has too many keys.
        (reader.is_empty() && !parts.is_empty()).then_some(Self { priority, is_fast, parts })
    }
}
