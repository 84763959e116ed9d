//! Moves whole kept tables between masters, so that many small tables use the whole cluster.
//!
//! Each master has a share of the kept bytes, by its memory. Say that three masters keep 90, 60 and
//! 0 MiB. The first is 40 above its share and the last 50 below, which is a *gap* of 90. So the first
//! gives about 40 MiB of tables, but no more than 60. If it has only one table, nothing moves.
//!
//! # Invariants
//! 1. A move takes at most two thirds of the gap. So it narrows the gap, and no table goes back.
//! 2. A table that grows fast stays. Its move would hold up its spread, and could fill the target.

use std::cmp::Reverse;

use ramkeep_wire::moves::MAX_MOVED_RANGES;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{KeyHash, ServerId};

use super::kept::KeptTables;
use crate::command::Command;
use crate::core::moves::by_bytes::{MasterFill, slack_of_share};
use crate::state::State;

/// The next move to the master that is furthest below its share.
pub(super) fn next_move(kept: &KeptTables, state: &State, fills: &[MasterFill]) -> Option<Command> {
    let segment_size = state.settings()?.segment_size;
    let mut masters = Vec::from_iter(fills.iter().filter(|master| !master.drains));
    let bytes = |master: &MasterFill| kept.total_on(master.server);
    let all_bytes: u128 = masters.iter().map(|master| u128::from(bytes(master))).sum();
    let all_memory: u128 = masters.iter().map(|master| u128::from(master.stats.memory)).sum();
    let share = |master: &MasterFill| {
        (all_bytes.saturating_mul(master.stats.memory.into()) / all_memory.max(1)) as u64
    };
    let excess = |master: &MasterFill| bytes(master).saturating_sub(share(master));
    let deficit = |master: &MasterFill| share(master).saturating_sub(bytes(master));

    let target = *masters.iter().max_by_key(|master| deficit(master))?;
    masters.sort_unstable_by_key(|master| (Reverse(excess(master)), master.server));
    masters.iter().take_while(|master| excess(master) > 0).find_map(|source| {
        let slack = slack_of_share(share(source), segment_size);
        let gap = excess(source).saturating_add(deficit(target));
        if gap <= 2 * slack {
            return None;
        }
        // Among many masters each has only a tiny excess, which is not worth a move.
        let wanted = excess(source).min(deficit(target)).max(slack);
        let limit = (gap / 3 * 2).min(target.headroom());
        let (ranges, moved) = choose_tables(kept, source.server, wanted, limit);
        (moved >= slack / 2).then_some(Command::BeginMove {
            ranges,
            from: source.server,
            to: target.server,
        })
    })
}

/// Takes the largest tables that stay within `limit`, until they have the `wanted` bytes. Returns
/// their ranges and their bytes.
fn choose_tables(
    kept: &KeptTables,
    source: ServerId,
    wanted: u64,
    limit: u64,
) -> (Vec<TabletGrant>, u64) {
    let mut sizes = Vec::from_iter(kept.sizes_on(source).filter(|(bytes, _)| *bytes > 0));
    sizes.sort_unstable();
    let mut ranges = Vec::new();
    let mut moved = 0;
    while moved < wanted
        && ranges.len() < MAX_MOVED_RANGES
        && let Some((bytes, table)) = sizes.pop()
    {
        if bytes <= limit - moved
            && kept.is_alone_on(source, table)
            && !kept.grows_fast(source, table)
        {
            moved += bytes;
            ranges.push(TabletGrant { table, first: KeyHash(0), last: KeyHash(u64::MAX) });
        }
    }
    (ranges, moved)
}
