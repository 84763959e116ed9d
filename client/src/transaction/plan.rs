//! The plan of a commit, and whether it adds data as a whole.
//!
//! # Invariants
//! 1. A key whose object is not known counts as absent. So a commit that is said to shrink does,
//!    unless its caller has declared it, or others change a key that it has not read.

use std::panic::RefUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use ramkeep_wire::data::{Attributes, RejectRules};
use ramkeep_wire::limits::{COMMIT_WINDOW_BYTES, COMMIT_WINDOW_KEYS, MAX_COMMIT_GRACE_PERIOD};
use ramkeep_wire::transaction::{Change, Priority, Shrinks, weight};
use ramkeep_wire::{Micros, TableId, Version};

use crate::session::{CallId, ClientSession, NotStarted, OpId};

/// The time that a commit may need for each key and each byte, on a busy machine and a slow link.
const TIME_PER_KEY: Duration = Duration::from_micros(120);
const TIME_PER_BYTE: Duration = Duration::from_nanos(200);
/// The commit time that the masters' default timeout already covers.
const BASE_COMMIT_TIME: Duration = Duration::from_millis(100);

/// The size of a key's object before a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoredSize {
    Unknown,
    Absent,
    /// The length of the value in bytes.
    Value(usize),
}

/// The version that the holder of a lock has last given its key.
#[derive(Clone, Debug, Default)]
pub(crate) struct RenewedVersion(pub(crate) Arc<AtomicU64>);

/// One key of a commit.
#[derive(Clone, Debug)]
pub(crate) struct PlannedKey {
    pub(crate) table: TableId,
    pub(crate) key: Bytes,
    pub(crate) rules: RejectRules,
    pub(crate) change: Change,
    pub(crate) value: Bytes,
    /// Whether `value` is an [`Addition`](ramkeep_wire::data::Addition), from which the master computes a counter.
    pub(crate) is_add: bool,
    pub(crate) attributes: Attributes,
    pub(crate) before: StoredSize,
    /// Set for a lock that a large commit requires.
    pub(crate) renewed: Option<RenewedVersion>,
}

/// What a commit of several keys waits for, if backups have disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CommitKind {
    /// It is acknowledged when it is synced.
    #[default]
    Synced,
    /// It is acknowledged when it is durable, like a plain write.
    Fast,
    /// It always takes two phases, so no other client sees it before it is synced.
    Locking,
}

/// Receives the versions of the objects that a commit has written, if its master has named them.
pub type WrittenVersions = Arc<OnceLock<Vec<(TableId, Bytes, Version)>>>;

/// The plan of a commit: one prepare for each key.
#[derive(Clone, Debug)]
pub struct Prepares {
    pub(crate) priority: Priority,
    /// Sorted by table.
    pub(crate) keys: Arc<[PlannedKey]>,
    /// Whether the caller has said that the commit frees more than it adds.
    pub(crate) is_declared_shrinking: bool,
    pub(crate) kind: CommitKind,
    pub(crate) written: Option<WrittenVersions>,
    /// Lives until the session has seen the commit's locks end, which is after its caller has the result.
    pub(crate) _held: Option<Arc<dyn std::fmt::Debug + Send + Sync + RefUnwindSafe>>,
}

impl PlannedKey {
    /// The rules of a prepare that is sent at this moment.
    pub(crate) fn current_rules(&self) -> RejectRules {
        let renewed =
            self.renewed.as_ref().map(|version| Version(version.0.load(Ordering::Acquire)));
        RejectRules { unless_version: renewed.or(self.rules.unless_version), ..self.rules }
    }

    /// The bytes of its key and its new value.
    pub(crate) fn size(&self) -> usize {
        self.key.len() + self.value.len()
    }

    /// Whether its size decides how much the commit adds, and is not known.
    pub(crate) fn is_unmeasured(&self) -> bool {
        self.change != Change::Read && self.before == StoredSize::Unknown
    }
}

/// Whether the changes of `keys` free at least as much as they add. `size` maps the bytes of a key
/// and value to the space that the object takes.
fn add_nothing(keys: &[PlannedKey], size: impl Fn(u64) -> u64) -> bool {
    let mut frees = 0;
    let mut takes = 0;
    for planned in keys.iter().filter(|planned| planned.change != Change::Read) {
        if let StoredSize::Value(len) = planned.before {
            frees += size((planned.key.len() + len) as u64);
        }
        if planned.change != Change::Remove {
            let value_len = if planned.is_add { size_of::<i64>() } else { planned.value.len() };
            takes += size((planned.key.len() + value_len) as u64);
        }
    }
    takes <= frees
}

impl Prepares {
    /// Begins the commit as an operation of `call`. It fails with [`Error::Conflict`](crate::Error::Conflict)
    /// if a key has changed.
    ///
    /// # Errors
    /// If the session is at capacity, or the operation cannot succeed.
    pub fn begin<L: Clone>(
        &self,
        session: &mut ClientSession<L>,
        now: Micros,
        call: CallId,
        deadline: Micros,
    ) -> Result<OpId, NotStarted> {
        session.commit(now, call, self, deadline)
    }

    /// Keeps `permits` for as long as the commit holds locks.
    #[cfg(feature = "shell")]
    pub(crate) fn holding(self, permits: impl std::fmt::Debug + Send + Sync + 'static) -> Self {
        Self { _held: Some(Arc::new(std::panic::AssertUnwindSafe(permits))), ..self }
    }

    /// Passes on the versions of its keys after the commit, if the caller has asked for them.
    pub(crate) fn report_versions(&self, versions: impl Iterator<Item = Version>) {
        if let Some(written) = &self.written {
            let writes =
                self.keys.iter().zip(versions).filter(|(planned, _)| planned.change.writes());
            written.get_or_init(|| {
                writes
                    .map(|(planned, version)| (planned.table, planned.key.clone(), version))
                    .collect()
            });
        }
    }

    /// The bytes of its keys and values.
    pub(crate) fn size(&self) -> usize {
        self.keys.iter().map(PlannedKey::size).sum()
    }

    /// Whether the commit is sent in several windows.
    pub(crate) fn is_large(&self) -> bool {
        self.keys.len() > COMMIT_WINDOW_KEYS || self.size() > COMMIT_WINDOW_BYTES
    }

    /// How long the masters should wait beyond their default timeout before they resolve the
    /// commit.
    pub(crate) fn extra_timeout(&self) -> Duration {
        let time = TIME_PER_KEY * self.keys.len() as u32 + TIME_PER_BYTE * self.size() as u32;
        time.saturating_sub(BASE_COMMIT_TIME).min(MAX_COMMIT_GRACE_PERIOD)
    }

    /// Lets a large commit require a lock at the version that it has when its prepare is sent.
    #[cfg(feature = "shell")]
    pub(crate) fn follow_renewals(
        &mut self,
        table: TableId,
        key: &Bytes,
        version: &RenewedVersion,
    ) {
        if let Some(planned) = self.key_mut(table, key) {
            planned.renewed = Some(version.clone());
        }
    }

    /// Requires a lock at a later version than the plan has.
    #[cfg(feature = "shell")]
    pub(crate) fn require_version(&mut self, table: TableId, key: &Bytes, version: Version) {
        if let Some(planned) = self.key_mut(table, key) {
            planned.rules.unless_version = Some(version);
        }
    }

    #[cfg(feature = "shell")]
    fn key_mut(&mut self, table: TableId, key: &Bytes) -> Option<&mut PlannedKey> {
        let mut keys = Arc::make_mut(&mut self.keys).iter_mut();
        keys.find(|planned| planned.table == table && planned.key == key)
    }

    /// The indexes of the keys in the order of their prepares. The primary is first, and its long list of
    /// peers needs a short value beside it. Keys that are renewed come last.
    pub(crate) fn order(&self) -> impl Iterator<Item = usize> {
        let all = 0..self.keys.len();
        let plain = all.clone().filter(|at| self.keys[*at].renewed.is_none());
        let has_many = self.keys.len() > COMMIT_WINDOW_KEYS;
        let primary = plain.clone().filter(|_| has_many).min_by_key(|at| self.keys[*at].size());
        let renewed = all.filter(|at| self.keys[*at].renewed.is_some());
        primary.into_iter().chain(plain.filter(move |at| Some(*at) != primary)).chain(renewed)
    }

    /// Whether one master can check and apply the commit in one step. A key that grows although it
    /// is declared to shrink needs a lock, because masters bound that growth by their locks.
    pub(crate) fn needs_no_lock(&self) -> bool {
        matches!(&self.keys[..], [only] if only.change != Change::Read)
            && (!self.is_declared_shrinking || add_nothing(&self.keys, |payload| payload))
    }

    /// The flags of each key's prepare: whether the commit shrinks memory, and the key's table.
    pub(crate) fn shrinks(&self) -> impl Iterator<Item = Shrinks> {
        let is_declared = self.is_declared_shrinking;
        let memory = is_declared || add_nothing(&self.keys, |payload| weight(1, payload));
        let tables = self.keys.chunk_by(|key, next| key.table == next.table);
        tables.flat_map(move |keys| {
            let table = is_declared || add_nothing(keys, |payload| payload);
            std::iter::repeat_n(Shrinks { memory, table }, keys.len())
        })
    }

    /// Whether fetching object sizes could show that the commit shrinks. A master evaluates a
    /// single change by itself.
    pub(crate) fn gains_by_measuring(&self) -> bool {
        let mut changes = self.keys.iter().filter(|key| key.change != Change::Read);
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
            is_add: false,
            attributes: Attributes::NONE,
            before,
            renewed: None,
        }
    }

    /// Whether memory and table shrink, for each key.
    fn verdicts(keys: [PlannedKey; 2]) -> Vec<(bool, bool)> {
        let prepares = Prepares {
            kind: CommitKind::Synced,
            written: None,
            _held: None,
            priority: Priority::default(),
            keys: keys.into(),
            is_declared_shrinking: false,
        };
        Vec::from_iter(prepares.shrinks().map(|shrinks| (shrinks.memory, shrinks.table)))
    }

    #[test]
    fn a_single_change_needs_no_lock_unless_it_grows_on_its_callers_word() {
        let needs_no_lock = |keys: Vec<PlannedKey>, is_declared_shrinking| {
            let priority = Priority::default();
            Prepares {
                priority,
                keys: keys.into(),
                is_declared_shrinking,
                kind: CommitKind::Synced,
                written: None,
                _held: None,
            }
            .needs_no_lock()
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
