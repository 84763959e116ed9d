//! Lets the handles of a table continue with its *successor*: the table that `restore --replace` has put in
//! its place.
//!
//! A restored table has a new id, so a call with the old id fails with `TableNotFound`. The client then asks
//! the coordinators for the successor, and remembers the answer for all its handles. Looking the name up
//! again would be wrong: calls on a dropped table must keep failing, even if a new table gets its name.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use ramkeep_rpc::clock;
use ramkeep_wire::coordinator::{Answer, Request};
use ramkeep_wire::{Micros, TableId};

use super::call::ask;
use super::shards::Shards;
use crate::error::Error;

/// The replacements of tables that a client has learned of.
#[derive(Debug, Default)]
pub(super) struct Successors {
    by_old: RwLock<BTreeMap<TableId, TableId>>,
    /// Whether `by_old` has entries. A client that has seen no restore never takes that lock.
    has_any: AtomicBool,
    /// Whether the client's handles stay with the tables that they have opened.
    are_ignored: AtomicBool,
}

impl Shards {
    /// The id to use for the table that was opened as `opened`: its latest known successor, or else `opened`.
    #[inline]
    pub(crate) fn current_table(&self, opened: TableId) -> TableId {
        // A forked child may have inherited the lock while another thread held it.
        if !self.successors.has_any.load(Ordering::Acquire) || self.all[0].check_process().is_err()
        {
            return opened;
        }
        self.successors.by_old.read().get(&opened).copied().unwrap_or(opened)
    }

    /// Makes calls fail with `TableNotFound` after a restore, as they do after a drop.
    pub(crate) fn ignore_successors(&self) {
        self.successors.are_ignored.store(true, Ordering::Relaxed);
    }

    /// Returns whether `table` was replaced. If so, [`Self::current_table`] gives its successor from here on.
    pub(crate) async fn find_successor(
        &self,
        table: TableId,
        deadline: Micros,
    ) -> Result<bool, Error> {
        if self.current_table(table) != table {
            return Ok(true);
        }
        if self.successors.are_ignored.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let asking = ask(&self.all[0], Request::Successor(table), deadline.since(clock::now()));
        let Answer::Successor(Some(successor)) = Box::pin(asking).await? else { return Ok(false) };
        // While this request was under way, another call may have learned that the successor was replaced
        // too.
        let successor = self.current_table(successor);
        let mut by_old = self.successors.by_old.write();
        by_old.values_mut().filter(|known| **known == table).for_each(|known| *known = successor);
        by_old.insert(table, successor);
        self.successors.has_any.store(true, Ordering::Release);
        Ok(true)
    }

    /// Handles a `TableNotFound` of a call on `table`. Succeeds if the call should run again, on the successor.
    pub(crate) async fn follow_restore(
        &self,
        table: TableId,
        deadline: Micros,
    ) -> Result<(), Error> {
        self.find_successor(table, deadline).await?.ok_or(Error::TableNotFound)
    }
}
