//! The writer's state for moves of which this master is the source (`docs/design/moves.md`).
//!
//! ```text
//!  outflow.rs    the keys that the running move must send again, because they have changed
//!  inflow.rs     the rate limit on inserts, which keeps writers from outrunning a move
//!  shedding.rs   whether the writers of a full master wait for a move, or are refused
//! ```
//!
//! This file also remembers the ranges that have left, because the log may still hold stale entries of them.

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
    /// The tables of which this master has given ranges away. It then refuses a late order to take such a
    /// table's first tablets (rule `ignore-late-orders`).
    released: BTreeSet<TableId>,
    /// The ranges that have moved away, or whose replay was abandoned. The log may still hold stale entries
    /// of these ranges.
    discarded: BTreeSet<TabletGrant>,
    max_backlog: usize,
    shedding: Shedding,
    /// Whether balancing would move data away if this master were full.
    is_balanced: bool,
    /// The leader's last limits on this master's growth.
    limits: GrowthLimits,
    /// This master's `--memory`, from which the rate limit on inserts follows.
    memory: u64,
    /// When the leader last renewed its limits. A renewal sets it to `None`, and the next tick fills in the
    /// time.
    renewed_at: Option<Micros>,
    /// The rate limit on inserts. It exists while the leader slows inserts, or this master has tables that
    /// may have to spread.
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

    /// Advances the timers. The leader has `timeout` to begin a move for waiting writers, and to renew its
    /// order to slow inserts. That order expires because no move begins without a leader, so slow inserts
    /// would be useless.
    pub(crate) fn handle_tick(&mut self, now: Micros, timeout: Duration) {
        self.shedding.handle_tick(now, timeout, self.outflow.is_some() || self.is_pressed());
        planted::hook!(SLOW_INSERTS_FOR_EVER => return);
        if self.is_pressed() && now.since(*self.renewed_at.get_or_insert(now)) >= timeout {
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

    /// Applies the leader's `limits` to this master, which has `memory` bytes.
    pub(crate) fn limit_growth(&mut self, limits: GrowthLimits, memory: u64) {
        self.renew_limits();
        self.memory = memory;
        if limits.slows_inserts {
            self.shedding.renew();
        }
        // Keep the token bucket if the order is only repeated. A new bucket would forget the writers' debt.
        if std::mem::replace(&mut self.limits, limits) == limits {
            return;
        }
        let last = std::mem::replace(&mut self.inflow, InflowLimit::of(limits, memory));
        // While balancing is off, only a spread can free memory here. That possibility has come or gone, so
        // decide again whether writers may wait for a move.
        if last.is_some() != limits.may_spread && !self.is_balanced {
            self.set_balanced(false);
        }
    }

    /// Records that the move has sent this many `bytes` to its target.
    pub(crate) fn record_sent(&mut self, bytes: usize) {
        if bytes > 0 {
            self.shedding.renew();
        }
        if let Some(inflow) = &mut self.inflow {
            inflow.record_sent(bytes);
        }
    }

    /// Records that the leader is still working on this master's moves, so that its limits do not expire.
    pub(crate) fn renew_limits(&mut self) {
        self.renewed_at = None;
    }

    /// Whether the leader has said that moves from this master are due, and that inserts must not outrun
    /// them. Either a table is spreading from here, or this master is short of memory. The next move may have
    /// to wait for other masters' moves.
    pub(crate) fn is_pressed(&self) -> bool {
        self.limits.slows_inserts
    }

    /// Whether inserts are being paused for the sake of such moves.
    pub(crate) fn holds_up_inserts(&self, now: Micros) -> bool {
        self.is_pressed() && self.inflow.as_ref().is_some_and(|inflow| inflow.is_reached(now))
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

    /// Ends a committed move. Its `ranges` belong to the target from here on.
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

    /// Whether the log may still hold entries of this tablet's keys from before its takeover, which is the
    /// log position at which this master received the tablet. `oldest` is the oldest segment that a recovery
    /// could find. Merging such a tablet could make the stale entries count again (rule
    /// `new-takeover-per-move`).
    pub(crate) fn has_stale(&self, tablet: &OwnedTablet, oldest: SegmentId) -> bool {
        planted::hook!(MERGE_STALE => return false);
        let range = tablet.range;
        let start = TabletGrant { first: KeyHash(0), last: KeyHash(0), ..range };
        let mut of_table =
            self.discarded.range(start..).take_while(|stale| stale.table == range.table);
        of_table.any(|stale| overlap(stale, &range)) && oldest <= tablet.takeover.segment()
    }
}

/// What the target needs in addition to the objects, as it was when the source froze the ranges.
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
