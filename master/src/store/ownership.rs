//! Changes which tablets the store serves. Every change happens under the writer's lock.

use std::collections::BTreeSet;
use std::sync::Arc;

use ramkeep_wire::order::{RecoveredTablet, TabletGrant};
use ramkeep_wire::{KeyHash, LogPosition, TableId};

use super::Store;
use super::tablets::{NotTaken, Tablets};
use super::writer::Writer;
use crate::mutants;

impl Store {
    /// Starts to serve tablets and returns the takeover position of each. For a recovered tablet
    /// that is where its replay began. Idempotent.
    ///
    /// # Errors
    /// If a grant overlaps a tablet that is owned or under recovery, and is not the same, or if
    /// ranges of its table have moved away (SAFETY 60). Nothing has changed then.
    pub fn take_tablets(&self, grants: &[TabletGrant]) -> Result<Vec<LogPosition>, NotTaken> {
        let mut writer = self.writer();
        // A table's first tablets are all taken before any of it moves, so this order is late.
        let has_left = |grant: &&TabletGrant| writer.moves.released.contains(&grant.table);
        match grants.iter().find(has_left) {
            Some(left) if !mutants::TAKE_RELEASED.is_planted() => Err(NotTaken::Released(*left)),
            _ => self.take(&mut writer, grants),
        }
    }

    /// Starts to serve tablets that were recovered here.
    ///
    /// # Errors
    /// As for [`take_tablets`](Self::take_tablets); and if the replay that began there was given up
    /// or is not finished.
    pub fn take_recovered(
        &self,
        recovered: &[RecoveredTablet],
    ) -> Result<Vec<LogPosition>, NotTaken> {
        let mut writer = self.writer();
        let tablets = self.tablets.load();
        for RecoveredTablet { range, takeover } in recovered {
            let owned = tablets.tablet_of(range.table, range.first);
            let known = match owned.filter(|owned| owned.range == *range) {
                Some(owned) => Some(owned.takeover),
                None => writer.replays.takeover(range)?,
            };
            if known != Some(*takeover) {
                return Err(NotTaken::NotReplayed(*range));
            }
        }
        let grants: Vec<TabletGrant> = recovered.iter().map(|one| one.range).collect();
        self.take(&mut writer, &grants)
    }

    fn take(
        &self,
        writer: &mut Writer,
        grants: &[TabletGrant],
    ) -> Result<Vec<LogPosition>, NotTaken> {
        // Objects from an earlier ownership must not reappear.
        if grants.iter().any(|grant| writer.sweep.is_pending(grant)) {
            writer.sweep(&self.pin(), usize::MAX);
            if let Some(left) = grants.iter().find(|grant| writer.sweep.is_pending(grant)) {
                return Err(match writer.sweep.gives_back() {
                    true => NotTaken::Sweeping(*left),
                    false => NotTaken::Rotten(*left),
                });
            }
        }
        let mut tablets = Tablets::clone(&self.tablets.load());
        let now = writer.log.appended_position();
        let taken = grants
            .iter()
            .map(|grant| {
                let began = writer.replays.takeover(grant)?;
                Ok(tablets.take(*grant, began.unwrap_or(now))?)
            })
            .collect::<Result<_, NotTaken>>()?;
        if !writer.mark_takeover(grants) {
            return Err(NotTaken::Unmarked);
        }
        for grant in grants {
            writer.replay_taken(grant);
        }
        writer.quotas.divide(&self.access(), &tablets);
        writer.deadlines.tablets_taken();
        writer.transactions.absences.tablets_taken(writer.log.appended_position());
        self.tablets.store(Arc::new(tablets));
        Ok(taken)
    }

    /// Stops serving tables; false if none had a tablet here. Clients lose their objects at once,
    /// and [`sweep`](Self::sweep) frees the memory.
    pub fn drop_tables(&self, tables: &[TableId]) -> bool {
        let mut writer = self.writer();
        for table in tables {
            writer.drop_replays(*table);
            writer.removals.drop_table(*table);
            writer.quotas.drop_table(*table);
            writer.moves.released.remove(table);
            writer.transactions.records.closing.remove(table);
        }
        writer.disown_adopted(&Vec::from_iter(tables.iter().map(whole)));
        let gone = BTreeSet::from_iter(tables);
        writer.moves.discarded.retain(|one| !gone.contains(&one.table));
        let mut served = Tablets::clone(&self.tablets.load());
        let dropped = served.drop_tables(tables);
        if dropped.is_empty() {
            return false;
        }
        let ranges: Vec<TabletGrant> = dropped.iter().map(whole).collect();
        writer.completions.forget_where(&ranges);
        writer.moves.shedding.renew();
        writer.waits.follow_tablets(&served);
        self.tablets.store(Arc::new(served));
        for range in ranges {
            writer.sweep.add(range);
        }
        true
    }

    pub(super) fn change_tablets(&self, _locked: &Writer, change: impl FnOnce(&mut Tablets)) {
        let mut tablets = Tablets::clone(&self.tablets());
        change(&mut tablets);
        self.tablets.store(Arc::new(tablets));
    }
}

pub(super) fn whole(table: &TableId) -> TabletGrant {
    TabletGrant { table: *table, first: KeyHash(0), last: KeyHash(u64::MAX) }
}

/// Takes tablets one by one after `take` has refused them together, so that a bad tablet does not
/// block the others. Returns the takeover of each, and passes each refusal to `report`.
pub(crate) fn take_one_by_one<T>(
    tablets: &[T],
    take: impl Fn(&[T]) -> Result<Vec<LogPosition>, NotTaken>,
    report: impl Fn(&NotTaken),
) -> Vec<Option<LogPosition>> {
    tablets.chunks(1).map(|one| take(one).inspect_err(&report).ok()?.pop()).collect()
}
