//! Tables and their tablets.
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

use super::{SKIPPED_IDS, State};
use crate::command::{Applied, CommandOutcome, Principal};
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

/// All tables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tables {
    last: u32,
    by_id: BTreeMap<TableId, TableRecord>,
    names: BTreeMap<String, TableId>,
    pub(super) version: MapVersion,
    /// The version at which a table was last removed.
    removed: MapVersion,
    /// Every table, by the version of its last change.
    by_change: BTreeMap<MapVersion, TableId>,
    /// The tables with a tablet that is not served.
    unsettled: BTreeSet<TableId>,
    /// The number of tablets by owner and state; never 0.
    counts: BTreeMap<(ServerId, TabletState), usize>,
    /// The names that are promised, each with the table that gets it. See [`State::to_bytes`].
    #[serde(skip)]
    pub(super) successors: BTreeMap<String, TableId>,
}

impl Tables {
    /// Whether the tables that are proposed now stay below [`TableId::END`], also across rescues.
    pub(crate) fn has_ids_left(&self) -> bool {
        self.last < TableId::END.0 - 64 * super::SKIPPED_IDS
    }

    /// The table with this id.
    #[must_use]
    pub fn by_id(&self, table: TableId) -> Option<&TableRecord> {
        self.by_id.get(&table)
    }

    /// The table of this name.
    #[must_use]
    pub fn by_name(&self, name: &str) -> Option<&TableRecord> {
        self.by_id.get(self.names.get(name)?)
    }

    /// Whether this name waits for a drop: its table is being dropped, or it is promised to a table.
    #[must_use]
    pub fn is_dropping(&self, name: &str) -> bool {
        let record = self.by_name(name);
        record.is_some_and(|record| record.dropping.is_some()) || self.successors.contains_key(name)
    }

    /// The table with this id, unless it is being dropped.
    pub(super) fn kept(&self, table: TableId) -> Result<&TableRecord, Refused> {
        let record = self.by_id(table).filter(|record| record.dropping.is_none());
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

    /// The number of tables.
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

    /// All tablets of the unsettled tables.
    pub(super) fn unsettled_tablets(&self) -> impl Iterator<Item = &Tablet> + '_ {
        self.unsettled().flat_map(|record| &record.table.tablets)
    }

    /// The tablets that wait for their crashed owners' logs, by table and hash.
    pub fn lost(&self) -> impl Iterator<Item = &Tablet> + '_ {
        self.unsettled_tablets().filter(|tablet| is_lost(tablet))
    }

    /// Tablets that may still be added, beside the first tablet of each new table.
    #[must_use]
    pub fn room(&self) -> usize {
        let reserved = MAX_TABLES.saturating_sub(self.count());
        MAX_TABLETS.saturating_sub(reserved + self.counts.values().sum::<usize>())
    }

    /// Checks each table, and that the indexes agree with the tables.
    pub(super) fn check_invariants(&self) {
        let mut counts = BTreeMap::new();
        for (id, record) in &self.by_id {
            record.check_invariants();
            assert_eq!(record.table.table, *id, "a table is stored under another id");
            assert!(id.0 <= self.last, "{id:?} was never issued");
            assert!(record.changed <= self.version, "{id:?} is newer than the map");
            assert_eq!(self.names.get(&record.table.name), Some(id), "a name is not indexed");
            assert_eq!(self.by_change.get(&record.changed), Some(id), "a change is not indexed");
            for tablet in &record.table.tablets {
                *counts.entry((tablet.owner, tablet.state)).or_default() += 1;
            }
        }
        assert_eq!(self.counts, counts, "the counts of tablets are wrong");
        assert_eq!(self.names.len(), self.count(), "a name has no table");
        assert_eq!(self.by_change.len(), self.count(), "a change has no table");
        let unsettled = self.by_id.iter().filter(|(_, record)| !record.is_normal());
        assert!(unsettled.map(|(id, _)| id).eq(&self.unsettled), "the unsettled tables are wrong");
        for (name, successor) in &self.successors {
            assert!(self.kept(*successor).is_ok(), "the successor of table {name} is dropped");
        }
    }

    /// The first page of the changes after version `known`, without hash seed and owners.
    pub(super) fn changes_since(&self, known: MapVersion) -> TabletMap {
        let mut page = TabletMap {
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
        match record.is_normal() {
            true => self.unsettled.remove(&table),
            false => self.unsettled.insert(table),
        };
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

    /// A fenced owner need not confirm drops. Returns whether that removed a table.
    pub(super) fn owner_fenced(&mut self, server: ServerId) -> bool {
        let dropping: Vec<_> = self
            .unsettled()
            .filter(|record| record.dropping.is_some())
            .map(|record| record.table.table)
            .collect();
        let mut gone = false;
        for table in dropping {
            gone |= self.confirm_drop(table, server);
        }
        gone
    }

    /// Records that an owner dropped a table. Returns whether that removed the table.
    fn confirm_drop(&mut self, table: TableId, owner: ServerId) -> bool {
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
        if self.successors.contains_key(&record.table.name) {
            return self.finish_replacing();
        }
        self.remove(table);
        true
    }

    pub(super) fn remove(&mut self, table: TableId) {
        self.set_tablets(table, Vec::new());
        if let Some(gone) = self.by_id.remove(&table) {
            self.names.remove(&gone.table.name);
            self.by_change.remove(&gone.changed);
            self.removed = gone.changed;
        }
    }

    /// Renames tables. Each name must be free, or be released by another of these tables.
    pub(super) fn rename(&mut self, names: &[(TableId, String)]) {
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
}

/// Splits the hash range evenly, with one tablet for each owner.
fn cut(table: TableId, owners: &[ServerId]) -> Vec<Tablet> {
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

impl State {
    pub(super) fn create_table(&mut self, name: &str, by: &Principal) -> CommandOutcome {
        if let Some(record) = self.tables.by_name(name) {
            if record.dropping.is_some() {
                return Err(Refused::Invalid(format!("table {name} is being dropped")));
            }
            return Ok(Applied::Table(record.table.table));
        }
        if !is_table_name(name) {
            return Err(Refused::TableName);
        }
        self.tables.check_not_promised(name)?;
        self.check_admin(by, None, "make tables")?;
        let mut owners = self.least_loaded_masters();
        self.place_together(name, &mut owners);
        if owners.is_empty() {
            return Err(Refused::NoMaster);
        }
        if self.tables.by_id.len() >= MAX_TABLES || self.tables.last == u32::MAX {
            return Err(Refused::Limit(format!("{MAX_TABLES} tables")));
        }
        self.tables.last += 1;
        let table = TableId(self.tables.last);
        let record = TableRecord {
            table: MappedTable { table, name: name.into(), tablets: Vec::new() },
            dropping: None,
            changed: MapVersion(0),
        };
        self.tables.by_id.insert(table, record);
        self.tables.names.insert(name.into(), table);
        self.tables.set_tablets(table, cut(table, &owners));
        self.map_changed();
        Ok(Applied::Table(table))
    }

    /// A planted fault: a build that numbers, and so places, new tables in a way of its own.
    pub(crate) fn diverge_placement(&mut self, command: &crate::command::Command) {
        if let crate::command::Command::CreateTable { .. } = command {
            self.tables.skip_versions(1);
        }
    }

    /// The owners of a new table: the masters that may get tablets, those with the fewest tablets first. When
    /// tablets are scarce, only the first of them.
    fn least_loaded_masters(&self) -> Vec<ServerId> {
        let eligible_masters = self.eligible_masters().into_iter();
        let mut load: BTreeMap<ServerId, usize> = eligible_masters.map(|id| (id, 0)).collect();
        for some in self.tables.counts() {
            if let Some(count) = load.get_mut(&some.owner) {
                *count += some.count;
            }
        }
        let mut order: Vec<_> = load.into_iter().map(|(id, count)| (count, id)).collect();
        order.sort_unstable();
        let spare = self.tables.room().saturating_sub(RESERVED_TABLETS);
        order.truncate(MAX_TABLETS_PER_TABLE.min(1 + spare));
        order.into_iter().map(|(_, id)| id).collect()
    }

    pub(super) fn tablets_taken(
        &mut self,
        owner: ServerId,
        taken: &[(TabletGrant, LogPosition)],
    ) -> CommandOutcome {
        self.servers.live_server(owner)?;
        let taken: BTreeMap<_, _> = taken.iter().copied().collect();
        let tables = taken.keys().map(|range| range.table).collect();
        let changed = self.tables.edit(tables, |tablet| {
            let waits = tablet.owner == owner && tablet.state == TabletState::Assigning;
            if let Some(position) = taken.get(&grant(tablet)).filter(|_| waits) {
                tablet.state = TabletState::Normal;
                if tablet.takeover == LogPosition::ZERO {
                    tablet.takeover = *position;
                }
            }
        });
        if changed {
            self.map_changed();
        }
        Ok(Applied::Done)
    }

    pub(super) fn drop_table(&mut self, name: &str, by: &Principal) -> CommandOutcome {
        let found = self.tables.names.get(name).copied();
        let table = found.ok_or(Refused::NoSuchTable)?;
        self.check_admin(by, Some(table), "drop that table")?;
        if !self.tables.is_dropping(name) {
            self.tables.check_not_successor(table)?;
            self.moves.drop_table(table)?;
            self.together.remove(name);
            self.begin_drop(table);
            self.map_changed();
        }
        Ok(Applied::Table(table))
    }

    /// Marks a table as dropping until its owners confirm. The caller has ended its moves.
    pub(super) fn begin_drop(&mut self, table: TableId) {
        let Some(record) = self.tables.by_id.get_mut(&table) else {
            return;
        };
        let waiting: BTreeSet<_> = record.table.tablets.iter().map(|tablet| tablet.owner).collect();
        record.dropping = Some(waiting.clone());
        let dropping = |tablet: &mut Tablet| tablet.state = TabletState::Dropping;
        self.tables.edit([table].into(), dropping);
        for owner in waiting {
            if self.servers.by_id(owner).is_none_or(|server| server.fenced) {
                self.tables.confirm_drop(table, owner);
            }
            self.settle_recovery(owner);
        }
    }

    pub(super) fn rename_tables(&mut self, names: &[(TableId, String)]) -> CommandOutcome {
        check_renames(names)?;
        let tables = &mut self.tables;
        for (table, name) in names {
            tables.kept(*table)?;
            let stays = |holder: &TableId| names.iter().all(|(renamed, _)| renamed != holder);
            if tables.names.get(name).is_some_and(stays) {
                return Err(Refused::Invalid(format!("table {name} exists")));
            }
            tables.check_not_successor(*table)?;
            tables.check_not_promised(name)?;
        }
        tables.rename(names);
        Ok(Applied::Done)
    }

    pub(super) fn tables_dropped(&mut self, owner: ServerId, tables: &[TableId]) -> CommandOutcome {
        self.servers.live_server(owner)?;
        let mut gone = false;
        for table in tables {
            gone |= self.tables.confirm_drop(*table, owner);
        }
        if gone {
            self.map_changed();
        }
        Ok(Applied::Done)
    }
}
