//! The masters as the planner sees them: how large and how full each is, and which are absent.
//!
//! Say that a master has 1,024 MiB of `--memory`, segments of 8 MiB, and 400 MiB of objects. In round figures:
//!
//! ```text
//!  memory        1,024
//!  capacity        976   memory, less 6 segments that the log itself needs
//!  fillable        840   capacity, less a segment for the hash index, and less an eighth of memory
//!  taken           400   as the master reports it
//!  free            540   as reported; less than capacity − taken, because the log keeps a reserve
//!  move budget     203   half of what is free beyond a reserve of (taken + free) / 7
//! ```
//!
//! `capacity` and `fillable` do not depend on the master's data, so a move changes no master's share. This
//! capacity includes the indexes and the free margin, so it is larger than the master's own *capacity*
//! (`master/src/state/memory.rs`).

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::ServerId;
use ramkeep_wire::limits::MOVE_RESERVE;
use ramkeep_wire::ram::beside_reserve;

use super::thresholds::{NEGLIGIBLE_MASTERS_DIVISOR, TARGET_RESERVE_DIVISOR, TIGHT_MEMORY_DIVISOR};
use crate::core::view::LeaderView;
use crate::state::{Server, State};

/// A master that is ready, with its last report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MasterFill {
    pub(super) server: ServerId,
    /// Its `--memory`.
    pub(super) memory: u64,
    /// The bytes for objects and indexes.
    pub(super) capacity: u64,
    /// The bytes of `capacity` that moves may fill. The master's share of a spread table is in proportion to
    /// them.
    pub(super) fillable: u64,
    /// The bytes that its objects and their indexes take.
    pub(super) taken: u64,
    /// The bytes that are left for more data.
    pub(super) free: u64,
    /// The bytes that would be free if the master evicted its sorted indexes.
    pub(super) free_without_indexes: u64,
    /// Whether it should have no tablets, because it drains or [is too small](Fills::retire_small).
    pub(super) drains: bool,
    pub(super) has_tablets: bool,
    /// Whether the last move failed with this master as its target, or this master cannot reach a draining
    /// server. The planner then prefers other targets.
    pub(super) has_failed: bool,
}

impl MasterFill {
    /// The bytes that one move may add to this master: half of what is free beyond the target's reserve. The
    /// other half allows for errors in a range's estimated size, and for clients that write during the move.
    pub(super) fn move_budget(&self) -> u64 {
        let reserve = self.taken.saturating_add(self.free) / TARGET_RESERVE_DIVISOR;
        self.free.saturating_sub(reserve.max(self.memory / MOVE_RESERVE)) / 2
    }

    /// Whether the master is so full that it may soon have no budget for the moves that spread a table.
    pub(super) fn is_tight(&self) -> bool {
        self.free < self.taken.saturating_add(self.free) / TIGHT_MEMORY_DIVISOR
    }
}

/// The masters of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Fills {
    /// The masters that can be sources or targets, sorted by id.
    pub(super) masters: Vec<MasterFill>,
    /// The capacities of the masters that cannot be used at present, but are expected back. They count as the
    /// cluster's memory, so that no table spreads only because a master is away.
    pub(super) absent: Vec<u64>,
    /// One of the masters that run, but count as absent because they keep failing. Operators are told its id.
    pub(super) avoided: Option<ServerId>,
}

impl Fills {
    /// The masters with which moves can be planned.
    ///
    /// # Errors
    /// The reason, for operators, why no move can be planned at present.
    pub(super) fn of(view: &LeaderView<'_>) -> Result<Self, String> {
        let state = view.state;
        if state.tables().lost().next().is_some() {
            return Err("a table is being recovered".to_owned());
        } else if view.detector.holds_crashes(view.now) {
            return Err("the cluster is stopping".to_owned());
        }
        let is_silent = |(id, server): &(ServerId, &Server)| {
            server.is_ready_master()
                && view.detector.heartbeat(*id).is_none_or(|it| it.master.is_none())
        };
        if let Some((server, _)) = state.servers().iter().find(is_silent) {
            return Err(format!("server {server} has not reported yet"));
        }
        let mut fills = Self::reported(view);
        fills.leave_out(|id| view.addresses.backoff_of(view.now, state, id).is_some());
        Ok(fills)
    }

    /// All masters that have reported, even if no move can be planned at present.
    pub(super) fn reported(view: &LeaderView<'_>) -> Self {
        let state = view.state;
        let owners = state.tables().owners();
        let draining = state.moves().draining();
        let last = state.moves().reports().last();
        let fill = |(server, record): (ServerId, &Server)| {
            let account = view.detector.account(server)?;
            let capacity = capacity(state, record);
            Some(MasterFill {
                server,
                memory: record.memory,
                capacity,
                fillable: fillable(record.memory, capacity, state.segment_size()),
                taken: account.taken(),
                free: account.free,
                free_without_indexes: view.detector.heartbeat(server)?.master?.room,
                drains: draining.contains(&server),
                has_tablets: owners.contains(&server),
                has_failed: last.is_some_and(|last| last.why.is_some() && last.what.to == server)
                    || draining.iter().any(|source| view.cuts.is_link_failing(server, *source)),
            })
        };
        let ready = state.servers().iter().filter(|(_, server)| server.is_ready_master());
        let masters = ready.filter_map(fill).collect();
        let mut fills = Self { masters, absent: absent_capacities(state), avoided: None };
        fills.retire_small(state.segment_size());
        fills
    }

    /// Marks the masters that are too small for any move as draining, if the other masters are far larger.
    /// Such a master cannot receive its share of a table, and a table that was created there would soon fill
    /// it.
    pub(super) fn retire_small(&mut self, segment_size: u32) {
        let is_small = |master: &MasterFill| master.fillable < segment_size.into();
        let (small, large): (Vec<&MasterFill>, Vec<_>) =
            self.staying().partition(|master| is_small(master));
        let of_small = small.iter().map(|master| master.capacity).fold(0, u64::saturating_add);
        let of_large = large.iter().map(|master| master.fillable).fold(0, u64::saturating_add);
        for master in &mut self.masters {
            if of_small <= of_large / NEGLIGIBLE_MASTERS_DIVISOR {
                master.drains |= is_small(master);
            } else {
                // The cluster needs the small masters' memory. So all shares follow the capacities, which
                // gives the small masters a share too.
                master.fillable = master.capacity;
            }
        }
    }

    /// Counts the masters that keep failing as absent, so that they get no data. There are two exceptions: a
    /// master that drains or has no move budget must remain a possible source, and a drain may need a failing
    /// master as its target.
    fn leave_out(&mut self, keeps_failing: impl Fn(ServerId) -> bool) {
        let (failing, healthy): (Vec<MasterFill>, Vec<_>) = (self.masters.iter())
            .partition(|it| !it.drains && it.move_budget() > 0 && keeps_failing(it.server));
        let staying = healthy.iter().filter(|master| !master.drains);
        let budget = staying.map(MasterFill::move_budget).fold(0, u64::saturating_add);
        if !healthy
            .iter()
            .any(|master| master.drains && master.has_tablets && master.taken >= budget)
        {
            self.masters = healthy;
            self.absent.extend(failing.iter().map(|master| master.capacity));
            self.avoided = failing.first().map(|master| master.server);
        }
    }

    /// The masters that do not drain.
    pub(super) fn staying(&self) -> impl Iterator<Item = &MasterFill> {
        self.masters.iter().filter(|master| !master.drains)
    }

    /// Whether the cluster's memory would be tight even if the absent masters came back empty.
    pub(super) fn is_whole_cluster_tight(&self) -> bool {
        let absent: u128 = self.absent.iter().copied().map(u128::from).sum();
        let free = absent + self.masters.iter().map(|it| u128::from(it.free)).sum::<u128>();
        let taken: u128 = self.masters.iter().map(|master| u128::from(master.taken)).sum();
        free < (taken + free) / u128::from(TIGHT_MEMORY_DIVISOR)
    }
}

/// The masters that get parts of spread tables, sorted by id, each with its fillable bytes. Their shares are
/// in proportion to these. `None` while no move can be planned.
pub(in crate::core) fn master_shares(view: &LeaderView<'_>) -> Option<Vec<(ServerId, u64)>> {
    Fills::of(view).ok()?;
    Some(Fills::reported(view).staying().map(|master| (master.server, master.fillable)).collect())
}

fn capacity(state: &State, server: &Server) -> u64 {
    beside_reserve(server.memory, state.segment_size().into()).max(1)
}

/// The bytes of a master's `capacity` that moves may fill. The hash index takes at least one segment from the
/// log, and a target refuses to fill the last eighth of its memory. With segments of 2 MiB, 98 MiB of a
/// master with 128 MiB are fillable, and nothing of a master with 16 MiB.
pub(super) fn fillable(memory: u64, capacity: u64, segment_size: u32) -> u64 {
    capacity.saturating_sub(u64::from(segment_size) + memory / MOVE_RESERVE).max(1)
}

/// The capacities of all masters, whether they are present or absent.
pub(super) fn all_capacities(state: &State) -> Vec<u64> {
    let ready = state.servers().iter().filter(|(_, server)| server.is_ready_master());
    ready.map(|(_, server)| capacity(state, server)).chain(absent_capacities(state)).collect()
}

/// The capacities of the masters that are still joining, and of the crashed masters that have not been
/// replaced. A crashed master is replaced if a server names it as its predecessor, if a newer master has its
/// address, or if any new master has joined since the crash.
fn absent_capacities(state: &State) -> Vec<u64> {
    let masters = || state.servers().iter().filter(|(_, server)| server.roles.master);
    let replaced = BTreeSet::from_iter(masters().filter_map(|(_, server)| server.replaces));
    let newest_at = BTreeMap::from_iter(masters().map(|(id, it)| (it.addresses.first(), id)));
    let newcomers = masters().filter(|(_, server)| server.replaces.is_none());
    let last_join = newcomers.map(|(_, server)| server.enlisted_in).max();
    let is_absent = |(id, server): &(ServerId, &Server)| match server.crashed_in {
        None => !server.is_ready_master(),
        crashed => {
            !replaced.contains(id)
                && newest_at[&server.addresses.first()] == *id
                && last_join < crashed
        }
    };
    masters().filter(is_absent).map(|(_, server)| capacity(state, server)).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    pub(crate) fn master(id: u64, capacity: u64, taken: u64) -> MasterFill {
        MasterFill {
            server: ServerId(id),
            memory: capacity,
            capacity,
            fillable: fillable(capacity, capacity, 2 << 20),
            taken,
            free: capacity.saturating_sub(taken),
            free_without_indexes: capacity.saturating_sub(taken),
            drains: false,
            has_tablets: true,
            has_failed: false,
        }
    }

    pub(crate) fn fills(masters: impl IntoIterator<Item = MasterFill>) -> Fills {
        Fills { masters: masters.into_iter().collect(), ..Fills::default() }
    }

    #[test]
    fn small_masters_are_retired_only_beside_far_larger_ones() {
        let retired = |large: u64| {
            let small = (1..5).map(|id| master(id, 4 << 20, 0));
            let mut all = fills(small.chain([master(5, large, 0)]));
            all.retire_small(2 << 20);
            all.masters.iter().filter(|master| master.drains).count()
        };
        assert_eq!([retired(4 << 20), retired(12 << 20), retired(GIB)], [0, 0, 4]);
    }

    #[test]
    fn a_master_that_keeps_failing_is_used_only_if_it_is_full_or_a_drain_needs_its_room() {
        let is_avoided = |live, drains, of_failing| {
            let first = MasterFill { drains, ..master(0, GIB, live) };
            let mut all = fills([first, master(1, GIB, live), master(2, GIB, of_failing)]);
            all.leave_out(|server| server == ServerId(2));
            assert_eq!(all.masters.len() + all.absent.len(), 3);
            all.avoided.is_some()
        };
        assert!(is_avoided(GIB / 2, false, 0));
        assert!(is_avoided(GIB / 8, true, 0));
        assert!(!is_avoided(GIB / 2, true, 0));
        assert!(!is_avoided(GIB / 2, false, GIB));
    }
}
