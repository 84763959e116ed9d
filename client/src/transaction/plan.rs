//! The plan of a commit, and whether it adds data as a whole.
//!
//! # Invariants
//! 1. A key whose object is not known counts as absent. So a commit that is said to shrink does,
//!    unless its caller has declared it, or others change a key that it has not read.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ramkeep_wire::data::{Attributes, RejectRules};
use ramkeep_wire::limits::{COMMIT_WINDOW_BYTES, COMMIT_WINDOW_KEYS, MAX_COMMIT_PATIENCE};
use ramkeep_wire::transaction::{Change, Priority, Shrinks, weight};
use ramkeep_wire::{Micros, TableId};

use crate::session::{CallId, ClientSession, NotStarted, OpId};

/// The time that a commit may need for each key and each byte, on a busy machine and a slow link.
const TIME_PER_KEY: Duration = Duration::from_micros(120);
const TIME_PER_BYTE: Duration = Duration::from_nanos(200);
/// Masters wait longer than this for every commit.
const USUAL_TIME: Duration = Duration::from_millis(100);

/// What a key has before a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoredSize {
    Unknown,
    Absent,
    /// A value of so many bytes.
    Value(usize),
}

/// One key of a commit.
#[derive(Clone, Debug)]
pub(crate) struct PlannedKey {
    pub(crate) table: TableId,
    pub(crate) key: Bytes,
    pub(crate) rules: RejectRules,
    pub(crate) change: Change,
    pub(crate) value: Bytes,
    pub(crate) attributes: Attributes,
    pub(crate) before: StoredSize,
}

/// All that a session needs for a commit.
#[derive(Clone, Debug)]
pub struct Prepares {
    pub(crate) priority: Priority,
    /// Sorted by table.
    pub(crate) keys: Arc<[PlannedKey]>,
    /// Whether the caller has said that the commit frees more than it adds.
    pub(crate) is_declared_shrinking: bool,
}

impl PlannedKey {
    /// The bytes of its key and its new value.
    pub(crate) fn size(&self) -> usize {
        self.key.len() + self.value.len()
    }

    /// Whether its size decides how much the commit adds, and is not known.
    pub(crate) fn is_unmeasured(&self) -> bool {
        self.change != Change::Read && self.before == StoredSize::Unknown
    }
}

/// Whether the changes of these keys add nothing, if `size` tells what an object takes for the bytes
/// of its key and value.
fn add_nothing(keys: &[PlannedKey], size: impl Fn(u64) -> u64) -> bool {
    let mut frees = 0;
    let mut takes = 0;
    for one in keys.iter().filter(|one| one.change != Change::Read) {
        if let StoredSize::Value(len) = one.before {
            frees += size((one.key.len() + len) as u64);
        }
        if one.change != Change::Remove {
            takes += size((one.key.len() + one.value.len()) as u64);
        }
    }
    takes <= frees
}

impl Prepares {
    /// Begins the commit as an operation of `call`. It fails with [`Error::Conflict`](crate::Error::Conflict)
    /// if a key has changed.
    ///
    /// # Errors
    /// When there is no room for it now, or it can't succeed.
    pub fn begin<L: Clone>(
        &self,
        session: &mut ClientSession<L>,
        now: Micros,
        call: CallId,
        deadline: Micros,
    ) -> Result<OpId, NotStarted> {
        session.commit(now, call, self, deadline)
    }

    /// The bytes of its keys and values.
    pub(crate) fn size(&self) -> usize {
        self.keys.iter().map(PlannedKey::size).sum()
    }

    /// Whether it is sent in several windows.
    pub(crate) fn is_large(&self) -> bool {
        self.keys.len() > COMMIT_WINDOW_KEYS || self.size() > COMMIT_WINDOW_BYTES
    }

    /// How long the masters should leave it to the client, beyond their usual time.
    pub(crate) fn patience(&self) -> Duration {
        let time = TIME_PER_KEY * self.keys.len() as u32 + TIME_PER_BYTE * self.size() as u32;
        time.saturating_sub(USUAL_TIME).min(MAX_COMMIT_PATIENCE)
    }

    /// The place of the primary among the keys. A long list of peers needs a short value beside it.
    pub(crate) fn primary(&self) -> usize {
        let places = (0..self.keys.len()).filter(|_| self.keys.len() > COMMIT_WINDOW_KEYS);
        places.min_by_key(|at| self.keys[*at].size()).unwrap_or(0)
    }

    /// Whether one master can check and apply it in one step. A key that grows on its caller's word
    /// needs a lock, because masters bound that growth by their locks.
    pub(crate) fn needs_no_lock(&self) -> bool {
        matches!(&self.keys[..], [only] if only.change != Change::Read)
            && (!self.is_declared_shrinking || add_nothing(&self.keys, |payload| payload))
    }

    /// What the prepare of each key says of the whole.
    pub(crate) fn shrinks(&self) -> impl Iterator<Item = Shrinks> {
        let is_declared = self.is_declared_shrinking;
        let memory = is_declared || add_nothing(&self.keys, |payload| weight(1, payload));
        let tables = self.keys.chunk_by(|one, next| one.table == next.table);
        tables.flat_map(move |keys| {
            let table = is_declared || add_nothing(keys, |payload| payload);
            std::iter::repeat_n(Shrinks { memory, table }, keys.len())
        })
    }

    /// Whether the sizes of its objects could show that it shrinks. A master judges a single change
    /// by itself.
    pub(crate) fn gains_by_measuring(&self) -> bool {
        let mut changes = self.keys.iter().filter(|one| one.change != Change::Read);
        !self.is_declared_shrinking
            && changes.nth(1).is_some()
            && self.keys.iter().any(PlannedKey::is_unmeasured)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(table: u32, before: StoredSize, after: Option<usize>) -> PlannedKey {
        PlannedKey {
            table: TableId(table),
            key: Bytes::from_static(b"k"),
            rules: RejectRules::default(),
            change: after.map_or(Change::Remove, |_| Change::Write),
            value: vec![0; after.unwrap_or(0)].into(),
            attributes: Attributes::NONE,
            before,
        }
    }

    /// Whether memory and table shrink, for each key.
    fn verdicts(keys: [PlannedKey; 2]) -> Vec<(bool, bool)> {
        let prepares = Prepares {
            priority: Priority::default(),
            keys: keys.into(),
            is_declared_shrinking: false,
        };
        Vec::from_iter(prepares.shrinks().map(|one| (one.memory, one.table)))
    }

    #[test]
    fn a_single_change_needs_no_lock_unless_it_grows_on_its_callers_word() {
        let needs_no_lock = |keys: Vec<PlannedKey>, is_declared_shrinking| {
            let priority = Priority::default();
            Prepares { priority, keys: keys.into(), is_declared_shrinking }.needs_no_lock()
        };
        let write = |len| key(1, StoredSize::Value(100), Some(len));
        let read = || PlannedKey { change: Change::Read, ..write(0) };
        assert!(needs_no_lock(vec![write(101)], false));
        assert!(needs_no_lock(vec![write(100)], true));
        assert!(!needs_no_lock(vec![write(101)], true));
        assert!(!needs_no_lock(vec![read()], false));
        assert!(!needs_no_lock(vec![write(1), read()], false));
    }

    #[test]
    fn memory_is_judged_for_all_keys_and_a_quota_for_each_table() {
        let removal = key(1, StoredSize::Value(100), None);
        let new = |table, len| key(table, StoredSize::Absent, Some(len));
        assert_eq!(verdicts([removal.clone(), new(1, 100)]), [(true, true); 2]);
        assert_eq!(verdicts([removal.clone(), new(1, 101)]), [(false, false); 2]);
        assert_eq!(verdicts([removal, new(2, 100)]), [(true, true), (true, false)]);
        let shorter = key(1, StoredSize::Value(100), Some(90));
        assert_eq!(verdicts([shorter, new(1, 5)]), [(false, true); 2], "an object has a header");
        let blind = key(1, StoredSize::Unknown, None);
        assert_eq!(verdicts([blind, new(1, 0)]), [(false, false); 2]);
    }
}
