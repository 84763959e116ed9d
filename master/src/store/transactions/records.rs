//! The locks and commit records that the index has, by the key that they are about.
//!
//! # Invariants
//! 1. The filter counts every lock for a change. A reader that finds no count for its key needs no
//!    look at the locks.
//! 2. A count falls only after the change is in the index, so such a reader sees the change.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ramkeep_wire::entry::Object;
use ramkeep_wire::limits::MAX_COMMIT_PATIENCE;
use ramkeep_wire::transaction::{Change, Lock, Participant, RecordKind, TransactionId, weight};
use ramkeep_wire::{ClientId, KeyHash, RpcId, TableId, Version};

use super::KeyPlace;
use crate::store::room::Quotas;

/// Records of one key. They share a chain of the index, which must stay short.
const MAX_RECORDS_PER_KEY: usize = 24;
/// Keys share so many counts of the filter.
const STRIPES: usize = 4_096;

/// Tells readers, who take no lock, that their key is not locked for a change.
#[derive(Debug)]
pub(in crate::store) struct LockFilter {
    all: AtomicU32,
    stripes: [AtomicU32; STRIPES],
}

impl Default for LockFilter {
    fn default() -> Self {
        Self { all: AtomicU32::new(0), stripes: [const { AtomicU32::new(0) }; STRIPES] }
    }
}

impl LockFilter {
    /// Whether any key is locked for a change, or a reader waits.
    #[inline]
    pub(in crate::store) fn has_any(&self) -> bool {
        self.all.load(Ordering::Acquire) != 0
    }

    /// Whether a key of this hash may be locked for a change. Ask before looking the key up.
    #[inline]
    pub(in crate::store) fn may_have(&self, hash: KeyHash) -> bool {
        self.has_any() && self.stripes[hash.0 as usize % STRIPES].load(Ordering::Acquire) != 0
    }

    /// Only the writer calls it, so no update is lost between load and store.
    pub(super) fn add(&self, hash: KeyHash, more: i32) {
        for count in [&self.stripes[hash.0 as usize % STRIPES], &self.all] {
            let sum = count.load(Ordering::Relaxed).wrapping_add_signed(more);
            count.store(sum, Ordering::Release);
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct KnownRecord {
    /// Counts up, so it tells the record's age.
    number: u64,
    /// Whether it is a lock for a change.
    changes: bool,
    /// The bytes that it holds of its table's quota.
    growth: u32,
    bytes: u32,
    /// Its own [`weight`], and the weight that its commit adds.
    weight: u32,
    adds: u32,
}

/// A record's name.
pub(in crate::store) type RecordId = (Participant, RecordKind);

/// The locks and commit records in the index, ordered by the key that they are about.
#[derive(Debug)]
pub(in crate::store) struct Records {
    known: BTreeMap<RecordId, KnownRecord>,
    filter: Arc<LockFilter>,
    /// The number of the next record.
    pub(in crate::store) next: u64,
    /// Bytes of all their entries.
    pub(super) bytes: u64,
    /// Those bytes for each transaction.
    by_transaction: BTreeMap<TransactionId, u64>,
    /// The time that large commits have left before their records count as old.
    patience: BTreeMap<TransactionId, Duration>,
    /// The [`weight`] of all records, and the weight that their commits add.
    pub(super) weight: u64,
    pub(super) adds: u64,
    /// The tables that take no new locks, because they are being dropped.
    pub(in crate::store) closing: BTreeSet<TableId>,
}

/// All records of the keys from `first` to `last` of a table.
fn span(table: TableId, first: KeyHash, last: KeyHash) -> RangeInclusive<RecordId> {
    let of = |hash, id: u64| Participant {
        table,
        hash,
        transaction: TransactionId { client: ClientId(id), first: RpcId(id) },
        index: id as u16,
    };
    (of(first, 0), RecordKind::Lock)..=(of(last, u64::MAX), RecordKind::Commit)
}

/// The [`weight`] that the commit of a lock adds.
pub(super) fn weight_added(lock: &Lock<'_>) -> u64 {
    let is_new = lock.seen == Version(0) && lock.growth > 0;
    weight(is_new.into(), lock.growth.into())
}

impl Records {
    pub(super) fn new(filter: Arc<LockFilter>) -> Self {
        Self {
            known: BTreeMap::new(),
            filter,
            next: 0,
            bytes: 0,
            by_transaction: BTreeMap::new(),
            patience: BTreeMap::new(),
            weight: 0,
            adds: 0,
            closing: BTreeSet::new(),
        }
    }

    #[inline]
    pub(in crate::store) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// A record has entered the index.
    pub(in crate::store) fn added(&mut self, record: &Object<'_>, quotas: &mut Quotas) {
        let Some(id @ (participant, kind)) = Participant::of_key(record.table, record.key) else {
            return;
        };
        let lock = Lock::read(record.value).filter(|_| kind == RecordKind::Lock);
        let known = KnownRecord {
            number: self.next,
            changes: lock.is_some_and(|lock| lock.intent.change != Change::Read),
            growth: lock.map_or(0, |lock| lock.growth),
            bytes: record.entry_len() as u32,
            weight: weight(1, (record.key.len() + record.value.len()) as u64) as u32,
            adds: lock.as_ref().map_or(0, weight_added) as u32,
        };
        self.known.insert(id, known);
        self.next += 1;
        self.bytes += u64::from(known.bytes);
        *self.by_transaction.entry(participant.transaction).or_default() += u64::from(known.bytes);
        self.weight += u64::from(known.weight);
        self.adds += u64::from(known.adds);
        self.filter.add(participant.hash, known.changes.into());
        if known.growth > 0 {
            quotas.changed(participant.table, 0, known.growth as usize);
        }
    }

    /// A record has left the index.
    pub(in crate::store) fn removed(&mut self, record: &Object<'_>, quotas: &mut Quotas) {
        let id = Participant::of_key(record.table, record.key);
        let Some(((participant, _), known)) = id.and_then(|id| self.known.remove_entry(&id)) else {
            return;
        };
        self.bytes -= u64::from(known.bytes);
        if let Entry::Occupied(mut own) = self.by_transaction.entry(participant.transaction) {
            *own.get_mut() -= u64::from(known.bytes);
            if *own.get() == 0 {
                own.remove();
                self.patience.remove(&participant.transaction);
            }
        }
        self.weight -= u64::from(known.weight);
        self.adds -= u64::from(known.adds);
        self.filter.add(participant.hash, -i32::from(known.changes));
        if known.growth > 0 {
            quotas.changed(participant.table, known.growth as usize, 0);
        }
    }

    /// The bytes of the records of one transaction.
    pub(super) fn bytes_of(&self, transaction: TransactionId) -> u64 {
        self.by_transaction.get(&transaction).copied().unwrap_or(0)
    }

    fn of(&self, place: KeyPlace) -> impl Iterator<Item = (&RecordId, &KnownRecord)> {
        let (table, hash) = place;
        self.known.range(span(table, hash, hash))
    }

    pub(super) fn has(&self, participant: &Participant, kind: RecordKind) -> bool {
        self.known.contains_key(&(*participant, kind))
    }

    /// Whether a key has a record of any kind.
    pub(in crate::store) fn has_any(&self, place: KeyPlace) -> bool {
        self.of(place).next().is_some()
    }

    /// Whether a key has a lock.
    pub(in crate::store) fn is_locked(&self, place: KeyPlace) -> bool {
        self.of(place).any(|(id, _)| id.1 == RecordKind::Lock)
    }

    /// Whether a key has a lock for a change.
    pub(in crate::store) fn is_changing(&self, place: KeyPlace) -> bool {
        self.changing_lock(place).is_some()
    }

    /// The number of a key's lock for a change.
    pub(super) fn changing_lock(&self, place: KeyPlace) -> Option<u64> {
        let mut all = self.filter.may_have(place.1).then(|| self.of(place))?;
        all.find_map(|(_, known)| known.changes.then_some(known.number))
    }

    /// The lowest number of a lock for a change in a table.
    pub(in crate::store) fn oldest_changing_lock(&self, table: TableId) -> Option<u64> {
        let all = self.known.range(span(table, KeyHash(0), KeyHash(u64::MAX)));
        let numbers = all.filter_map(|(_, known)| known.changes.then_some(known.number));
        numbers.min()
    }

    /// Whether a key can get a lock for this change.
    pub(in crate::store) fn admits(&self, place: KeyPlace, change: Change) -> bool {
        let is_shared = |(count, ((_, kind), known)): (usize, (&RecordId, &KnownRecord))| {
            count < MAX_RECORDS_PER_KEY
                && (*kind == RecordKind::Commit || (change == Change::Read && !known.changes))
        };
        !self.closing.contains(&place.0) && (1..).zip(self.of(place)).all(is_shared)
    }

    /// The locks for a change in a table.
    pub(in crate::store) fn changing(&self, table: TableId) -> impl Iterator<Item = &Participant> {
        let all = self.known.range(span(table, KeyHash(0), KeyHash(u64::MAX)));
        all.filter(|(_, known)| known.changes).map(|(id, _)| &id.0)
    }

    /// The records whose numbers are below `number`.
    pub(super) fn older_than(&self, number: u64) -> impl Iterator<Item = &RecordId> {
        let old = self.known.iter().filter(move |(_, one)| one.number < number);
        old.map(|(id, _)| id)
    }

    /// Gives the client of a transaction that has records more time, once.
    pub(in crate::store) fn grant_patience(&mut self, transaction: TransactionId, time: Duration) {
        if self.by_transaction.contains_key(&transaction) {
            self.patience.entry(transaction).or_insert(time.min(MAX_COMMIT_PATIENCE));
        }
    }

    pub(super) fn spend_patience(&mut self, time: Duration) {
        self.patience.values_mut().for_each(|left| *left = left.saturating_sub(time));
    }

    pub(super) fn has_patience(&self, transaction: TransactionId) -> bool {
        self.patience.get(&transaction).is_some_and(|left| !left.is_zero())
    }
}
