//! Drops tables without tearing transactions.
//!
//! A transaction's locks and commit records lie beside its keys, and the masters of its other keys need them to
//! learn its outcome. Say that a transaction changes x in `db0`, and y and z in `db1`. It commits, y is changed, and
//! the master of x and z crashes. If `db0` were dropped at that moment, the recovered lock of z would find no trace of
//! x, and abort. So a table is *closed* before it is dropped:
//!
//! ```text
//! served ──drop, replace──> closing ──each tablet is closed──> dropping ──owners confirm──> gone
//!    └─────────────────────────┴─────────forced by an operator────^
//! ```
//!
//! A master closes a tablet by refusing new locks in it, and confirms that when no lock or commit record is left. A
//! closing table is served, recovered and moved like any other.
//!
//! # Invariants
//! 1. A table begins dropping only when all its tablets are closed, or when an operator forces it
//!    (rule `close-before-dropping`).
//! 2. Any change of a table's tablets voids all its confirmations, because a new owner may take locks again.
//! 3. A drop that is refused changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::coordinator::{Refused, Replacement, Tablet};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{MapVersion, ProtocolVersion, ServerId, TableId};
use serde::{Deserialize, Serialize};

use super::access::{check_admin, narrow_rights};
use super::{Changed, State, TableRecord, grant, replacing};
use crate::command::{Applied, Command, CommandOutcome, Principal};

/// The drops that are under way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Drops {
    /// The closing tables, each with its closed tablets.
    closing: BTreeMap<TableId, BTreeSet<TabletGrant>>,
    /// The dropping tables whose masters may discard locks and commit records.
    forced: BTreeSet<TableId>,
}

impl Drops {
    pub(super) fn is_closing(&self, table: TableId) -> bool {
        self.closing.contains_key(&table)
    }

    /// Voids the confirmations of a table whose tablets have changed (invariant 2).
    pub(super) fn reopen_tablets(&mut self, table: TableId) {
        planted::hook!(CLOSED_FOR_EVER => return);
        if let Some(closed) = self.closing.get_mut(&table) {
            closed.clear();
        }
    }

    pub(super) fn forget(&mut self, table: TableId) {
        self.closing.remove(&table);
        self.forced.remove(&table);
    }
}

/// Whether a drop waits for the transactions of its table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DropMode {
    Settle,
    /// An operator has accepted that transactions may be torn.
    Force,
}

impl State {
    /// The tablets that their owners must close. A table with a crashed owner waits for its recovery, which would
    /// void the confirmations.
    pub fn tablets_to_close(&self) -> impl Iterator<Item = &Tablet> {
        self.tables.drops.closing.iter().flat_map(|(table, closed)| {
            let record = self.table(*table).filter(|record| !record.is_down());
            let tablets = record.into_iter().flat_map(|record| &record.table.tablets);
            tablets.filter(|tablet| !closed.contains(&grant(tablet)))
        })
    }

    /// The tables whose drop waits for their transactions.
    pub fn closing_tables(&self) -> impl Iterator<Item = &TableRecord> {
        self.tables.drops.closing.keys().filter_map(|table| self.table(*table))
    }

    /// Whether an operator has forced the drop of this table.
    #[must_use]
    pub fn is_drop_forced(&self, table: TableId) -> bool {
        self.tables.drops.forced.contains(&table)
    }

    pub(super) fn apply_to_drops(&mut self, command: &Command) -> CommandOutcome {
        match command {
            Command::DropTable { name, by } => self.drop_table(name, by),
            Command::ForceDrop(table) => self.force_drop(*table),
            Command::ReplaceTables(names) => self.replace_tables(names, DropMode::Settle, None),
            Command::Replace(replacement) => {
                let mode = if replacement.is_forced { DropMode::Force } else { DropMode::Settle };
                self.replace_tables(&replacement.names, mode, Some(replacement))
            }
            Command::TabletsPrepared { owner, tablets, map } => {
                self.tablets_prepared(*owner, tablets, *map)
            }
            _ => unreachable!("this command is not about drops"),
        }
    }

    fn drop_table(&mut self, name: &str, by: &Principal) -> CommandOutcome {
        let record = self.tables.by_name(name).ok_or(Refused::NoSuchTable)?;
        let table = record.table.table;
        check_admin(&self.access, by, Some(table), "drop that table")?;
        if !self.tables.is_dropping(name) {
            self.check_closable(record)?;
            self.begin_removal(table, DropMode::Settle)?;
        }
        Ok(Applied::Table(table))
    }

    fn force_drop(&mut self, table: TableId) -> CommandOutcome {
        match self.table(table) {
            // The command is a repeat.
            None => {}
            Some(record) if self.tables.is_dropping(&record.table.name) => {
                // A successor whose tablet is down would keep the table listed.
                if let Some(successor) = self.tables.successors.of(&record.table.name) {
                    self.tables.spares.forget(successor);
                }
                self.end_table(table, DropMode::Force);
                self.drop_closed_tables();
                self.tables.finish_replacing();
                self.announce(Changed::Map);
            }
            Some(_) => self.begin_removal(table, DropMode::Force)?,
        }
        Ok(Applied::Table(table))
    }

    /// Begins to drop a table that no other takes the place of.
    fn begin_removal(&mut self, table: TableId, mode: DropMode) -> Result<(), Refused> {
        self.tables.successors.check_not_successor(table)?;
        self.moves.check_droppable(table)?;
        self.together.forget(&self.tables.kept(table)?.table.name);
        self.end_table(table, mode);
        self.announce(Changed::Map);
        Ok(())
    }

    /// Begins a replacement. If it is not complete, the outcome names an old table to wait for.
    fn replace_tables(
        &mut self,
        names: &[(TableId, String)],
        mode: DropMode,
        restore: Option<&Replacement>,
    ) -> CommandOutcome {
        let check_old = |old: &TableRecord| {
            self.moves.check_droppable(old.table.table)?;
            if mode == DropMode::Settle { self.check_closable(old) } else { Ok(()) }
        };
        let plan = replacing::plan(names, &self.tables, check_old)?;
        let is_new = !plan.promised.is_empty();
        // All promised names pass on together, so these tables would be down for as long as the earlier ones wait.
        if is_new && self.closes_tables() && self.tables.replaced().next().is_some() {
            return Err(Refused::NoMaster);
        }
        if is_new {
            if let Some(restore) = restore {
                self.prepare_successors(&plan.promised, restore);
            }
            self.tables.successors.promise(plan.promised);
            for (name, successor) in self.tables.successors.iter() {
                if let Some(old) = self.tables.by_name(name) {
                    self.placements.inherit_request(old.table.table, *successor);
                    // A table that is being dropped already is not among the replaced.
                    if plan.replaced.contains(&old.table.table) {
                        self.predecessors.record(old.table.table, *successor);
                    }
                }
            }
        }
        let ended = match mode {
            DropMode::Settle => plan.replaced,
            // This includes the tables whose drop has begun earlier, and waits.
            DropMode::Force => {
                let holders =
                    names.iter().filter(|(_, name)| self.tables.successors.is_promised(name));
                let holders = holders.filter_map(|(_, name)| self.tables.by_name(name));
                holders.map(|old| old.table.table).collect()
            }
        };
        if is_new || !ended.is_empty() {
            ended.into_iter().for_each(|old| self.end_table(old, mode));
            self.drop_closed_tables();
            self.tables.finish_replacing();
            self.announce(Changed::Map);
        }
        let left = self.tables.replaced().next();
        Ok(left.map_or(Applied::Done, |old| Applied::Table(old.table.table)))
    }

    /// Applies the options of a restore to the tables that take the place of others.
    fn prepare_successors(&mut self, promised: &[(String, TableId)], restore: &Replacement) {
        for (name, successor) in promised {
            let Some(old) = self.tables.by_name(name).map(|old| old.table.table) else { continue };
            self.tables.spares.add(*successor, restore.versions);
            if restore.narrows_rights {
                let changed = narrow_rights(&mut self.access, *successor, old);
                self.announce(changed);
            }
        }
    }

    /// Records that an owner has prepared these tablets, as they were in version `map` of the tablet map.
    fn tablets_prepared(
        &mut self,
        owner: ServerId,
        tablets: &[TabletGrant],
        map: MapVersion,
    ) -> CommandOutcome {
        self.servers.live_server(owner)?;
        for tablet in tablets {
            let table = tablet.table;
            if self.table(table).is_some_and(|record| record.is_unchanged_since(map)) {
                self.tables.spares.confirm(*tablet);
                self.tables
                    .drops
                    .closing
                    .entry(table)
                    .and_modify(|closed| _ = closed.insert(*tablet));
            }
        }
        self.drop_closed_tables();
        if self.tables.replaced().next().is_some() && self.tables.finish_replacing() {
            self.announce(Changed::Map);
        }
        Ok(Applied::Done)
    }

    /// Begins to drop the tables whose tablets are all closed. The old tables of a restore begin together, so that
    /// all are served while one of them waits.
    fn drop_closed_tables(&mut self) {
        let closing = &self.tables.drops.closing;
        let is_open = |record: &TableRecord| {
            closing
                .get(&record.table.table)
                .is_some_and(|closed| closed.len() < record.table.tablets.len())
        };
        let restore_waits = self.tables.replaced().any(is_open);
        let waits = |record: &TableRecord| {
            is_open(record)
                || (restore_waits && self.tables.successors.is_promised(&record.table.name))
        };
        let closed = Vec::from_iter(
            self.closing_tables().filter(|record| !waits(record)).map(|record| record.table.table),
        );
        for table in closed {
            self.begin_drop(table);
            self.announce(Changed::Map);
        }
    }

    /// Refuses a table whose transactions cannot be settled, because a tablet is down. Clients repeat a request
    /// that gets this refusal, so a short recovery only delays their drop.
    fn check_closable(&self, record: &TableRecord) -> Result<(), Refused> {
        if self.closes_tables() && record.is_down() { Err(Refused::NoMaster) } else { Ok(()) }
    }

    fn end_table(&mut self, table: TableId, mode: DropMode) {
        let Some(is_dropping) = self.table(table).map(|record| record.dropping.is_some()) else {
            return;
        };
        if mode == DropMode::Force {
            self.tables.drops.forced.insert(table);
        } else if self.closes_tables() {
            self.tables.drops.closing.entry(table).or_default();
            return;
        }
        if !is_dropping {
            self.begin_drop(table);
        }
    }

    /// Marks a table as dropping until its owners confirm.
    fn begin_drop(&mut self, table: TableId) {
        self.tables.drops.closing.remove(&table);
        self.moves.drop_table(table);
        self.predecessors.forget(table);
        self.placements.forget(table);
        for owner in self.tables.begin_drop(table) {
            // A fenced owner will never confirm, and serves nothing.
            if self.servers.by_id(owner).is_none_or(|server| server.fenced) {
                self.tables.assume_last_version(owner);
                self.tables.confirm_drop(table, owner);
            }
            // This table may be the last that waited for the log of a crashed owner.
            self.settle_recovery(owner);
        }
    }

    /// Whether all masters can close tablets.
    fn closes_tables(&self) -> bool {
        planted::hook!(DROP_WITHOUT_CLOSING => return false);
        self.version >= ProtocolVersion::V20
    }
}
