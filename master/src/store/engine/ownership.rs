//! Changes which tablets the store serves. Every change happens under the writer's lock.
//!
//! # Invariants
//! 1. Nothing in a frozen range is read, changed or expired. For the cleaner it is owned
//!    (rule `stay-frozen-until-abort`).
//! 2. A merged tablet has the lowest takeover of its parts, so a recovery replays more of the log
//!    for the other parts. They merge only if it has no stale entries of theirs (rule `new-takeover-per-move`).

use std::sync::Arc;

use ramkeep_wire::moves::MovedDepartures;
use ramkeep_wire::order::{RecoveredTablet, TabletGrant};
use ramkeep_wire::{LogPosition, SegmentId, ServerId, TableId};

use super::{Store, Writer};
use crate::state::{Handover, NotTaken, OwnedTablet, Tablets, overlap, whole};

impl Store {
    /// Starts to serve tablets and returns the takeover position of each. For a recovered tablet
    /// that is where its replay began. Idempotent.
    ///
    /// # Errors
    /// If a grant overlaps a tablet that is owned or under recovery, and is not the same, or if
    /// ranges of its table have moved away (rule `ignore-late-orders`). Nothing has changed then.
    pub fn take_tablets(&self, grants: &[TabletGrant]) -> Result<Vec<LogPosition>, NotTaken> {
        let mut writer = self.writer();
        planted::hook!(TAKE_RELEASED => return self.take(&mut writer, grants));
        // A table's first tablets are all taken before any of it moves, so this order is late.
        let has_left = |grant: &&TabletGrant| writer.moves.has_released(grant.table);
        match grants.iter().find(has_left) {
            Some(left) => Err(NotTaken::Released(*left)),
            None => self.take(&mut writer, grants),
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
        let grants: Vec<TabletGrant> = recovered.iter().map(|tablet| tablet.range).collect();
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
                return Err(if writer.sweep.will_free_memory() {
                    NotTaken::Sweeping(*left)
                } else {
                    NotTaken::Corrupt(*left)
                });
            }
        }
        // All grants go into a copy, so a refusal of one publishes none.
        let mut tablets = Tablets::clone(&self.tablets.load());
        let now = writer.log.appended_position();
        let taken = grants
            .iter()
            .map(|grant| {
                // A replayed tablet's entries begin where its replay began. With a later takeover,
                // a recovery would skip them.
                let began = writer.replays.takeover(grant)?;
                Ok(tablets.take(*grant, began.unwrap_or(now))?)
            })
            .collect::<Result<_, NotTaken>>()?;
        let unserved = |writer: &Writer, table| (table, writer.unserved_hashes(table));
        let tables = writer.quotas.tables_with_unserved_bytes();
        let before = Vec::from_iter(tables.into_iter().map(|table| unserved(writer, table)));
        for grant in grants {
            if let Some((id, takeover)) = writer.replays.hand_over(grant, &mut writer.log) {
                writer.adoptions.record_takeover(id, takeover, true);
            }
        }
        for (table, hashes) in before {
            writer.quotas.keep_unserved(table, writer.unserved_hashes(table), hashes);
        }
        writer.quotas.divide(&self.access(), &tablets);
        writer.deadlines.tablets_taken();
        writer.transactions.absences.tablets_taken(writer.log.appended_position());
        // Readers take no lock, so the tablets are published when all else is ready.
        self.tablets.store(Arc::new(tablets));
        Ok(taken)
    }

    /// Stops serving tables; false if none had a tablet here. Clients lose their objects at once,
    /// and [`sweep`](Self::sweep) frees the memory.
    pub fn drop_tables(&self, tables: &[TableId]) -> bool {
        let writer = &mut *self.writer();
        for table in tables {
            writer.drop_replays(*table);
            writer.removals.drop_table(*table);
            writer.reserved_versions.remove(table);
            writer.quotas.drop_table(*table);
            writer.redis_garbage.drop_table(*table);
            writer.transactions.records.drop_table(*table);
        }
        writer.adoptions.disown(&mut writer.quotas, &Vec::from_iter(tables.iter().map(whole)));
        let mut served = Tablets::clone(&self.tablets.load());
        let dropped = served.drop_tables(tables);
        writer.moves.drop_tables(tables, !dropped.is_empty());
        if dropped.is_empty() {
            return false;
        }
        let ranges: Vec<TabletGrant> = dropped.iter().map(whole).collect();
        writer.completions.forget_ranges(&ranges);
        writer.waits.end_unserved(&ranges, &served);
        writer.transactions.reservations.wake_all();
        // This precedes the sweep. A reader that misses a swept object then sees that the tablet
        // has gone (rule `check-owner-after-lookup`).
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

    /// Stops all operations in the sorted `ranges`.
    pub(crate) fn freeze(&self, ranges: &[TabletGrant]) -> Handover {
        let mut writer = self.writer();
        self.change_tablets(&writer, |tablets| tablets.set_frozen(ranges));
        planted::hook!(MOVE_WITHOUT_FREEZE => self.change_tablets(&writer, |tablets| tablets.set_frozen(&[])));
        writer.waits.end_unserved(ranges, &self.tablets());
        writer.transactions.reservations.wake_all();
        let first_versions = ranges.iter().map(|range| writer.first_version_of(range.table));
        let safe = first_versions.fold(writer.log.safe_version(), Ord::max);
        Handover {
            calls: writer.completions.logged_completions(ranges),
            ended: writer.completions.ended().pages(),
            safe,
        }
    }

    /// Ends the outflow, and serves its ranges again.
    pub(crate) fn thaw(&self) {
        let mut writer = self.writer();
        let outflow = writer.moves.abort();
        self.change_tablets(&writer, |tablets| tablets.set_frozen(&[]));
        // Expiry has skipped the frozen ranges, and must look at them again.
        writer.deadlines.tablets_taken();
        // Its keys are freed without the lock.
        drop(writer);
        drop(outflow);
    }

    /// Ends the outflow, and gives its ranges to `target`. [`Store::sweep`] frees their memory.
    pub(crate) fn release(&self, ranges: &[TabletGrant], target: ServerId) {
        let writer = &mut *self.writer();
        writer.moves.commit(ranges);
        writer.adoptions.disown(&mut writer.quotas, ranges);
        // The estimate needs the tablets as they were before the move.
        writer.quotas.release(ranges, &self.tablets());
        self.change_tablets(writer, |tablets| tablets.release(ranges, target));
        writer.completions.forget_ranges(ranges);
        for range in ranges {
            writer.sweep.add(*range);
        }
        planted::hook!(RELEASE_KEEPS_QUOTA => return);
        writer.quotas.divide(&self.access(), &self.tablets());
    }

    /// Whether ranges of this table have moved away from here.
    pub(crate) fn has_released(&self, range: &TabletGrant) -> bool {
        self.writer().moves.has_released(range.table)
    }

    /// Merges neighbouring tablets in `spans`. Returns the resulting tablets and the log's end.
    /// `kept` is the oldest cleaned segment that backups still keep.
    pub(crate) fn merge(
        &self,
        spans: &[TabletGrant],
        kept: Option<SegmentId>,
    ) -> (Vec<RecoveredTablet>, LogPosition) {
        let writer = self.writer();
        let oldest = writer.log.oldest_segment().min(kept.unwrap_or(SegmentId::END));
        let is_requested =
            |tablet: &OwnedTablet| spans.iter().any(|span| overlap(span, &tablet.range));
        self.change_tablets(&writer, |tablets| {
            tablets.merge(|tablet, next| {
                let later = if tablet.takeover < next.takeover { next } else { tablet };
                // Recovery identifies the adopted tablets by their takeover.
                !writer.adoptions.is_active()
                    && is_requested(tablet)
                    && is_requested(next)
                    && (tablet.takeover == next.takeover || !writer.moves.has_stale(later, oldest))
            });
        });
        let to_recovered = |&OwnedTablet { range, takeover }| RecoveredTablet { range, takeover };
        let tablets =
            self.tablets().iter().filter(|tablet| is_requested(tablet)).map(to_recovered).collect();
        (tablets, writer.log.appended_position())
    }

    /// Keeps the departures of ranges that this master is about to serve, and subscribes to more.
    pub(crate) fn keep_departures(&self, pages: Vec<MovedDepartures>) {
        let mut writer = self.writer();
        for MovedDepartures { table, keys } in pages {
            writer.departures.keep(table, LogPosition::ZERO, keys);
        }
    }

    /// Lets no key expire or be evicted that fronts would announce, because this master is about to stop.
    /// Returns whether they have taken all such keys.
    pub fn drain_departures(&self) -> bool {
        self.writer().departures.drain()
    }

    /// Stops or resumes handing out departures. The commit of a move can close the connections of the
    /// target's clients (rule `regain-closes-old-connections`), and an answer that is lost then would take
    /// its keys with it.
    pub(crate) fn pause_departures(&self, is_paused: bool) {
        self.writer().departures.is_paused = is_paused;
    }
}

/// Takes tablets one by one after `take` has refused them together, so that a bad tablet does not
/// block the others. Returns the takeover of each, and passes each refusal to `report`.
pub(crate) fn take_one_by_one<T>(
    tablets: &[T],
    take: impl Fn(&[T]) -> Result<Vec<LogPosition>, NotTaken>,
    report: impl Fn(&NotTaken),
) -> Vec<Option<LogPosition>> {
    tablets.chunks(1).map(|tablet| take(tablet).inspect_err(&report).ok()?.pop()).collect()
}
