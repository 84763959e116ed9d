//! Plans *evacuations*: the moves that empty a draining master, or relieve an *overfull* standby, which has taken
//! over more of a crashed master's data than fits in its memory.
//!
//! Evacuations come before balancing, and also run while balancing is off. They need no sizes of tables: the
//! leader names an amount of bytes, and the source *offers* ranges of about that size.

use std::cmp::Reverse;

use ramkeep_wire::ServerId;

use super::fills::{Fills, MasterFill};
use super::thresholds::{DRAIN_SURPLUS_DIVISOR, MIN_STANDBY_MOVE_DIVISOR};
use crate::core::standbys::Standbys;
use crate::core::view::LeaderView;
use crate::limits::MAX_OPEN_MOVES;

/// A move whose ranges the source is to choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WantedMove {
    pub(super) from: ServerId,
    pub(super) to: ServerId,
    /// The bytes to move; `u64::MAX` means all tablets.
    pub(super) bytes: u64,
}

/// The next evacuations. No two of them share a master.
///
/// # Errors
/// The reason, for operators, why no master can take the data.
pub(super) fn next_moves(view: &LeaderView<'_>, fills: &Fills) -> Result<Vec<WantedMove>, String> {
    match view.standbys.overfull() {
        Some(from) => Ok(vec![relief(from, fills, view.standbys)?]),
        None => {
            // `MasterFill::drains` is also set for a master that is only too small. Empty such a master only
            // while balancing is on, and only if all its data fits one target's move budget.
            let moves = view.state.moves();
            let move_budget = fills.staying().map(MasterFill::move_budget).max().unwrap_or(0);
            let must_leave = |master: &MasterFill| {
                moves.draining().contains(&master.server)
                    || (moves.is_balancing() && master.taken < move_budget)
            };
            drains(fills, must_leave, view.state.segment_size())
        }
    }
}

/// Pairs each draining master with a target, and fills the target up to its share of all data. With these
/// shares, all remaining masters are equally full in percent, which leaves the most room for a recovery.
fn drains(
    fills: &Fills,
    must_leave: impl Fn(&MasterFill) -> bool,
    segment_size: u32,
) -> Result<Vec<WantedMove>, String> {
    let sources = fills
        .masters
        .iter()
        .filter(|master| master.drains && master.has_tablets && must_leave(master));
    let size = |master: &MasterFill| u128::from(master.taken) + u128::from(master.free);
    let taken: u128 = fills.masters.iter().map(|master| u128::from(master.taken)).sum();
    let all = fills.staying().map(size).sum::<u128>().max(1);
    let share = |master: &MasterFill| (taken.saturating_mul(size(master)) / all) as u64;
    let deficit = |master: &MasterFill| share(master).saturating_sub(master.taken);
    let surplus = |master| (share(master) / DRAIN_SURPLUS_DIVISOR).max(u64::from(segment_size) / 2);
    let mut targets = Vec::from_iter(fills.staying());
    targets.sort_by_key(|it| Reverse((!it.has_failed, deficit(it), it.free, it.server)));
    if let (Some(source), []) = (sources.clone().next(), &targets[..]) {
        return Err(format!(
            "no other master is ready for the tablets of server {0}: add a server, or run \
             `ramkeep undrain {0}`",
            source.server
        ));
    }
    // The first source always gets a target. A further source joins the round only if its target is well
    // below its share, and otherwise waits for the next round.
    let needs_data = |target| deficit(target) > 2 * surplus(target);
    let pairs = sources.zip(targets).take(MAX_OPEN_MOVES).enumerate();
    let due = pairs.take_while(|(at, (_, target))| *at == 0 || needs_data(*target));
    let wanted = |(_, (source, target)): (usize, (&MasterFill, _))| {
        let takes_all = source.taken <= deficit(target).saturating_add(surplus(target));
        let bytes = if takes_all { u64::MAX } else { deficit(target).max(surplus(target)) };
        WantedMove { from: source.server, to: target.server, bytes }
    };
    Ok(due.map(wanted).collect())
}

/// The next move from the overfull standby `from`. If no master has room beside its sorted indexes, a target
/// must evict them: the standby's adopted data lacks a copy, which is more urgent.
fn relief(from: ServerId, fills: &Fills, standbys: &Standbys) -> Result<WantedMove, String> {
    let beside_indexes = relief_within(from, fills, standbys, |fill| fill.free);
    let wanted = beside_indexes
        .or_else(|| relief_within(from, fills, standbys, |fill| fill.free_without_indexes));
    wanted.ok_or_else(|| {
        format!(
            "server {from} serves more data of a crashed master than fits in its memory, and no \
             other master has room: add a server"
        )
    })
}

/// A move to the master with the most `room`. Its size leaves the target with the mean room that all masters
/// will have once every overfull standby is relieved.
fn relief_within(
    from: ServerId,
    fills: &Fills,
    standbys: &Standbys,
    room: fn(&MasterFill) -> u64,
) -> Option<WantedMove> {
    let overfull = || standbys.absorbing().filter(|(_, progress)| progress.excess > 0);
    let others = || fills.staying().filter(|fill| overfull().all(|(by, _)| by != fill.server));
    let all_room = others().map(room).fold(0, u64::saturating_add);
    let mean = overfull()
        .fold(all_room, |room, (_, progress)| room.saturating_sub(progress.excess))
        / fills.staying().count().max(1) as u64;
    let min_bytes = |fill: &MasterFill| fill.capacity / MIN_STANDBY_MOVE_DIVISOR;
    let targets = others().filter(|fill| room(fill) > 4 * min_bytes(fill));
    let target = targets.max_by_key(|fill| (!fill.has_failed, room(fill)))?;
    let max_bytes = room(target) - 3 * min_bytes(target);
    let bytes = room(target).saturating_sub(mean).clamp(min_bytes(target), max_bytes);
    // Ask for an eighth less, because the size of an offer is an estimate, and the target must not refuse the
    // move.
    Some(WantedMove { from, to: target.server, bytes: bytes - bytes / 8 })
}

#[cfg(test)]
mod tests {
    use super::super::fills::tests::{fills, master};
    use super::*;

    const GIB: u64 = 1 << 30;
    const SEGMENT: u32 = 2 << 20;

    #[test]
    fn drains_run_side_by_side_while_targets_need_their_data() {
        let round = |draining: &[u64]| {
            let fill = |(id, mib): (u64, u64)| MasterFill {
                drains: draining.contains(&id),
                ..master(id, GIB, mib << 20)
            };
            let all = fills((0..).zip([400, 300, 202, 198, 100, 0]).map(fill));
            let moves = drains(&all, |_| true, SEGMENT).unwrap();
            Vec::from_iter(moves.iter().map(|it| (it.from.0, it.to.0, it.bytes == u64::MAX)))
        };
        assert_eq!(round(&[]), []);
        assert_eq!(round(&[0]), [(0, 5, false)]);
        assert_eq!(round(&[2, 3]), [(2, 5, true), (3, 4, true)]);
        assert_eq!(round(&[2, 3, 4]), [(2, 5, true), (3, 1, false)]);
    }

    #[test]
    fn a_drain_without_another_master_says_so() {
        let alone = MasterFill { drains: true, ..master(7, GIB, GIB / 2) };
        let why = drains(&fills([alone]), |_| true, SEGMENT).unwrap_err();
        assert!(why.contains("`ramkeep undrain 7`"), "{why}");
    }
}
