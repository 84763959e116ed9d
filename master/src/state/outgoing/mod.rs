//! What the writer remembers of the ranges that leave it by a move (`docs/design/moves.md`).

mod inflow;
mod outflow;
mod shedding;

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_wire::entry::Completion;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::placement::GrowthLimits;
use ramkeep_wire::{EndedClients, KeyHash, LogPosition, Micros, SegmentId, TableId, Version};

use crate::state::changes::{ChangeObserver, KeyChange};
use crate::state::tablets::{OwnedTablet, Tablets, overlap};
use inflow::InflowLimit;
use shedding::Shedding;

pub(crate) use outflow::Outflow;

/// The state of the ranges that are moving or have moved away from this master.
#[derive(Debug, Default)]
pub(crate) struct OutgoingMoves {
    pub(crate) outflow: Option<Box<Outflow>>,
    /// The tables of which ranges have moved away.
    released: BTreeSet<TableId>,
    /// The ranges that have moved away, or whose replay was abandoned. The log may have stale
    /// entries of them.
    discarded: BTreeSet<TabletGrant>,
    max_backlog: usize,
    shedding: Shedding,
    /// Whether balancing would move data away if this master were full.
    is_balanced: bool,
    /// What the leader has said last, and this master's memory.
    limits: GrowthLimits,
    memory: u64,
    /// When the leader has last shown that it works on a spread. `None` until the next tick after that.
    renewed_at: Option<Micros>,
    /// Set while a table of this master spreads, or may have to.
    inflow: Option<InflowLimit>,
}

impl ChangeObserver for OutgoingMoves {
    #[inline(always)]
    fn key_changed(&mut self, change: &KeyChange<'_>) {
        if let Some(outflow) = self.outflow_mut()
            && let Some(owned) = change.served
        {
            let removed = change.old.filter(|_| change.new.is_none());
            outflow.changed(owned, removed.map_or(Version(0), |old| old.version));
        }
    }
}

impl OutgoingMoves {
    /// A move fails if its dirty keys take more than `max_backlog` bytes.
    pub(crate) fn new(max_backlog: usize) -> Self {
        Self { max_backlog, ..Self::default() }
    }

    /// Advances the `timeout` within which the leader must act. Without a leader no table spreads, so
    /// inserts are no longer slowed for that.
    pub(crate) fn handle_tick(&mut self, now: Micros, timeout: Duration) {
        self.shedding.handle_tick(now, timeout, self.outflow.is_some() || self.is_spreading());
        planted::hook!(SLOW_INSERTS_FOR_EVER => return);
        if self.is_spreading() && now.since(*self.renewed_at.get_or_insert(now)) >= timeout {
            self.limit_growth(GrowthLimits { slows_inserts: false, ..self.limits }, self.memory);
        }
    }

    /// Sets whether balancing would move data away if this master were full.
    pub(crate) fn set_balanced(&mut self, is_balanced: bool) {
        self.is_balanced = is_balanced;
        let can_shed = is_balanced || self.inflow.is_some();
        self.shedding = if can_shed { Shedding::Possible } else { Shedding::Impossible };
    }

    /// Records that a write has found no memory. Returns whether it should wait for a move.
    pub(crate) fn await_room(&mut self) -> bool {
        if self.shedding == Shedding::Possible {
            self.shedding = Shedding::Wanted;
        }
        matches!(self.shedding, Shedding::Wanted | Shedding::Awaited(_))
    }

    /// Begins to track changes in `ranges`. Returns false unless all of them are `served`.
    pub(crate) fn begin(&mut self, ranges: &[TabletGrant], served: &Tablets) -> bool {
        let mut leaving = Tablets::new(*served.hasher());
        let are_served = ranges.iter().all(|range| {
            served.owns_range(range.table, range.first, range.last)
                && leaving.take(*range, LogPosition::ZERO).is_ok()
        });
        self.outflow = are_served.then(|| Box::new(Outflow::new(leaving, self.max_backlog)));
        self.shedding.renew();
        are_served
    }

    /// Takes what the leader says about the tables that spread from this master, which has `memory` bytes.
    pub(crate) fn limit_growth(&mut self, limits: GrowthLimits, memory: u64) {
        self.renew_limits();
        self.memory = memory;
        if limits.slows_inserts {
            self.shedding.renew();
        }
        // A repeated order must not forgive what writers owe.
        if std::mem::replace(&mut self.limits, limits) == limits {
            return;
        }
        let last = std::mem::replace(&mut self.inflow, InflowLimit::of(limits, memory));
        if last.is_some() != limits.may_spread && !self.is_balanced {
            self.set_balanced(false);
        }
    }

    /// Records that the move has sent a part with so many `bytes`.
    pub(crate) fn record_sent(&mut self, bytes: usize) {
        if bytes > 0 {
            self.shedding.renew();
        }
        if let Some(inflow) = &mut self.inflow {
            inflow.record_sent(bytes);
        }
    }

    /// Records that the leader is at work, so that its limits go on.
    pub(crate) fn renew_limits(&mut self) {
        self.renewed_at = None;
    }

    /// Whether the leader is about to spread data from this master: a growing table, or a part of a nearly full log.
    /// The next move may have to wait for other masters' moves.
    pub(crate) fn is_spreading(&self) -> bool {
        self.limits.slows_inserts
    }

    /// Whether inserts wait for a table to spread.
    pub(crate) fn holds_up_inserts(&self, now: Micros) -> bool {
        self.is_spreading() && self.inflow.as_ref().is_some_and(|inflow| inflow.is_reached(now))
    }

    #[inline]
    pub(crate) fn inflow_mut(&mut self) -> Option<&mut InflowLimit> {
        self.inflow.as_mut()
    }

    pub(crate) fn is_active(&self) -> bool {
        self.outflow.is_some()
    }

    #[inline]
    pub(crate) fn outflow_mut(&mut self) -> Option<&mut Outflow> {
        self.outflow.as_deref_mut()
    }

    /// Ends a move that has failed. Returns its state, so that the caller frees it without the lock.
    pub(crate) fn abort(&mut self) -> Option<Box<Outflow>> {
        self.outflow.take()
    }

    /// Ends a move whose `ranges` belong to its target.
    pub(crate) fn commit(&mut self, ranges: &[TabletGrant]) {
        self.outflow = None;
        self.shedding.renew();
        self.released.extend(ranges.iter().map(|range| range.table));
        self.discard(ranges);
    }

    /// Records that the log may have stale entries of `ranges`.
    pub(crate) fn discard(&mut self, ranges: &[TabletGrant]) {
        self.discarded.extend(ranges);
    }

    pub(crate) fn has_released(&self, table: TableId) -> bool {
        self.released.contains(&table)
    }

    /// Forgets dropped tables. If the drop `frees_memory`, writers may wait for a move again.
    pub(crate) fn drop_tables(&mut self, tables: &[TableId], frees_memory: bool) {
        let gone = BTreeSet::from_iter(tables);
        self.released.retain(|table| !gone.contains(table));
        self.discarded.retain(|range| !gone.contains(&range.table));
        if frees_memory {
            self.shedding.renew();
        }
    }

    /// Whether a recovery may find entries of a tablet from before its takeover, if it can find
    /// segments from `oldest` on.
    pub(crate) fn has_stale(&self, tablet: &OwnedTablet, oldest: SegmentId) -> bool {
        planted::hook!(MERGE_STALE => return false);
        let range = tablet.range;
        let start = TabletGrant { first: KeyHash(0), last: KeyHash(0), ..range };
        let mut of_table =
            self.discarded.range(start..).take_while(|stale| stale.table == range.table);
        of_table.any(|stale| overlap(stale, &range)) && oldest <= tablet.takeover.segment()
    }
}

/// The state that the target needs in addition to the objects, as of the freeze.
#[derive(Debug)]
pub(crate) struct Handover {
    pub(crate) calls: Vec<Completion>,
    pub(crate) ended: Vec<EndedClients>,
    pub(crate) safe: Version,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds after which a full master refuses writers, if `progress` happens in each of the first 30.
    fn refuses_after(progress: impl Fn(&mut OutgoingMoves)) -> u64 {
        let mut moves = OutgoingMoves::new(0);
        moves.set_balanced(true);
        let refused = (0..60).find(|second| {
            if *second < 30 {
                progress(&mut moves);
            }
            let waits = moves.await_room();
            moves.handle_tick(Micros(second * 1_000_000), Duration::from_secs(1));
            !waits
        });
        refused.unwrap()
    }

    #[test]
    fn writers_of_a_full_master_wait_as_long_as_a_move_goes_on_or_is_planned() {
        let spreading = GrowthLimits { log_room: 0, slows_inserts: true, may_spread: true };
        assert_eq!(refuses_after(|_| {}), 2);
        assert_eq!(refuses_after(|moves| moves.record_sent(0)), 2);
        assert_eq!(refuses_after(|moves| moves.record_sent(1)), 31);
        assert_eq!(refuses_after(|moves| moves.limit_growth(spreading, 1 << 30)), 32);
    }
}
