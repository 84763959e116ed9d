//! Begins the moves that drain servers and even out the masters: by bytes first, then by load.
//!
//! # Invariants
//! 1. The leader begins moves in *rounds*, in which no two share a master. It plans a round only with
//!    reports from after the last one.
//! 2. Whatever holds a move up has a reason for operators.

use std::collections::BTreeMap;
use std::time::Duration;

use paxos::Slot;
use ramkeep_wire::coordinator::Refused;
use ramkeep_wire::moves::{Balancing, MoveReport, MovesReport};
use ramkeep_wire::order::{OrderCommand, TabletGrant};
use ramkeep_wire::standby::Absorbing;
use ramkeep_wire::{ListVersion, Micros, MoveId, ProtocolVersion, ServerId};

use super::by_bytes::{MasterFill, Shares, WantedMove, without_failing};
use super::by_load::Traffic;
use super::merging::MergeRound;
use super::relief;
use super::settling::Settling;
use crate::command::{Command, CommandOutcome};
use crate::core::{Coordinator, Origin};
use crate::limits::{COUNT_HEARTBEATS, MOVE_AGAIN, MOVE_AGAIN_LAST, PLAN_HEARTBEATS};
use crate::state::MOVE_WHOLE;

/// What the leader keeps between two looks at the masters.
#[derive(Debug, Default)]
pub(super) struct Planner {
    next_look: Micros,
    /// The last decided slot at the last look, and the server list then.
    slot: Slot,
    list: ListVersion,
    /// Why no move could begin at the last look, because of a coordinator.
    lagging: Option<String>,
    /// The live bytes of each master at the last look, unless a move has ended since.
    live: BTreeMap<ServerId, u64>,
    /// The masters of the last moves that have not reported since their end.
    awaited: Vec<ServerId>,
    /// The moves whose ranges were asked for.
    wanted: Vec<WantedMove>,
    /// Whether their ranges may be parts of tablets.
    may_split: bool,
    /// Whether the last move that was wanted is for load.
    is_for_load: bool,
    cut: Cut,
    failure: Option<Failure>,
    traffic: Traffic,
    settling: Settling,
    pub(super) merging: MergeRound,
}

impl Planner {
    /// Whether one of these reports is from before the end of its master's last move.
    fn awaits_any(&self, fills: &[MasterFill]) -> bool {
        fills.iter().any(|one| self.awaited.contains(&one.server))
    }
}

/// What the next offer by bytes may be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Cut {
    #[default]
    Anywhere,
    /// The last move was refused for too many tablets.
    BetweenTablets,
    /// No whole tablet was small enough either. A drain must end all the same.
    Nowhere,
}

/// A move has come to nothing.
#[derive(Debug)]
struct Failure {
    why: String,
    pause: Duration,
    /// No move begins until then, or until the server list is newer than this one.
    until: (Micros, ListVersion),
}

impl Coordinator {
    /// Sets whether this coordinator, while it leads, turns balancing on if nobody has set it.
    #[must_use]
    pub fn balancing_by_default(mut self, balances: bool) -> Self {
        self.balances_by_default = balances;
        self
    }

    pub(in crate::core) fn owes_default(&self) -> bool {
        self.balances_by_default
            && self.state.moves().balancing().is_none()
            && self.state.cluster_version() >= ProtocolVersion::V13
    }

    fn wants_moves(&self) -> bool {
        let moves = self.state.moves();
        moves.is_balancing() || !moves.draining().is_empty() || self.overfull_standby().is_some()
    }

    /// A standby that cannot copy what it has adopted before some of that moves away.
    fn overfull_standby(&self) -> Option<(ServerId, Absorbing)> {
        let mut all = self.leader.standbys.absorbing();
        all.find(|(_, progress)| progress.excess > 0).map(|(by, progress)| (by, *progress))
    }

    /// Asks an overfull standby for the ranges of its next move.
    fn relieve(&mut self, from: ServerId, progress: &Absorbing, fills: &[MasterFill]) {
        if let Ok(wanted) = relief::next_move(from, progress, fills)
            && self.may_begin()
        {
            let planner = &mut self.leader.moves.planner;
            planner.is_for_load = false;
            planner.may_split = planner.cut == Cut::Anywhere;
            planner.wanted = vec![wanted];
            let may_split = planner.may_split;
            self.order(from, OrderCommand::Offer { bytes: wanted.bytes, may_split });
        }
    }

    /// When the masters are looked at next.
    pub(super) fn plan_due(&self) -> Option<Micros> {
        let is_free = self.state.moves().open().next().is_none();
        let plans = is_free && (self.wants_moves() || self.owes_default());
        plans.then_some(self.leader.moves.planner.next_look)
    }

    /// A move is closed, whoever has begun it.
    pub(super) fn move_closed(&mut self, id: MoveId) {
        let report = self.state.moves().reports().find(|one| one.what.id == id);
        let masters = report.iter().flat_map(|one| [one.what.from, one.what.to]);
        let awaited = &mut self.leader.moves.planner.awaited;
        awaited.extend(masters);
        awaited.retain(|one| self.state.living(*one).is_ok());
        match report.and_then(|one| Some((one.what.from, one.why.clone()?))) {
            Some((from, why)) => self.plan_failed(from, format!("move {id} was aborted: {why}")),
            None => self.leader.moves.planner.failure = None,
        }
        let next_look = self.now + self.heartbeat_interval() * PLAN_HEARTBEATS;
        let planner = &mut self.leader.moves.planner;
        planner.next_look = next_look;
        planner.traffic = Traffic::default();
        planner.live.clear();
    }

    /// A server's heartbeat has come.
    pub(in crate::core) fn note_fresh_report(&mut self, server: ServerId) {
        let awaited = &mut self.leader.moves.planner.awaited;
        awaited.retain(|one| *one != server);
    }

    fn plan_failed(&mut self, source: ServerId, why: String) {
        self.leader.moves.planner.settling.cancel(source);
        let Planner { list, failure, .. } = &mut self.leader.moves.planner;
        let list = *list;
        let repeated = failure.as_ref().filter(|last| last.until.1 == list);
        let pause = match repeated {
            None => MOVE_AGAIN,
            // Moves that fail together count once.
            Some(last) if self.now < last.until.0 => last.pause,
            Some(last) => (last.pause * 2).min(MOVE_AGAIN_LAST),
        };
        let until = (self.now + pause, list);
        *failure = Some(Failure { why, pause, until });
    }

    /// Looks at the masters if it is time, and asks for the ranges of the next moves.
    pub(super) fn plan_moves(&mut self) {
        if self.plan_due().is_none_or(|due| self.now < due) {
            return;
        }
        self.leader.moves.planner.next_look =
            self.now + self.heartbeat_interval() * PLAN_HEARTBEATS;
        if self.owes_default() {
            return self.propose(&Command::BalanceByDefault, Origin::Own);
        }
        let fills = self.fills();
        let lagging = self.coordinator_without(self.leader.moves.planner.slot);
        let segment_size = self.segment_size();
        let planner = &mut self.leader.moves.planner;
        planner.slot = self.consensus.node().decided();
        planner.lagging = lagging;
        planner.list = self.state.list_version();
        let Ok(fills) = fills else { return };
        if planner.awaits_any(&fills) {
            return;
        }
        if let Some((from, progress)) = self.overfull_standby() {
            return self.relieve(from, &progress, &fills);
        }
        let planner = &mut self.leader.moves.planner;
        planner.live = fills.iter().map(|one| (one.server, one.stats.live)).collect();
        let shares = planner.settling.look(&fills, segment_size);
        match shares.next_move(self.state.moves().is_balancing()) {
            Ok(Some(wanted)) => self.ask_for_bytes(&shares, wanted),
            Ok(None) if self.state.moves().is_balancing() => self.tend_even_masters(&shares),
            Ok(None) | Err(_) => self.leader.moves.planner.failure = None,
        }
    }

    fn may_begin(&self) -> bool {
        let planner = &self.leader.moves.planner;
        let rests = |Failure { until, .. }: &Failure| {
            self.now < until.0 && self.state.list_version() == until.1
        };
        planner.lagging.is_none() && !planner.failure.as_ref().is_some_and(rests)
    }

    fn ask_for_bytes(&mut self, shares: &Shares<'_>, first: WantedMove) {
        let planner = &mut self.leader.moves.planner;
        // Bytes do not wait because a hot range could not be moved.
        if std::mem::take(&mut planner.is_for_load) {
            planner.failure = None;
        }
        if !self.may_begin() {
            return;
        }
        let planner = &mut self.leader.moves.planner;
        let cut = planner.cut;
        let may_split = cut == Cut::Anywhere;
        // After a refusal or a failure, one move tries alone.
        let round = match may_split && planner.failure.is_none() {
            true => planner.settling.round_with(shares, first),
            false => vec![first],
        };
        planner.may_split = may_split;
        planner.wanted.clone_from(&round);
        for wanted in round {
            let drains = self.state.moves().draining().contains(&wanted.from);
            let bytes = if cut == Cut::Nowhere && drains { u64::MAX } else { wanted.bytes };
            self.order(wanted.from, OrderCommand::Offer { bytes, may_split });
        }
    }

    /// The masters are even by bytes: merges neighbours, and relieves a master that is hot.
    fn tend_even_masters(&mut self, shares: &Shares<'_>) {
        self.ask_for_merges();
        if self.state.moves().balancing() == Some(Balancing::Once) {
            return self.propose(&Command::Balanced, Origin::Own);
        }
        let now = self.now;
        let pause = self.heartbeat_interval() * COUNT_HEARTBEATS;
        let planner = &mut self.leader.moves.planner;
        if !planner.traffic.count_again(now, pause, shares) {
            return;
        }
        match planner.traffic.next_move(shares) {
            Some((wanted, per_mille)) if self.may_begin() => {
                let planner = &mut self.leader.moves.planner;
                planner.wanted = vec![wanted];
                planner.is_for_load = true;
                let bytes = wanted.bytes;
                self.order(wanted.from, OrderCommand::OfferHot { per_mille, bytes });
            }
            Some(_) => {}
            None => self.leader.moves.planner.failure = None,
        }
        for one in shares.staying() {
            self.order(one.server, OrderCommand::Count);
        }
    }

    /// A master has served so many operations.
    pub(in crate::core) fn counted(&mut self, server: ServerId, operations: u64) {
        let traffic = &mut self.leader.moves.planner.traffic;
        traffic.counted(self.now, server, operations);
    }

    fn shares<'a>(&self, fills: &'a [MasterFill]) -> Shares<'a> {
        let settling = &self.leader.moves.planner.settling;
        settling.shares(fills, self.segment_size())
    }

    fn segment_size(&self) -> u32 {
        self.state.settings().map_or(0, |all| all.segment_size)
    }

    /// The ready masters that may give or get data, or why they cannot be compared.
    fn fills(&self) -> Result<Vec<MasterFill>, String> {
        if self.state.tables().unsettled().next().is_some() {
            return Err("a table is being recovered, made or dropped".to_owned());
        } else if let Some((by, _)) = self.state.adoptions().next()
            && self.overfull_standby().is_none()
        {
            return Err(format!("server {by} is copying the data of a crashed master"));
        } else if self.now < self.leader.holds_crashes_until {
            return Err("the cluster is stopping".to_owned());
        }
        let owners = self.state.tables().owners();
        let draining = self.state.moves().draining();
        let servers = self.state.servers().iter();
        let last = self.state.moves().reports().last();
        let fill = |(server, _)| {
            let watch = self.leader.watches.get(&server);
            let stats = watch.and_then(|watch| watch.heartbeat.as_ref()?.master);
            let stats = stats.ok_or_else(|| format!("server {server} has not reported yet"))?;
            let before = self.leader.moves.planner.live.get(&server);
            Ok(MasterFill {
                server,
                stats,
                change: before.map_or(0, |live| live.abs_diff(stats.live)),
                shrinks: before.is_some_and(|live| *live > stats.live),
                drains: draining.contains(&server),
                has_tablets: owners.contains(&server),
                has_failed: last.is_some_and(|one| one.why.is_some() && one.what.to == server)
                    || self
                        .state
                        .moves()
                        .draining()
                        .iter()
                        .any(|source| self.is_link_failing(server, *source)),
            })
        };
        let ready = servers.filter(|(_, one)| one.is_ready_master());
        let fills: Result<Vec<MasterFill>, String> = ready.map(fill).collect();
        Ok(without_failing(fills?, |server| self.is_backed_off(server)))
    }

    /// A master has named ranges to give away.
    pub(in crate::core) fn offered(&mut self, server: ServerId, ranges: Vec<TabletGrant>) {
        let planner = &mut self.leader.moves.planner;
        let wanted = planner.wanted.extract_if(.., |one| one.from == server).next();
        let Some(wanted @ WantedMove { from, to, .. }) = wanted else {
            return;
        };
        if crate::state::check_ranges(&ranges).is_err() {
            planner.cut = match planner.cut {
                Cut::BetweenTablets => Cut::Nowhere,
                Cut::Anywhere | Cut::Nowhere => Cut::Anywhere,
            };
            let lack = match planner.is_for_load {
                true => "is hot, but by one key or by more data than can leave it",
                false => "has no tablet of a fitting size",
            };
            return self.plan_failed(from, format!("server {from} {lack}"));
        }
        // The balance is judged anew after a takeover.
        if self.state.adopted_master(from).is_none() {
            planner.settling.begin(wanted, planner.is_for_load);
        }
        // The end of the move brings the next look forward.
        planner.next_look = self.now + MOVE_AGAIN;
        self.propose(&Command::BeginMove { ranges, from, to }, Origin::PlannedMove);
    }

    pub(in crate::core) fn planned_move_decided(
        &mut self,
        command: &Command,
        outcome: &CommandOutcome,
    ) {
        let &Command::BeginMove { from, .. } = command else { return };
        let planner = &mut self.leader.moves.planner;
        let is_limit = matches!(outcome, Err(Refused::Limit(what)) if what.ends_with(MOVE_WHOLE));
        planner.cut = Cut::Anywhere;
        match outcome {
            Err(_) if is_limit && planner.may_split && !planner.is_for_load => {
                planner.settling.cancel(from);
                planner.cut = Cut::BetweenTablets;
                planner.next_look = self.now;
                self.dirty = true;
            }
            Err(why) => self.plan_failed(from, why.to_string()),
            Ok(_) => {}
        }
    }

    pub(super) fn report_plans(&self, moves: Vec<MoveReport>) -> MovesReport {
        let decided = self.state.moves();
        let planner = &self.leader.moves.planner;
        let fills = self.fills();
        let next = |balances| {
            let fills = fills.as_ref().map_err(Clone::clone)?;
            match self.overfull_standby() {
                Some((from, progress)) => relief::next_move(from, &progress, fills).map(Some),
                None => self.shares(fills).next_move(balances),
            }
        };
        let failure = || planner.failure.as_ref().map(|one| one.why.clone());
        let is_free = decided.open().next().is_none();
        let are_near =
            fills.as_ref().is_ok_and(|all| !planner.awaits_any(all) && self.shares(all).are_near());
        let obstacle = match next(decided.is_balancing()) {
            _ if !self.wants_moves() || !is_free => None,
            Err(why) => Some(why),
            Ok(Some(_)) => planner.lagging.clone().or_else(failure),
            Ok(None) => failure().filter(|_| planner.traffic.has_hot_master()),
        };
        let obstacles = Vec::from_iter(obstacle.into_iter().chain(self.drain_obstacle()));
        let default = if self.owes_default() { Balancing::On } else { Balancing::Off };
        MovesReport {
            moves,
            draining: decided.draining().iter().copied().collect(),
            balancing: decided.balancing().unwrap_or(default),
            is_even: is_free && are_near && next(true) == Ok(None),
            rates: planner.traffic.rates(self.now, self.heartbeat_interval() * COUNT_HEARTBEATS),
            obstacle: (!obstacles.is_empty()).then(|| obstacles.join("; ")),
        }
    }
}
