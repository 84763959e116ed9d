//! The memory and frames that planned recoveries will use, and the masters that have room left.

use std::collections::BTreeMap;

use ramkeep_wire::coordinator::{MasterStats, ServerState};
use ramkeep_wire::{Micros, ServerId};

use super::partitions::{self, Candidate};
use super::view::RecoveryView;

/// The bytes that one master was given to replay.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allotment {
    pub(super) by: ServerId,
    pub(super) bytes: u64,
    /// The master's reported free memory at that time.
    pub(super) free_before: u64,
}

/// The memory and frames that one plan needs.
#[derive(Clone, Debug, Default)]
pub(super) struct PlanResources {
    pub(super) shares: Vec<Allotment>,
    pub(super) frames: u64,
}

/// The remaining needs of one plan.
pub(super) enum PlanNeeds {
    /// An upper bound.
    AtMost(PlanResources),
    /// No master replays the log now.
    Nothing,
    /// An earlier leader made the plan, and its recovery masters have not reported its size yet.
    Unknown,
}

/// The needs of all plans together.
#[derive(Debug, Default)]
pub(super) struct Budget {
    pub(super) shares: Vec<Allotment>,
    pub(super) frames: u64,
    /// The first crashed master whose log is being replayed.
    pub(super) first: Option<ServerId>,
    /// About the bytes of all logs that are down.
    pub(super) all_logs: u64,
    /// The needs of some plan are unknown.
    pub(super) unknown: bool,
    /// When a command of any recovery was last decided. Heartbeats show its effect only a little later.
    pub(super) decided_at: Micros,
}

impl Budget {
    /// Counts a recovery that is planned, or about to be.
    pub(super) fn add(&mut self, master: ServerId, takes: PlanNeeds) {
        match takes {
            PlanNeeds::Nothing => return,
            PlanNeeds::Unknown => self.unknown = true,
            PlanNeeds::AtMost(allotted) => {
                self.shares.extend(&allotted.shares);
                self.frames += allotted.frames;
            }
        }
        self.first.get_or_insert(master);
    }

    /// How many shares `by` was given, and the room that it will have when all of that is replayed.
    fn expected(&self, by: ServerId) -> (usize, u64) {
        let own = || self.shares.iter().filter(|share| share.by == by);
        let most = own().map(|share| share.free_before).max().unwrap_or(u64::MAX);
        let bytes: u64 = own().map(|share| share.bytes).sum();
        (own().count(), most.saturating_sub(bytes))
    }
}

impl RecoveryView<'_> {
    /// The masters that can replay, the best first. `overstated` is subtracted from their reported room.
    pub(super) fn candidates(
        &self,
        budget: &Budget,
        overstated: &BTreeMap<ServerId, u64>,
    ) -> Vec<Candidate> {
        let mut busy: BTreeMap<ServerId, usize> = BTreeMap::new();
        for (_, record) in self.state.recoveries().iter() {
            for part in &record.partitions {
                *busy.entry(part.by).or_default() += 1;
            }
        }
        let servers = self.state.servers().iter();
        let mut eligible_masters = self.state.eligible_masters();
        // A master that cannot reach its backups cannot finish a replay. It stays a candidate only
        // if no master is better off.
        if !eligible_masters.iter().all(|master| self.is_cut_from_backups(*master)) {
            eligible_masters.retain(|master| !self.is_cut_from_backups(*master));
        }
        let ready = servers.filter(|(id, _)| eligible_masters.binary_search(id).is_ok());
        let mut all: Vec<_> = ready
            .map(|(id, server)| {
                let (given, expected) = budget.expected(id);
                let overstated = overstated.get(&id).copied().unwrap_or(0);
                let room = self.free_memory(id).unwrap_or(server.memory);
                Candidate {
                    server: id,
                    // The heartbeat may show any part of the running replays. Subtracting their
                    // shares from it would count that part twice.
                    free: room.min(expected).saturating_sub(overstated),
                    copied: self.placeable_bytes(id),
                    busy: busy.get(&id).copied().unwrap_or(0).max(given),
                    lacks_cores: false,
                }
            })
            .collect();
        partitions::rank(&mut all);
        let machine = |id| Some(self.state.servers().by_id(id)?.boot);
        partitions::share_machines(&mut all, self.partitioning.cores, machine);
        all
    }

    /// The `candidates` and the `bytes` by which a log is divided. They count the unused ends of segments and all
    /// sorted indexes, if the masters have room for those. Otherwise the data comes first, and evicts indexes.
    pub(super) fn sparing_indexes(
        &self,
        candidates: &[Candidate],
        bytes: u64,
        crashed: &MasterStats,
    ) -> (Vec<Candidate>, u64) {
        let beside_own_indexes = |candidate: &Candidate| {
            let free = self.detector.account(candidate.server).map(|account| account.free);
            Candidate { free: candidate.free.min(free.unwrap_or(u64::MAX)), ..*candidate }
        };
        let spared = Vec::from_iter(candidates.iter().map(beside_own_indexes));
        let room = spared.iter().map(|candidate| candidate.free).fold(0, u64::saturating_add);
        // `bytes` has a part of the index already.
        let entries_and_index = crashed.live + crashed.reserved + crashed.index;
        let with_ends = bytes + crashed.unused;
        let with_indexes = with_ends + entries_and_index.saturating_sub(crashed.takes());
        if with_indexes <= room { (spared, with_indexes) } else { (candidates.to_vec(), with_ends) }
    }

    pub(super) fn is_joined(&self) -> bool {
        let mut servers =
            self.state.servers().iter().filter(|(id, _)| !self.cuts.is_on_probation(*id));
        servers.all(|(_, server)| !server.roles.master || server.state != ServerState::Joining)
    }
}
