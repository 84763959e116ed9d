//! Asks masters to merge their neighbouring tablets. Moves cut tablets, and the size of the tablet map is limited.

use std::collections::BTreeMap;

use ramkeep_wire::coordinator::{Tablet, TabletState};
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
            for (owner, span) in mergeable_spans(&record.table.tablets) {
                runs.entry(owner).or_default().push(span);
            }
        }
        for (owner, spans) in runs {
            for some in spans.chunks(MAX_MOVED_RANGES) {
                effects.push(LeaderEffect::Order(owner, OrderCommand::Merge(some.to_vec())));
            }
        }
    }
}

/// The spans of one table in which an owner serves several neighbours.
///
/// The owner of an `Assigning` tablet may have taken it already, and the order to take it is still repeated. The owner
/// would refuse that order for ever once the tablet had other bounds.
fn mergeable_spans(tablets: &[Tablet]) -> impl Iterator<Item = (ServerId, TabletGrant)> {
    let is_served = |tablet: &Tablet| {
        planted::hook!(MERGE_WHILE_ASSIGNING => return true);
        tablet.state == TabletState::Normal
    };
    let runs = tablets.chunk_by(move |tablet, next| {
        tablet.owner == next.owner && is_served(tablet) && is_served(next)
    });
    runs.filter_map(|run| {
        let [first, .., last] = run else { return None };
        Some((first.owner, TabletGrant { last: last.last, ..grant(first) }))
    })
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

#[cfg(test)]
mod tests {
    use ramkeep_wire::{KeyHash, TableId};

    use super::*;

    #[test]
    fn a_tablet_merges_only_when_the_map_says_that_it_is_served() {
        use TabletState::{Assigning, Normal};
        let states = [Normal, Normal, Assigning, Assigning, Normal, Normal, Normal];
        let tablets = Vec::from_iter(states.into_iter().zip(0..).map(|(state, hash)| Tablet {
            table: TableId(1),
            first: KeyHash(hash),
            last: KeyHash(hash),
            owner: ServerId(1),
            takeover: LogPosition(153),
            state,
        }));
        let spans = mergeable_spans(&tablets).map(|(_, span)| (span.first.0, span.last.0));
        assert_eq!(Vec::from_iter(spans), [(0, 1), (4, 6)]);
    }

    planted::caught! {
        crate::mutants::MERGE_WHILE_ASSIGNING => a_tablet_merges_only_when_the_map_says_that_it_is_served,
    }
}
