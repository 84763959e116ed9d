//! The lock table: the locks and commit records in the index, by the key that they cover.
//!
//! # Invariants
//! 1. The filter counts every write lock. A reader whose key has a count of zero skips the table.
//! 2. A count falls only after the change is in the index, so such a reader sees the change.
//! 3. A key can have any number of shared locks and commit records. No question about a key walks them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ramkeep_wire::entry::Object;
use ramkeep_wire::limits::MAX_COMMIT_GRACE_PERIOD;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::transaction::{
    Change, Lock, Participant, RecordKind, TransactionId, UseMode, weight,
};
use ramkeep_wire::{ClientId, KeyHash, RpcId, TableId, Version};

use super::KeyLocation;
use crate::state::quotas::Quotas;
use crate::state::tablets::Tablets;

/// Number of counters in the filter. Keys share them by hash.
const STRIPES: usize = 4_096;

/// A counting filter with which lock-free readers rule out a write lock on their key.
#[derive(Debug)]
pub(crate) struct LockFilter {
    all: AtomicU32,
    stripes: [AtomicU32; STRIPES],
}

impl Default for LockFilter {
    fn default() -> Self {
        Self { all: AtomicU32::new(0), stripes: [const { AtomicU32::new(0) }; STRIPES] }
    }
}

impl LockFilter {
    /// Whether any key has a write lock or a waiting reader.
    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        self.all.load(Ordering::Acquire) != 0
    }

    /// Whether a key with this hash may have a write lock. Call it before the lookup.
    #[inline]
    pub(crate) fn may_have(&self, hash: KeyHash) -> bool {
        self.has_any() && self.stripes[hash.0 as usize % STRIPES].load(Ordering::Acquire) != 0
    }

    /// Adjusts the count of a hash. Only the writer calls it, so a load and a store suffice.
    pub(crate) fn add(&self, hash: KeyHash, more: i32) {
        for count in [&self.stripes[hash.0 as usize % STRIPES], &self.all] {
            let sum = count.load(Ordering::Relaxed).wrapping_add_signed(more);
            count.store(sum, Ordering::Release);
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct KnownRecord {
    /// The sequence number, which orders records by age.
    number: u64,
    /// The bytes that it holds of its table's quota.
    growth: u32,
    bytes: u32,
    /// Its own [`weight`], and the weight that its commit adds.
    weight: u32,
    adds: u32,
}

/// Identifies a lock or commit record.
pub(crate) type RecordId = (Participant, RecordKind);

/// The locks and commit records in the index, ordered by the key that they cover.
#[derive(Debug, Default)]
pub(crate) struct Records {
    known: BTreeMap<(RecordKind, Participant), KnownRecord>,
    /// The locks among them that change their keys, each with its number.
    write_locks: BTreeMap<Participant, u64>,
    filter: Arc<LockFilter>,
    next: u64,
    /// Total bytes of the records' entries.
    pub(crate) bytes: u64,
    /// Bytes of entries per transaction.
    by_transaction: BTreeMap<TransactionId, u64>,
    /// The time that large commits have left before their records count as old.
    grace_periods: BTreeMap<TransactionId, Duration>,
    /// The [`weight`] of all records, and the weight that their commits add.
    pub(crate) weight: u64,
    pub(crate) adds: u64,
    /// The tables that take no new locks, because they are being dropped.
    closing: BTreeSet<TableId>,
}

/// All participants with the keys from `first` to `last` of a table.
fn span(table: TableId, first: KeyHash, last: KeyHash) -> RangeInclusive<Participant> {
    let of = |hash, id: u64| Participant {
        table,
        hash,
        transaction: TransactionId { client: ClientId(id), first: RpcId(id) },
        index: id as u16,
    };
    of(first, 0)..=of(last, u64::MAX)
}

/// The [`weight`] that the commit of a lock adds.
pub(crate) fn weight_added(lock: &Lock<'_>) -> u64 {
    let is_new = lock.seen == Version(0) && lock.growth > 0;
    weight(is_new.into(), lock.growth.into())
}

impl Records {
    pub(super) fn new(filter: Arc<LockFilter>) -> Self {
        Self { filter, ..Self::default() }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// Registers a record that was added to the index.
    pub(crate) fn added(&mut self, record: &Object<'_>, quotas: &mut Quotas) {
        let Some((participant, kind)) = Participant::of_key(record.table, record.key) else {
            return;
        };
        let lock = Lock::read(record.value).filter(|_| kind == RecordKind::Lock);
        let known = KnownRecord {
            number: self.next,
            growth: lock.map_or(0, |lock| lock.growth),
            bytes: record.entry_len() as u32,
            weight: weight(1, (record.key.len() + record.value.len()) as u64) as u32,
            adds: lock.as_ref().map_or(0, weight_added) as u32,
        };
        self.known.insert((kind, participant), known);
        self.next += 1;
        self.bytes += u64::from(known.bytes);
        *self.by_transaction.entry(participant.transaction).or_default() += u64::from(known.bytes);
        self.weight += u64::from(known.weight);
        self.adds += u64::from(known.adds);
        if lock.is_some_and(|lock| lock.intent.change != Change::Read) {
            self.write_locks.insert(participant, known.number);
            self.filter.add(participant.hash, 1);
        }
        if known.growth > 0 {
            quotas.changed(participant.table, 0, known.growth as usize);
        }
    }

    /// Unregisters a record that was removed from the index.
    pub(crate) fn removed(&mut self, record: &Object<'_>, quotas: &mut Quotas) {
        let Some((participant, kind)) = Participant::of_key(record.table, record.key) else {
            return;
        };
        let Some(known) = self.known.remove(&(kind, participant)) else { return };
        self.bytes -= u64::from(known.bytes);
        if let Entry::Occupied(mut own) = self.by_transaction.entry(participant.transaction) {
            *own.get_mut() -= u64::from(known.bytes);
            if *own.get() == 0 {
                own.remove();
                self.grace_periods.remove(&participant.transaction);
            }
        }
        self.weight -= u64::from(known.weight);
        self.adds -= u64::from(known.adds);
        if kind == RecordKind::Lock && self.write_locks.remove(&participant).is_some() {
            self.filter.add(participant.hash, -1);
        }
        if known.growth > 0 {
            quotas.changed(participant.table, known.growth as usize, 0);
        }
    }

    pub(crate) fn bytes_of(&self, transaction: TransactionId) -> u64 {
        self.by_transaction.get(&transaction).copied().unwrap_or(0)
    }

    fn has_in(&self, kind: RecordKind, span: RangeInclusive<Participant>) -> bool {
        self.known.range((kind, *span.start())..=(kind, *span.end())).next().is_some()
    }

    pub(crate) fn has(&self, participant: &Participant, kind: RecordKind) -> bool {
        self.known.contains_key(&(kind, *participant))
    }

    pub(crate) fn is_locked(&self, location: KeyLocation) -> bool {
        let (table, hash) = location;
        self.has_in(RecordKind::Lock, span(table, hash, hash))
    }

    /// Whether a key has a write lock.
    pub(crate) fn is_changing(&self, location: KeyLocation) -> bool {
        self.changing_lock(location).is_some()
    }

    /// The number of a key's write lock.
    pub(super) fn changing_lock(&self, location: KeyLocation) -> Option<u64> {
        let (table, hash) = location;
        let mut all =
            self.filter.may_have(hash).then(|| self.write_locks.range(span(table, hash, hash)))?;
        all.next().map(|(_, number)| *number)
    }

    fn write_locks_of(&self, table: TableId) -> impl Iterator<Item = (&Participant, &u64)> {
        self.write_locks.range(span(table, KeyHash(0), KeyHash(u64::MAX)))
    }

    /// The lowest number of a write lock in a table.
    pub(crate) fn oldest_changing_lock(&self, table: TableId) -> Option<u64> {
        self.write_locks_of(table).map(|(_, number)| *number).min()
    }

    /// Whether a lock keeps a transaction from using a key in this mode.
    pub(super) fn excludes(&self, location: KeyLocation, mode: UseMode) -> bool {
        planted::hook!(READERS_EXCLUDE_READERS => let mode = UseMode::Exclusive);
        if mode == UseMode::Shared { self.is_changing(location) } else { self.is_locked(location) }
    }

    /// Whether a table takes no new locks.
    pub(super) fn is_closing(&self, table: TableId) -> bool {
        self.closing.contains(&table)
    }

    /// The write locks in a table.
    pub(crate) fn changing(&self, table: TableId) -> impl Iterator<Item = &Participant> {
        self.write_locks_of(table).map(|(participant, _)| participant)
    }

    /// Grants a grace period to a transaction that has records. Only the first grant counts.
    pub(crate) fn grant_grace_period(&mut self, transaction: TransactionId, time: Duration) {
        if self.by_transaction.contains_key(&transaction) {
            self.grace_periods.entry(transaction).or_insert(time.min(MAX_COMMIT_GRACE_PERIOD));
        }
    }

    pub(crate) fn spend_grace_periods(&mut self, time: Duration) {
        self.grace_periods.values_mut().for_each(|left| *left = left.saturating_sub(time));
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.next
    }

    /// The records with numbers below `number`, except those in a grace period.
    pub(crate) fn overdue(&self, number: u64) -> impl Iterator<Item = RecordId> {
        let old = self.known.iter().filter(move |(_, record)| record.number < number);
        old.map(|(&(kind, participant), _)| (participant, kind)).filter(|(participant, _)| {
            self.grace_periods.get(&participant.transaction).is_none_or(Duration::is_zero)
        })
    }

    /// Returns whether no owned key of these tables has a record. If one has, blocks new locks.
    pub(crate) fn close_tables(&mut self, tables: &[TableId], owned: &Tablets) -> bool {
        let are_left = self.known.keys().any(|(_, key)| {
            tables.contains(&key.table) && owned.tablet_of(key.table, key.hash).is_some()
        });
        if are_left {
            self.closing.extend(tables);
        }
        !are_left
    }

    /// Blocks new locks in a table until it is dropped.
    pub(crate) fn block_locks(&mut self, table: TableId) {
        self.closing.insert(table);
    }

    pub(crate) fn has_any_in(&self, range: &TabletGrant) -> bool {
        let kinds = [RecordKind::Lock, RecordKind::Commit];
        kinds.into_iter().any(|kind| self.has_in(kind, span(range.table, range.first, range.last)))
    }

    pub(crate) fn drop_table(&mut self, table: TableId) {
        self.closing.remove(&table);
    }

    /// Panics unless the totals and the filter cover all records. They may count more: corrupt memory
    /// can hide the removal of a record, which a move then adds again.
    pub(super) fn check_invariants(&self) {
        let sum = |of: fn(&KnownRecord) -> u32| self.known.values().map(of).map(u64::from).sum();
        assert!(self.bytes >= sum(|known| known.bytes), "the total bytes miss a record");
        assert!(self.weight >= sum(|known| known.weight), "the total weight misses a record");
        assert!(self.adds >= sum(|known| known.adds), "the added weight misses a lock");
        let of_transactions: u64 = self.by_transaction.values().sum();
        assert_eq!(of_transactions, self.bytes, "the bytes of the transactions do not add up");
        let filtered = u64::from(self.filter.all.load(Ordering::Relaxed));
        assert!(filtered >= self.write_locks.len() as u64, "the filter misses a write lock");
        for ((_, key), known) in &self.known {
            assert!(known.number < self.next, "{key:?} has a number from the future");
            assert!(self.bytes_of(key.transaction) >= known.bytes.into(), "{key:?} is not counted");
        }
        for key in self.write_locks.keys() {
            assert!(self.has(key, RecordKind::Lock), "{key:?} blocks readers, but has no lock");
            assert!(self.filter.may_have(key.hash), "readers do not see the lock of {key:?}");
        }
        for id in self.grace_periods.keys() {
            assert!(self.bytes_of(*id) > 0, "{id:?} has a grace period, but no record");
        }
    }
}
