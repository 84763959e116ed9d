//! Asks masters to merge their neighbouring tablets. Moves cut tablets, and the size of the tablet map is limited.

use std::collections::BTreeMap;

use ramkeep_wire::moves::MAX_MOVED_RANGES;
use ramkeep_wire::order::{OrderCommand, RecoveredTablet, TabletGrant};
use ramkeep_wire::{LogPosition, MapVersion, Micros, ServerId};

use super::thresholds::MERGE_INTERVAL;
use crate::command::Command;
use crate::core::effects::{LeaderEffect, Origin};
use crate::state::{State, grant, takeover_of};

/// The last round of merge requests.
#[derive(Debug, Default)]
pub(super) struct MergeRound {
    map: MapVersion,
    /// When to ask again although the map is unchanged. By then, a master's cleaner may have removed the
    /// stale log entries that prevented a merge.
    retry_at: Micros,
}

impl MergeRound {
    pub(super) fn request(&mut self, now: Micros, state: &State, effects: &mut Vec<LeaderEffect>) {
        let map = state.map_version();
        if self.map == map && now < self.retry_at {
            return;
        }
        self.map = map;
        self.retry_at = now + MERGE_INTERVAL;
        let mut runs: BTreeMap<ServerId, Vec<TabletGrant>> = BTreeMap::new();
        for record in state.tables().iter() {
            for run in record.table.tablets.chunk_by(|tablet, next| tablet.owner == next.owner) {
                if let [first, .., last] = run {
                    let span = TabletGrant { last: last.last, ..grant(first) };
                    runs.entry(first.owner).or_default().push(span);
                }
            }
        }
        for (owner, spans) in runs {
            for some in spans.chunks(MAX_MOVED_RANGES) {
                effects.push(LeaderEffect::Order(owner, OrderCommand::Merge(some.to_vec())));
            }
        }
    }
}

/// Handles the tablets that a master has merged. Proposes the same merge for each that is still several
/// tablets in the map.
pub(in crate::core) fn merged(
    state: &State,
    owner: ServerId,
    mut tablets: Vec<RecoveredTablet>,
    at: LogPosition,
    effects: &mut Vec<LeaderEffect>,
) {
    tablets.retain(|tablet| {
        let mapped = state.table(tablet.range.table).map(|record| &record.table.tablets);
        mapped.is_some_and(|all| {
            takeover_of(all, &tablet.range).is_some()
                && all.iter().all(|part| grant(part) != tablet.range)
        })
    });
    tablets.truncate(MAX_MOVED_RANGES);
    if !tablets.is_empty() {
        tracing::info!(%owner, tablets = tablets.len(), "merging neighbours");
        let merge = Command::MergeTablets { owner, tablets, at };
        effects.push(LeaderEffect::Propose(merge, Origin::Own));
    }
}
