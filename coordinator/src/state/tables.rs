//! Tables and their tablets.
//!
//! A tablet changes its state when a master confirms an order, or when its owner crashes:
//!
//! ```text
//! created ──> Assigning ──taken──> Normal ──crash──> Down ──planned──> Recovering
//!              ^     └────────────crash──────────────^  ^──given back────┘  │
//!              └──────────────────replayed by a new owner───────────────────┘
//! any state ──> Dropping ──all owners have confirmed──> gone
//! ```
//!
//! `drops.rs` decides when a drop may begin.
//!
//! Clients fetch only the changes of the map. If tables a, b and c last changed at versions 4, 9
//! and 7, a client that has version 5 gets c and then b. If only c fits into the page, the page has
//! version 7, and the client asks again from there.
//!
//! # Invariants
//! 1. A table's tablets, in order, run from the first hash to the last without gap or overlap.
//! 2. A name belongs to one table until that table is gone or renamed.
//! 3. A table is gone when each of its owners has confirmed the drop or is fenced: before that,
//!    one of them might still answer reads. Tables that are replaced go together.
//! 4. A tablet that was given to a master is never given to another without its log: the master
//!    may have taken it and acknowledged writes although it could not say so.
//! 5. A takeover that recovery set stays as long as its owner has the tablet: what was replayed
//!    lies after it.
//! 6. Tablets change only in [`Tables::set_tablets`], which keeps the indexes. Each change of a
//!    table has its own map version, so a page of changes can end after any table.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ramkeep_wire::coordinator::{
    MAX_RENAMED, MappedTable, Refused, Tablet, TabletCount, TabletMap, TabletState,
};
use ramkeep_wire::limits::{MAX_TABLES, MAX_TABLETS, MAX_TABLETS_PER_TABLE, is_table_name};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{KeyHash, LogPosition, MapVersion, ServerId, TableId};
use serde::{Deserialize, Serialize};

use super::drops::Drops;
use super::replacing::Successors;
use super::spare_versions::Spares;
use super::{Changed, SKIPPED_IDS, Servers};
use crate::limits::{MAX_MAP_BYTES, RESERVED_TABLETS, TABLE_BYTES, TABLET_BYTES};

/// A table, and the progress of its drop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableRecord {
    /// The table as clients see it.
    pub table: MappedTable,
    /// While it is being dropped: the owners that have not confirmed.
    pub dropping: Option<BTreeSet<ServerId>>,
    /// The map version of its last change.
    changed: MapVersion,
}

impl TableRecord {
    /// Whether all tablets are served.
    #[must_use]
    pub fn is_normal(&self) -> bool {
        let mut tablets = self.table.tablets.iter();
        tablets.all(|tablet| tablet.state == TabletState::Normal)
    }

    /// Whether the owner of a tablet has crashed.
    #[must_use]
    pub fn is_down(&self) -> bool {
        self.table.tablets.iter().any(is_lost)
    }

    pub(super) fn is_unchanged_since(&self, map: MapVersion) -> bool {
        self.changed <= map
    }

    /// Whether the table is being dropped, and no owner serves it any more.
    pub(super) fn is_released(&self) -> bool {
        self.dropping.as_ref().is_some_and(BTreeSet::is_empty)
    }

    fn check_invariants(&self) {
        let table = self.table.table;
        let mut next = Some(0);
        for tablet in &self.table.tablets {
            assert_eq!(tablet.table, table, "{tablet:?} is in another table");
            assert_eq!(Some(tablet.first.0), next, "a gap or an overlap precedes {tablet:?}");
            assert!(tablet.first <= tablet.last, "{tablet:?} is empty");
            let is_dropping = tablet.state == TabletState::Dropping;
            assert_eq!(is_dropping, self.dropping.is_some(), "{table:?} is dropped in part");
            next = tablet.last.0.checked_add(1);
        }
        assert_eq!(next, None, "the tablets of {table:?} end before the last hash");
    }

    fn map_bytes(&self) -> usize {
        TABLE_BYTES + self.table.name.len() + self.table.tablets.len() * TABLET_BYTES
    }
}

/// Whether the tablet waits for a crashed owner's log.
pub(super) fn is_lost(tablet: &Tablet) -> bool {
    matches!(tablet.state, TabletState::Down | TabletState::Recovering)
}

/// The takeover position of the tablet that begins where `range` begins. `tablets` are sorted.
pub(crate) fn takeover_of(tablets: &[Tablet], range: &TabletGrant) -> Option<LogPosition> {
    let at = tablets.binary_search_by_key(&range.first, |tablet| tablet.first);
    Some(tablets.get(at.ok()?)?.takeover)
}

/// The tablet's range, as orders carry it.
pub(crate) fn grant(tablet: &Tablet) -> TabletGrant {
    TabletGrant { table: tablet.table, first: tablet.first, last: tablet.last }
}

/// The number of the tablet's key hashes.
pub(crate) fn width(tablet: &Tablet) -> u128 {
    u128::from(tablet.last.0 - tablet.first.0) + 1
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tables {
    last: u32,
    by_id: BTreeMap<TableId, TableRecord>,
    names: BTreeMap<String, TableId>,
    version: MapVersion,
    /// The version at which a table was last removed.
    removed: MapVersion,
    /// Every table, by the version of its last change.
    by_change: BTreeMap<MapVersion, TableId>,
    /// The tables with a tablet that is not served.
    unsettled: BTreeSet<TableId>,
    /// The number of tablets by owner and state; never 0.
    counts: BTreeMap<(ServerId, TabletState), usize>,
    /// The names that are promised, each with the table that gets it. An image stores them apart.
    #[serde(skip)]
    pub(super) successors: Successors,
    /// An image stores these apart too.
    #[serde(skip)]
    pub(super) drops: Drops,
    #[serde(skip)]
    pub(super) spares: Spares,
}

impl Tables {
    /// Whether the tables that are proposed now stay below [`TableId::END`], also across rescues.
    pub(crate) fn has_ids_left(&self) -> bool {
        self.last < TableId::END.0 - 64 * super::SKIPPED_IDS
    }

    #[must_use]
    pub fn by_id(&self, table: TableId) -> Option<&TableRecord> {
        self.by_id.get(&table)
    }

    #[must_use]
    pub fn by_name(&self, name: &str) -> Option<&TableRecord> {
        self.by_id.get(self.names.get(name)?)
    }

    /// Whether this name waits for a drop: its table is being dropped, or it is promised to a table.
    #[must_use]
    pub fn is_dropping(&self, name: &str) -> bool {
        let record = self.by_name(name);
        record.is_some_and(|record| self.is_ending(record)) || self.successors.is_promised(name)
    }

    /// Whether a table is closing or dropping.
    pub(crate) fn is_ending(&self, record: &TableRecord) -> bool {
        record.dropping.is_some() || self.drops.is_closing(record.table.table)
    }

    /// The table with this id, unless it is being dropped.
    pub(super) fn kept(&self, table: TableId) -> Result<&TableRecord, Refused> {
        let record = self.by_id(table).filter(|record| !self.is_ending(record));
        record.ok_or(Refused::NoSuchTable)
    }

    /// All tables, by id.
    pub fn iter(&self) -> impl Iterator<Item = &TableRecord> + '_ {
        self.by_id.values()
    }

    /// Every server that owns a tablet in whatever state.
    #[must_use]
    pub fn owners(&self) -> BTreeSet<ServerId> {
        self.counts().map(|some| some.owner).collect()
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.by_id.len()
    }

    /// The number of tablets, by owner and state.
    pub fn counts(&self) -> impl Iterator<Item = TabletCount> + '_ {
        let counts = self.counts.iter();
        counts.map(|(&(owner, state), &count)| TabletCount { owner, state, count })
    }

    /// The tables with a tablet that is not served, by id.
    pub fn unsettled(&self) -> impl Iterator<Item = &TableRecord> + '_ {
        self.unsettled.iter().map(|table| &self.by_id[table])
    }

    pub(super) fn unsettled_tablets(&self) -> impl Iterator<Item = &Tablet> + '_ {
        self.unsettled().flat_map(|record| &record.table.tablets)
    }

    /// The tablets that wait for their crashed owners' logs, by table and hash.
    pub fn lost(&self) -> impl Iterator<Item = &Tablet> + '_ {
        self.unsettled_tablets().filter(|tablet| is_lost(tablet))
    }

    /// How many more tablets the map may have. One is kept back for each table that may yet be created.
    #[must_use]
    pub fn spare_tablets(&self) -> usize {
        let reserved = MAX_TABLES.saturating_sub(self.count());
        MAX_TABLETS.saturating_sub(reserved + self.counts.values().sum::<usize>())
    }

    /// Checks each table, and that the indexes agree with the tables.
    pub(super) fn check_invariants(&self, servers: &Servers) {
        let mut counts = BTreeMap::new();
        for (id, record) in &self.by_id {
            record.check_invariants();
            assert_eq!(record.table.table, *id, "a table is stored under another id");
            assert!(id.0 <= self.last, "{id:?} was never issued");
            assert!(record.changed <= self.version, "{id:?} is newer than the map");
            assert_eq!(self.names.get(&record.table.name), Some(id), "a name is not indexed");
            assert_eq!(self.by_change.get(&record.changed), Some(id), "a change is not indexed");
            for tablet in &record.table.tablets {
                check_owner(tablet, servers);
                *counts.entry((tablet.owner, tablet.state)).or_default() += 1;
            }
        }
        assert_eq!(self.counts, counts, "the counts of tablets are wrong");
        assert_eq!(self.names.len(), self.count(), "a name has no table");
        assert_eq!(self.by_change.len(), self.count(), "a change has no table");
        let unsettled = self.by_id.iter().filter(|(_, record)| !record.is_normal());
        assert!(unsettled.map(|(id, _)| id).eq(&self.unsettled), "the unsettled tables are wrong");
        for (name, successor) in self.successors.iter() {
            assert!(self.kept(*successor).is_ok(), "the successor of table {name} is dropped");
        }
    }

    /// The first page of the changes after version `known`, without hash seed and owners.
    pub(super) fn changes_since(&self, known: MapVersion) -> TabletMap {
        let mut page = TabletMap {
            // A removed table has no record to send, so the client gets the ids of all that are left.
            existing: (self.removed > known).then(|| self.by_id.keys().copied().collect()),
            ..TabletMap::default()
        };
        let mut bytes = 0;
        let later = (Bound::Excluded(known), Bound::Unbounded);
        for (version, table) in self.by_change.range(later) {
            let record = &self.by_id[table];
            bytes += record.map_bytes();
            if bytes > MAX_MAP_BYTES {
                page.more = true;
                return page;
            }
            page.tables.push(record.table.clone());
            page.version = *version;
        }
        page.version = self.version;
        page
    }

    /// Skips versions that lost coordinators may have published. Clients may have changes that
    /// these tables lack, so everything counts as changed afterwards. Table ids are skipped too:
    /// masters and clients may still have a table whose creation was lost.
    pub(super) fn skip_versions(&mut self, skipped: u64) {
        self.last = self.last.saturating_add(SKIPPED_IDS);
        self.version.0 += skipped;
        self.removed = self.version;
        self.by_change.clear();
        for (table, record) in &mut self.by_id {
            self.version.0 += 1;
            record.changed = self.version;
            self.by_change.insert(self.version, *table);
        }
    }

    /// Replaces the tablets of a table, if it exists. Returns whether they changed.
    pub(super) fn set_tablets(&mut self, table: TableId, tablets: Vec<Tablet>) -> bool {
        let record = self.by_id.get_mut(&table);
        let Some(record) = record.filter(|record| record.table.tablets != tablets) else {
            return false;
        };
        for new in &tablets {
            *self.counts.entry((new.owner, new.state)).or_default() += 1;
        }
        for old in std::mem::replace(&mut record.table.tablets, tablets) {
            let key = (old.owner, old.state);
            match self.counts.get_mut(&key) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = self.counts.remove(&key),
            }
        }
        if record.is_normal() {
            self.unsettled.remove(&table);
        } else {
            self.unsettled.insert(table);
        }
        self.drops.reopen_tablets(table);
        self.record_change(table);
        true
    }

    /// Gives a table's change a map version of its own.
    fn record_change(&mut self, table: TableId) {
        if let Some(record) = self.by_id.get_mut(&table) {
            self.version.0 += 1;
            self.by_change.remove(&record.changed);
            self.by_change.insert(self.version, table);
            record.changed = self.version;
        }
    }

    /// Calls `edit` for each tablet of these tables. Returns whether any tablet changed.
    pub(super) fn edit(&mut self, tables: BTreeSet<TableId>, edit: impl Fn(&mut Tablet)) -> bool {
        let mut changed = false;
        for table in tables {
            if let Some(record) = self.by_id.get(&table) {
                let mut tablets = record.table.tablets.clone();
                tablets.iter_mut().for_each(&edit);
                changed |= self.set_tablets(table, tablets);
            }
        }
        changed
    }

    /// Marks a crashed owner's tablets as down. Returns whether any changed.
    pub(super) fn owner_crashed(&mut self, server: ServerId) -> bool {
        self.edit(self.by_id.keys().copied().collect(), |tablet| {
            let serving = matches!(tablet.state, TabletState::Assigning | TabletState::Normal);
            if tablet.owner == server && serving {
                tablet.state = TabletState::Down;
            }
        })
    }

    /// Marks this master's recovering tablets that `these` selects as down again.
    pub(super) fn mark_down(&mut self, master: ServerId, these: impl Fn(TabletGrant) -> bool) {
        self.edit(self.unsettled.clone(), |tablet| {
            let given_out = tablet.owner == master && tablet.state == TabletState::Recovering;
            if given_out && these(grant(tablet)) {
                tablet.state = TabletState::Down;
            }
        });
    }

    /// A fenced owner need not confirm drops.
    pub(super) fn owner_fenced(&mut self, server: ServerId) -> Changed {
        let dropping = self.unsettled().filter(|record| record.dropping.is_some());
        let dropping = Vec::from_iter(dropping.map(|record| record.table.table));
        self.assume_last_version(server);
        self.confirm_drops(server, &dropping)
    }

    /// Records that an owner dropped a table. Returns whether that removed the table.
    pub(super) fn confirm_drop(&mut self, table: TableId, owner: ServerId) -> bool {
        let Some(record) = self.by_id.get_mut(&table) else {
            return false;
        };
        let Some(waiting) = &mut record.dropping else {
            return false;
        };
        waiting.remove(&owner);
        if !waiting.is_empty() {
            return false;
        }
        if self.successors.is_promised(&record.table.name) {
            return self.finish_replacing();
        }
        self.remove(table);
        true
    }

    fn remove(&mut self, table: TableId) {
        // This takes the tablets out of the counts, and gives the removal a map version.
        self.set_tablets(table, Vec::new());
        self.drops.forget(table);
        if let Some(gone) = self.by_id.remove(&table) {
            self.names.remove(&gone.table.name);
            self.by_change.remove(&gone.changed);
            self.removed = gone.changed;
        }
    }

    /// Renames tables. Each name must be free, or be released by another of these tables.
    fn rename(&mut self, names: &[(TableId, String)]) {
        // Release all old names before any new one is taken, or a swap would lose a name.
        let mut renamed = Vec::new();
        for (table, name) in names {
            let record = self.by_id.get_mut(table);
            if let Some(record) = record.filter(|record| record.table.name != *name) {
                self.names.remove(&record.table.name);
                record.table.name.clone_from(name);
                renamed.push((*table, name));
            }
        }
        for (table, name) in renamed {
            self.names.insert(name.clone(), table);
            self.record_change(table);
        }
    }

    pub(super) fn try_rename(&mut self, names: &[(TableId, String)]) -> Result<(), Refused> {
        check_renames(names)?;
        for (table, name) in names {
            self.kept(*table)?;
            // A name is free if its holder is renamed too, so that tables can swap names.
            let stays = |holder: &TableId| names.iter().all(|(renamed, _)| renamed != holder);
            if self.names.get(name).is_some_and(stays) {
                return Err(Refused::Invalid(format!("table {name} exists")));
            }
            self.successors.check_not_successor(*table)?;
            self.successors.check_not_promised(name)?;
        }
        self.rename(names);
        Ok(())
    }

    /// Creates a table under a free name, with one tablet for each owner.
    pub(super) fn create(&mut self, name: &str, owners: &[ServerId]) -> Result<TableId, Refused> {
        if owners.is_empty() {
            return Err(Refused::NoMaster);
        }
        if self.by_id.len() >= MAX_TABLES || self.last == u32::MAX {
            return Err(Refused::Limit(format!("{MAX_TABLES} tables")));
        }
        self.last += 1;
        let table = TableId(self.last);
        let record = TableRecord {
            table: MappedTable { table, name: name.into(), tablets: Vec::new() },
            dropping: None,
            changed: MapVersion(0),
        };
        self.by_id.insert(table, record);
        self.names.insert(name.into(), table);
        self.set_tablets(table, split_evenly(table, owners));
        Ok(table)
    }

    /// The table of this name, or `None` if a new table may take the name.
    pub(super) fn existing_or_free(&self, name: &str) -> Result<Option<TableId>, Refused> {
        if let Some(record) = self.by_name(name) {
            if self.is_ending(record) {
                return Err(Refused::Invalid(format!("table {name} is being dropped")));
            }
            return Ok(Some(record.table.table));
        }
        if !is_table_name(name) {
            return Err(Refused::TableName);
        }
        self.successors.check_not_promised(name)?;
        Ok(None)
    }

    /// The owners of a new table: the masters that may get tablets, those with the fewest tablets first. When
    /// tablets are scarce, only the first of them.
    pub(super) fn least_loaded_masters(&self, eligible: &[ServerId]) -> Vec<ServerId> {
        let mut load: BTreeMap<ServerId, usize> = eligible.iter().map(|id| (*id, 0)).collect();
        for some in self.counts() {
            if let Some(count) = load.get_mut(&some.owner) {
                *count += some.count;
            }
        }
        let mut order: Vec<_> = load.into_iter().map(|(id, count)| (count, id)).collect();
        order.sort_unstable();
        let spare = self.spare_tablets().saturating_sub(RESERVED_TABLETS);
        order.truncate(MAX_TABLETS_PER_TABLE.min(1 + spare));
        order.into_iter().map(|(_, id)| id).collect()
    }

    pub(super) fn taken(
        &mut self,
        owner: ServerId,
        taken: &[(TabletGrant, LogPosition)],
    ) -> Changed {
        let taken: BTreeMap<_, _> = taken.iter().copied().collect();
        let tables = taken.keys().map(|range| range.table).collect();
        let changed = self.edit(tables, |tablet| {
            let waits = tablet.owner == owner && tablet.state == TabletState::Assigning;
            if let Some(position) = taken.get(&grant(tablet)).filter(|_| waits) {
                tablet.state = TabletState::Normal;
                // A recovered tablet keeps the position at which its replay began. A later one would
                // hide the replayed objects from the next recovery.
                if tablet.takeover == LogPosition::ZERO {
                    tablet.takeover = *position;
                }
            }
        });
        Changed::Map.only_if(changed)
    }

    /// Gives the replayed tablets that still exist to their recovery master.
    pub(super) fn replayed(
        &mut self,
        master: ServerId,
        by: ServerId,
        taken: &BTreeMap<TabletGrant, LogPosition>,
    ) {
        let tables: BTreeSet<_> = taken.keys().map(|range| range.table).collect();
        self.edit(tables, |tablet| {
            let waits = tablet.owner == master && tablet.state == TabletState::Recovering;
            if let Some(position) = taken.get(&grant(tablet)).filter(|_| waits) {
                tablet.owner = by;
                tablet.takeover = *position;
                tablet.state = TabletState::Assigning;
            }
        });
    }

    /// Marks a table as dropping. Returns its owners, which must confirm.
    pub(super) fn begin_drop(&mut self, table: TableId) -> BTreeSet<ServerId> {
        let Some(record) = self.by_id.get_mut(&table) else {
            return BTreeSet::new();
        };
        let waiting: BTreeSet<_> = record.table.tablets.iter().map(|tablet| tablet.owner).collect();
        record.dropping = Some(waiting.clone());
        let dropping = |tablet: &mut Tablet| tablet.state = TabletState::Dropping;
        self.edit([table].into(), dropping);
        waiting
    }

    pub(super) fn confirm_drops(&mut self, owner: ServerId, tables: &[TableId]) -> Changed {
        let mut gone = false;
        for table in tables {
            gone |= self.confirm_drop(*table, owner);
        }
        Changed::Map.only_if(gone)
    }

    /// The tables whose names are promised to others.
    pub(super) fn replaced(&self) -> impl Iterator<Item = &TableRecord> {
        self.successors.iter().filter_map(|(name, _)| self.by_name(name))
    }

    /// Removes the replaced tables and renames their successors, once all owners have confirmed the
    /// drops, and the spare versions where those are needed. Returns whether it did.
    pub(super) fn finish_replacing(&mut self) -> bool {
        let is_ready = self.replaced().all(TableRecord::is_released);
        planted::hook!(REPLACE_BEFORE_DROP => let is_ready = true);
        if !is_ready {
            return false;
        }
        if self.tablets_without_spares().next().is_some() {
            // The leader derives its orders anew when the map's version has risen.
            self.raise_version();
            return false;
        }
        self.spares = Spares::default();
        let replaced = Vec::from_iter(self.replaced().map(|old| old.table.table));
        replaced.into_iter().for_each(|old| self.remove(old));
        let successors = std::mem::take(&mut self.successors);
        let names = Vec::from_iter(successors.iter().map(|(name, table)| (*table, name.clone())));
        self.rename(&names);
        true
    }

    pub(super) fn version(&self) -> MapVersion {
        self.version
    }

    pub(super) fn start_versions(&mut self) {
        self.version = MapVersion(1);
    }

    pub(super) fn raise_version(&mut self) {
        self.version.0 += 1;
    }
}

/// Splits the hash range evenly, with one tablet for each owner.
fn split_evenly(table: TableId, owners: &[ServerId]) -> Vec<Tablet> {
    let pieces = owners.len() as u128;
    let bound = |piece: u128| (piece << 64) / pieces;
    let tablet = |(piece, owner): (u128, &ServerId)| Tablet {
        table,
        first: KeyHash(bound(piece) as u64),
        last: KeyHash((bound(piece + 1) - 1) as u64),
        owner: *owner,
        takeover: LogPosition::ZERO,
        state: TabletState::Assigning,
    };
    (0..pieces).zip(owners).map(tablet).collect()
}

/// The checks of renames that need no state.
pub(crate) fn check_renames(names: &[(TableId, String)]) -> Result<(), Refused> {
    if names.len() > MAX_RENAMED {
        return Err(Refused::Limit(format!("{MAX_RENAMED} tables at once")));
    }
    let mut tables = BTreeSet::new();
    let mut taken = BTreeSet::new();
    for (table, name) in names {
        if !is_table_name(name) {
            return Err(Refused::TableName);
        }
        if !tables.insert(table) || !taken.insert(name) {
            return Err(Refused::Invalid("a table or a name is given twice".into()));
        }
    }
    Ok(())
}

fn check_owner(tablet: &Tablet, servers: &Servers) {
    let owner = servers.by_id(tablet.owner).expect("the owner of a tablet is listed");
    match tablet.state {
        TabletState::Assigning | TabletState::Normal => {
            assert!(owner.is_ready_master(), "the owner of {tablet:?} is not a ready master");
        }
        TabletState::Down | TabletState::Recovering => {
            assert!(owner.is_crashed(), "the owner of {tablet:?} is alive");
            assert!(!owner.recovered, "{tablet:?} waits for a log that is freed");
        }
        TabletState::Dropping => {}
    }
}
