//! Asks masters to merge neighbouring tablets, so that the map stays small.

use std::collections::BTreeMap;

use ramkeep_wire::moves::MAX_MOVED_RANGES;
use ramkeep_wire::order::{OrderCommand, RecoveredTablet, TabletGrant};
use ramkeep_wire::{LogPosition, MapVersion, Micros, ServerId};

use crate::command::Command;
use crate::core::{Coordinator, Origin};
use crate::limits::MERGE_AGAIN;
use crate::state::{grant, takeover_of};

/// The last time that masters were asked.
#[derive(Debug, Default)]
pub(super) struct MergeRound {
    map: MapVersion,
    /// By then a master's cleaner may have removed what kept it from merging.
    again: Micros,
}

impl Coordinator {
    pub(super) fn ask_for_merges(&mut self) {
        let map = self.state.map_version();
        let last = &mut self.leader.moves.planner.merging;
        if last.map == map && self.now < last.again {
            return;
        }
        last.map = map;
        last.again = self.now + MERGE_AGAIN;
        let mut runs: BTreeMap<ServerId, Vec<TabletGrant>> = BTreeMap::new();
        for record in self.state.tables().iter() {
            for run in record.table.tablets.chunk_by(|one, next| one.owner == next.owner) {
                if let [first, .., last] = run {
                    let span = TabletGrant { last: last.last, ..grant(first) };
                    runs.entry(first.owner).or_default().push(span);
                }
            }
        }
        for (owner, spans) in runs {
            for some in spans.chunks(MAX_MOVED_RANGES) {
                self.order(owner, OrderCommand::Merge(some.to_vec()));
            }
        }
    }

    /// A master has named its tablets. Proposes those that the map has in several parts.
    pub(in crate::core) fn merged(
        &mut self,
        owner: ServerId,
        mut tablets: Vec<RecoveredTablet>,
        at: LogPosition,
    ) {
        tablets.retain(|one| {
            let mapped = self.state.table(one.range.table).map(|record| &record.table.tablets);
            mapped.is_some_and(|all| {
                takeover_of(all, &one.range).is_some()
                    && all.iter().all(|part| grant(part) != one.range)
            })
        });
        tablets.truncate(MAX_MOVED_RANGES);
        if !tablets.is_empty() {
            tracing::info!(%owner, tablets = tablets.len(), "merging neighbours");
            self.propose(&Command::MergeTablets { owner, tablets, at }, Origin::Own);
        }
    }
}
