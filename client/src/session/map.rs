//! The cached tablet map: from table and key hash to the server that owns the tablet.
//!
//! # Invariants
//! 1. A page is applied only if it has the same or a higher version.
//! 2. A table's tablets are sorted and cover all hashes. Otherwise the table is not routed until
//!    the next map.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ramkeep_wire::coordinator::{MappedTable, Tablet, TabletMap, TabletState};
use ramkeep_wire::limits::MAX_SCAN_RANGES;
use ramkeep_wire::{HashSeed, KeyHash, KeyHasher, MapVersion, ServerId, TableId};

/// Where an operation goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// The server that owns the tablet.
    Server(ServerId),
    /// No server serves the tablet at present.
    NotServed,
    /// The map has no such table.
    NoTable,
}

/// The latest map received.
#[derive(Clone, Debug, Default)]
pub(super) struct Routes {
    version: MapVersion,
    /// A placeholder until the first map arrives.
    hasher: KeyHasher,
    tables: Vec<MappedTable>,
    names: BTreeMap<String, TableId>,
    addresses: BTreeMap<ServerId, Vec<String>>,
}

impl Routes {
    pub(super) fn version(&self) -> MapVersion {
        self.version
    }

    pub(super) fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    /// The addresses of each server that has any.
    pub(super) fn addresses(&self) -> &BTreeMap<ServerId, Vec<String>> {
        &self.addresses
    }

    /// Takes the hash seed from the first map only. Returns whether this is the first map.
    pub(super) fn learn_hasher(&mut self, seed: HashSeed) -> bool {
        let is_first = self.version == MapVersion::default();
        if is_first {
            self.hasher = KeyHasher::new(seed);
        }
        is_first
    }

    /// Applies a page unless it is older than the map. Returns whether it did.
    pub(super) fn install(&mut self, mut page: TabletMap) -> bool {
        if page.version < self.version {
            return false;
        }
        if page.existing.is_some() {
            self.names.retain(|_, table| !page.removes(*table));
        }
        for table in &mut page.tables {
            self.names.insert(table.name.clone(), table.table);
            if !covers_everything(table) {
                tracing::warn!(table = %table.name, "tablets in the map leave gaps; not routed");
                table.tablets.clear();
            }
        }
        let reachable = page.owners.drain(..).filter(|owner| !owner.addresses.is_empty());
        self.addresses = reachable.map(|owner| (owner.server, owner.addresses)).collect();
        self.version = page.version;
        page.apply_to(&mut self.tables);
        true
    }

    /// Where the operation on a key of this hash goes.
    #[inline]
    pub(super) fn route(&self, table: TableId, hash: KeyHash) -> Route {
        let Some(table) = self.table(table) else {
            return Route::NoTable;
        };
        match tablet(table, hash) {
            Some(tablet) if tablet.state == TabletState::Normal => Route::Server(tablet.owner),
            _ => Route::NotServed,
        }
    }

    /// The owner of a key's tablet, even if the tablet is not served at present.
    pub(super) fn owner_of(&self, table: TableId, key: &[u8]) -> Option<ServerId> {
        let mapped = self.table(table)?;
        match &mapped.tablets[..] {
            [only] => Some(only.owner),
            _ => Some(tablet(mapped, self.hasher.hash(table, key))?.owner),
        }
    }

    /// Whether one master has all tablets of a table.
    pub(super) fn is_on_one_master(&self, table: TableId) -> bool {
        self.table(table)
            .is_some_and(|mapped| mapped.tablets.windows(2).all(|two| two[0].owner == two[1].owner))
    }

    /// Splits `hashes` into two lists: the ranges on the master that owns the hash `near`, and all other
    /// ranges.
    pub(super) fn divide(
        &self,
        table: TableId,
        near: KeyHash,
        hashes: &[RangeInclusive<KeyHash>],
    ) -> [Vec<RangeInclusive<KeyHash>>; 2] {
        let mut parts = [Vec::new(), Vec::new()];
        let Some(table) = self.table(table) else {
            return parts;
        };
        let owner = tablet(table, near).map(|tablet| tablet.owner);
        for tablet in &table.tablets {
            for range in hashes {
                let first = tablet.first.max(*range.start());
                let last = tablet.last.min(*range.end());
                if first > last {
                    continue;
                }
                let is_owned = Some(tablet.owner) == owner && parts[0].len() < MAX_SCAN_RANGES;
                append(&mut parts[usize::from(!is_owned)], first..=last);
            }
        }
        parts
    }

    /// An error message that explains why the tablet of `hash` is not served.
    pub(super) fn why_not_served(&self, table: TableId, hash: KeyHash) -> String {
        match self.table(table).and_then(|table| tablet(table, hash)) {
            Some(Tablet { state: TabletState::Down, owner, .. }) => {
                format!("the key's tablet is down: server {owner} crashed")
            }
            Some(Tablet { state: TabletState::Recovering, owner, .. }) => {
                format!("the key's tablet is being recovered: server {owner} crashed")
            }
            _ => "no server owns the key's tablet now".to_owned(),
        }
    }

    pub(super) fn table_named(&self, name: &str) -> Option<TableId> {
        // After a rescue of the coordinators, an id may belong to another table.
        let table = self.table(*self.names.get(name)?)?;
        (table.name == name).then_some(table.table)
    }

    pub(super) fn tables(&self) -> &[MappedTable] {
        &self.tables
    }

    #[inline]
    pub(super) fn table(&self, table: TableId) -> Option<&MappedTable> {
        let by_id = |table: &MappedTable| table.table;
        let at = self.tables.binary_search_by_key(&table, by_id).ok()?;
        self.tables.get(at)
    }
}

/// Appends a range, or extends the last range if the two are adjacent.
fn append(ranges: &mut Vec<RangeInclusive<KeyHash>>, next: RangeInclusive<KeyHash>) {
    match ranges.last_mut() {
        Some(last) if last.end().0.checked_add(1) == Some(next.start().0) => {
            *last = *last.start()..=*next.end();
        }
        _ => ranges.push(next),
    }
}

#[inline]
fn tablet(table: &MappedTable, hash: KeyHash) -> Option<&Tablet> {
    let tablets = &table.tablets;
    tablets.get(tablets.partition_point(|tablet| tablet.last < hash))
}

fn covers_everything(table: &MappedTable) -> bool {
    let mut next = Some(0);
    for tablet in &table.tablets {
        if next != Some(tablet.first.0) || tablet.last < tablet.first {
            return false;
        }
        next = tablet.last.0.checked_add(1);
    }
    next.is_none()
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::LogPosition;

    use super::*;

    fn tablet(first: u64, last: u64, owner: u64) -> Tablet {
        Tablet {
            table: TableId(1),
            first: KeyHash(first),
            last: KeyHash(last),
            owner: ServerId(owner),
            takeover: LogPosition::ZERO,
            state: TabletState::Normal,
        }
    }

    fn table(tablets: Vec<Tablet>) -> MappedTable {
        MappedTable { table: TableId(1), name: "t".into(), tablets }
    }

    fn page(version: u64, tables: Vec<MappedTable>) -> TabletMap {
        TabletMap { version: MapVersion(version), tables, ..TabletMap::default() }
    }

    fn owner(routes: &Routes, hash: u64) -> Option<u64> {
        match routes.route(TableId(1), KeyHash(hash)) {
            Route::Server(server) => Some(server.0),
            _ => None,
        }
    }

    #[test]
    fn every_hash_goes_to_the_owner_of_its_tablet() {
        let mut routes = Routes::default();
        let tablets = vec![tablet(0, 99, 1), tablet(100, 199, 2), tablet(200, u64::MAX, 3)];
        assert!(routes.install(page(1, vec![table(tablets)])));
        let seen = [0, 99, 100, 199, 200, u64::MAX].map(|hash| owner(&routes, hash));
        assert_eq!(seen, [1, 1, 2, 2, 3, 3].map(Some));
        assert_eq!(routes.route(TableId(2), KeyHash(0)), Route::NoTable);
    }

    #[test]
    fn a_table_with_a_gap_is_not_routed() {
        let mut routes = Routes::default();
        let tablets = vec![tablet(0, 99, 1), tablet(101, u64::MAX, 2)];
        routes.install(page(1, vec![table(tablets)]));
        assert_eq!(routes.route(TableId(1), KeyHash(5)), Route::NotServed);
    }

    #[test]
    fn an_older_map_is_not_taken() {
        let mut routes = Routes::default();
        routes.install(page(2, vec![table(vec![tablet(0, u64::MAX, 1)])]));
        assert!(!routes.install(page(1, vec![])));
        assert_eq!(owner(&routes, 7), Some(1));
    }
}
