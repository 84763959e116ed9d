//! Begins the moves that drain servers and even out the masters: by bytes first, then by load.
//!
//! The leader knows how full each master is, but only from heartbeats, and not which hashes hold the
//! bytes. So it chooses the masters and an amount, and asks the source to *offer* fitting ranges.
//!
//! Say that three masters with equal memory hold 90, 60 and 30 MiB, so that each one's share is 60:
//!
//! ```text
//!  plan                  wants about 30 MiB from 1 to 3, and orders an offer
//!  offered               master 1 names its ranges; the leader proposes the move
//!  decided               the coordinators have agreed, and the move runs
//!  move_closed           masters 1 and 3 are awaited
//!  record_fresh_report   both have reported their new sizes, so `plan` may go on
//! ```
//!
//! Without that last wait, the next plan would still see 90 and 30 MiB, and move the same amount again.
//!
//! # Invariants
//! 1. The leader begins moves in *rounds*, in which no two share a master. It plans a round only with
//!    reports from after the last one.
//! 2. Whenever a move is blocked, operators can see the reason.

use std::collections::BTreeMap;
use std::time::Duration;

use paxos::Slot;
use ramkeep_wire::coordinator::Refused;
use ramkeep_wire::moves::{Balancing, MoveReport, MovesReport};
use ramkeep_wire::order::{OrderCommand, TabletGrant};
use ramkeep_wire::placement::MasterLoad;
use ramkeep_wire::{ListVersion, Micros, MoveId, ProtocolVersion, ServerId, TableId};

use super::absence::{AWAITS_SERVER, ServerAbsence};
use super::by_bytes::{MasterFill, Shares, WantedMove, without_failing};
use super::by_load::Traffic;
use super::merging::MergeRound;
use super::placement::TablePlacer;
use super::relief;
use super::settling::Settling;
use crate::command::{Command, CommandOutcome};
use crate::core::effects::{LeaderEffect, Origin};
use crate::core::growth::smallest_backup;
use crate::core::view::LeaderView;
use crate::limits::{COUNT_HEARTBEATS, MOVE_BACKOFF, PLAN_HEARTBEATS};
use crate::state::{MOVE_WHOLE, State};

/// The bytes by which kept tables grow between two checks if they are filled at full speed.
const FAST_GROWTH: u64 = 8 << 20;

/// The leader's state between two checks of the balance.
#[derive(Debug, Default)]
pub(in crate::core) struct Planner {
    next_check: Micros,
    /// The last decided slot and the list version at the last check.
    slot: Slot,
    list: ListVersion,
    /// Describes the lagging coordinator that blocked moves at the last check.
    lagging: Option<String>,
    /// The live bytes of each master at the last check, unless a move has ended since.
    live: BTreeMap<ServerId, u64>,
    /// The masters of the last moves that have not reported since their end.
    awaited: Vec<ServerId>,
    /// The moves whose ranges were asked for.
    wanted: Vec<WantedMove>,
    /// Whether their ranges may be parts of tablets.
    may_split: bool,
    /// Whether the last move that was wanted is for load.
    is_for_load: bool,
    split: SplitPolicy,
    failure: Option<Failure>,
    absence: ServerAbsence,
    traffic: Traffic,
    settling: Settling,
    merging: MergeRound,
    pub(in crate::core) placer: TablePlacer,
}

/// Where the next offer by bytes may split a master's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SplitPolicy {
    #[default]
    Anywhere,
    /// The last move was refused for too many tablets.
    BetweenTablets,
    /// No whole tablet was small enough either. A drain then moves all tablets, so that it ends.
    Nowhere,
}

/// The last failed move, and its backoff.
#[derive(Debug)]
struct Failure {
    why: String,
    backoff: Duration,
    /// No move begins until then, or until the server list is newer than this one.
    until: (Micros, ListVersion),
}

impl Planner {
    /// Whether one of these reports is from before the end of its master's last move.
    fn awaits_any(&self, fills: &[MasterFill]) -> bool {
        fills.iter().any(|fill| self.awaited.contains(&fill.server))
    }

    /// Asks an overfull standby for the ranges of its next move.
    fn relieve(
        &mut self,
        view: &LeaderView<'_>,
        from: ServerId,
        fills: &[MasterFill],
        effects: &mut Vec<LeaderEffect>,
    ) {
        if let Ok(mut wanted) = relief::next_move(from, fills, view.standbys)
            && self.may_begin(view)
        {
            // An offer is an estimate, and may not have fitted the target. The same request would fail for good.
            if let Some(failure) = &self.failure
                && self.split == SplitPolicy::Anywhere
            {
                wanted.bytes /=
                    (2 * failure.backoff.as_millis() / MOVE_BACKOFF.min.as_millis()) as u64;
            }
            self.is_for_load = false;
            self.may_split = self.split == SplitPolicy::Anywhere;
            self.wanted = vec![wanted];
            let offer = OrderCommand::Offer { bytes: wanted.bytes, may_split: self.may_split };
            effects.push(LeaderEffect::Order(from, offer));
        }
    }

    /// Handles a closed move, whether the planner or an operator began it.
    pub(in crate::core) fn move_closed(&mut self, view: &LeaderView<'_>, id: MoveId) {
        let report = view.state.moves().reports().find(|report| report.what.id == id);
        let masters = report.iter().flat_map(|report| [report.what.from, report.what.to]);
        self.awaited.extend(masters);
        self.awaited.retain(|master| view.state.live_server(*master).is_ok());
        let was_placing = self.placer.move_closed(view.now, report);
        match report.and_then(|report| Some((report.what.from, report.why.clone()?))) {
            Some(_) if was_placing => {}
            Some((from, why)) => {
                self.plan_failed(view.now, from, format!("move {id} was aborted: {why}"));
            }
            None => self.failure = None,
        }
        self.next_check = view.now + view.state.heartbeat_interval() * PLAN_HEARTBEATS;
        if self.placer.kept.is_any_spreading() {
            self.next_check = view.now;
        }
        // Rates and sizes from before the move describe other owners.
        self.traffic = Traffic::default();
        self.live.clear();
    }

    /// Follows a decided command. If that may begin or end a spread, which races with the table's
    /// writers, the next check comes at once.
    pub(in crate::core) fn applied(&mut self, now: Micros, command: &Command) {
        if let Command::SetBalancing(Balancing::Once) = command {
            self.absence.end_delay();
        }
        if let Command::SpreadTable { .. }
        | Command::SetPlacement { .. }
        | Command::SetEviction { .. } = command
        {
            self.placer.retry_at_once();
            self.next_check = now;
        }
    }

    /// Records that a server has sent a heartbeat since its last move.
    pub(in crate::core) fn record_fresh_report(&mut self, server: ServerId) {
        self.awaited.retain(|master| *master != server);
    }

    fn plan_failed(&mut self, now: Micros, source: ServerId, why: String) {
        self.settling.cancel(source);
        let list = self.list;
        let repeated = self.failure.as_ref().filter(|last| last.until.1 == list);
        let backoff = match repeated {
            None => MOVE_BACKOFF.min,
            // Moves that fail together count once.
            Some(last) if now < last.until.0 => last.backoff,
            Some(last) => MOVE_BACKOFF.after(last.backoff),
        };
        let until = (now + backoff, list);
        self.failure = Some(Failure { why, backoff, until });
    }

    /// When the next check of the balance is due.
    pub(in crate::core) fn due(&self, view: &LeaderView<'_>) -> Option<Micros> {
        let is_free = view.state.moves().open().next().is_none();
        let places = self.placer.kept.needs_checks(view.state, view.applied);
        let plans = places || (is_free && (wants_moves(view) || view.needs_default_balancing()));
        plans.then_some(self.next_check)
    }

    /// Checks the balance if that is due, and requests the ranges of the next moves.
    pub(in crate::core) fn plan(&mut self, view: &LeaderView<'_>, effects: &mut Vec<LeaderEffect>) {
        if self.due(view).is_none_or(|due| view.now < due) {
            return;
        }
        self.next_check = view.now + view.state.heartbeat_interval() * PLAN_HEARTBEATS;
        if view.needs_default_balancing() {
            return effects.push(LeaderEffect::Propose(Command::BalanceByDefault, Origin::Own));
        }
        self.absence.observe(view);
        self.placer.follow(view.state, view.applied);
        if view.state.tables().unsettled().next().is_none() {
            self.placer.kept.request_sizes(view, effects);
        }
        let fills = self.fills(view);
        // Followers of a busy leader always lack the newest slot, so ask for that of the last check.
        self.lagging = view.coordinator_without(self.slot);
        self.slot = view.node.decided();
        self.list = view.state.list_version();
        if let Some(command) = self.next_spread(view) {
            return effects.push(LeaderEffect::Propose(command, Origin::Own));
        }
        let Ok(fills) = fills else { return };
        if self.awaits_any(&fills) || view.state.moves().open().next().is_some() {
            return;
        }
        // Such a standby cannot copy what it has adopted, so that data lacks a copy until it has
        // room.
        if let Some(from) = view.standbys.overfull() {
            return self.relieve(view, from, &fills, effects);
        }
        let is_delayed = self.absence.delays_balancing(view, &fills);
        // A drain comes first, and needs no sizes of tables.
        if view.state.moves().is_balancing()
            && !fills.iter().any(|master| master.drains && master.has_tablets)
        {
            if self.placer.kept.unweighed().is_some() {
                return;
            }
            let wanted = if is_delayed {
                self.placer.gathering_move(view.state, &fills)
            } else {
                self.placer.wanted_move(view.state, &fills)
            };
            if let Some(command) = wanted.and_then(|begin| self.placer.paced(view.now, begin)) {
                return effects.push(LeaderEffect::Propose(command, Origin::Own));
            }
        }
        if is_delayed {
            return;
        }
        self.live = fills.iter().map(|fill| (fill.server, fill.stats.live)).collect();
        let shares = self.settling.observe(&fills, segment_size(view.state));
        match shares.next_move(view.state.moves().is_balancing()) {
            Ok(Some(wanted)) => self.request_offers(view, &shares, wanted, effects),
            Ok(None) if view.state.moves().is_balancing() => {
                self.balance_load(view, &shares, effects);
            }
            Ok(None) | Err(_) => self.failure = None,
        }
    }

    /// The next command that spreads a table. It waits for no drain and no standby's copying, during
    /// which the table could fill its master.
    fn next_spread(&mut self, view: &LeaderView<'_>) -> Option<Command> {
        let fills =
            self.reported_fills(view).ok().filter(|_| view.standbys.overfull().is_none())?;
        let step = self.placer.continue_spread(view.now, view.state, &fills);
        step.or_else(|| self.placer.spread_by_size(view.state, &fills, smallest_backup(view)))
    }

    fn may_begin(&self, view: &LeaderView<'_>) -> bool {
        let is_backing_off = |Failure { until, .. }: &Failure| {
            // A new server may be just what the failed move has lacked, so it ends the backoff.
            view.now < until.0 && view.state.list_version() == until.1
        };
        self.lagging.is_none() && !self.failure.as_ref().is_some_and(is_backing_off)
    }

    fn request_offers(
        &mut self,
        view: &LeaderView<'_>,
        shares: &Shares<'_>,
        first: WantedMove,
        effects: &mut Vec<LeaderEffect>,
    ) {
        // The backoff of a failed move by load does not delay moves by bytes.
        if std::mem::take(&mut self.is_for_load) {
            self.failure = None;
        }
        if !self.may_begin(view) {
            return;
        }
        let split = self.split;
        let may_split = split == SplitPolicy::Anywhere;
        // After a refusal or a failure, only one move is attempted.
        let round = if may_split && self.failure.is_none() {
            self.settling.round_with(shares, first)
        } else {
            vec![first]
        };
        self.may_split = may_split;
        self.wanted.clone_from(&round);
        for wanted in round {
            let drains = view.state.moves().draining().contains(&wanted.from);
            let bytes =
                if split == SplitPolicy::Nowhere && drains { u64::MAX } else { wanted.bytes };
            let kept = self.placer.kept.on(wanted.from);
            let offer = if drains || kept.is_empty() {
                OrderCommand::Offer { bytes, may_split }
            } else {
                OrderCommand::OfferExcept { bytes, may_split, kept }
            };
            effects.push(LeaderEffect::Order(wanted.from, offer));
        }
    }

    /// Merges neighbours and relieves a hot master. Runs once the masters are even by bytes.
    fn balance_load(
        &mut self,
        view: &LeaderView<'_>,
        shares: &Shares<'_>,
        effects: &mut Vec<LeaderEffect>,
    ) {
        self.merging.request(view.now, view.state, effects);
        if view.state.moves().balancing() == Some(Balancing::Once) {
            return effects.push(LeaderEffect::Propose(Command::Balanced, Origin::Own));
        }
        let now = view.now;
        let interval = view.state.heartbeat_interval() * COUNT_HEARTBEATS;
        if !self.traffic.is_count_due(now, interval, shares) {
            return;
        }
        if let Some(command) = self.placer.spread_by_load(view.state) {
            return effects.push(LeaderEffect::Propose(command, Origin::Own));
        }
        match self.traffic.next_move(shares) {
            Some((wanted, per_mille)) if self.may_begin(view) => {
                self.wanted = vec![wanted];
                self.is_for_load = true;
                let offer = OrderCommand::OfferHot { per_mille, bytes: wanted.bytes };
                effects.push(LeaderEffect::Order(wanted.from, offer));
            }
            Some(_) => {}
            None => self.failure = None,
        }
        let has_loads = view.state.cluster_version() >= ProtocolVersion::V17;
        for master in shares.staying() {
            let order = if has_loads { OrderCommand::ReportLoad } else { OrderCommand::Count };
            effects.push(LeaderEffect::Order(master.server, order));
        }
    }

    /// Records the sizes of a master's kept tables. If they grow fast, the next check is due at once,
    /// because all that they take meanwhile may have to move. Returns whether it is.
    pub(in crate::core) fn weighed(
        &mut self,
        now: Micros,
        server: ServerId,
        asked: &[TableId],
        bytes: Vec<u64>,
        rest: u64,
    ) -> bool {
        let grows_fast = self.placer.kept.weighed(server, asked, bytes, rest) >= FAST_GROWTH;
        if grows_fast {
            self.next_check = now;
        }
        grows_fast
    }

    /// Records a master's load.
    pub(in crate::core) fn counted(&mut self, now: Micros, server: ServerId, load: MasterLoad) {
        let kept = load.samples(|table| self.placer.kept.is_on(server, table));
        let kept_per_mille = kept * 1_000 / load.samples(|_| true).max(1);
        self.traffic.counted(now, server, load.operations, kept_per_mille);
        self.placer.saturation.record(server, load);
    }

    /// The ready masters that may give or get data, or why they cannot be compared.
    fn fills(&self, view: &LeaderView<'_>) -> Result<Vec<MasterFill>, String> {
        let fills = self.reported_fills(view)?;
        match view.state.adoptions().next().filter(|_| view.standbys.overfull().is_none()) {
            Some((by, _)) => Err(format!("server {by} is copying the data of a crashed master")),
            None => Ok(fills),
        }
    }

    /// The same, although a standby's live bytes lack what it has yet to copy.
    fn reported_fills(&self, view: &LeaderView<'_>) -> Result<Vec<MasterFill>, String> {
        if view.state.tables().unsettled().next().is_some() {
            return Err("a table is being recovered, made or dropped".to_owned());
        } else if view.state.moves().searches_after().is_some() {
            return Err("the leader asks for the moves that a rescue has lost".to_owned());
        } else if view.detector.holds_crashes(view.now) {
            return Err("the cluster is stopping".to_owned());
        }
        let owners = view.state.tables().owners();
        let draining = view.state.moves().draining();
        let servers = view.state.servers().iter();
        let last = view.state.moves().reports().last();
        let fill = |(server, _)| {
            let stats = view.detector.heartbeat(server).and_then(|report| report.master);
            let mut stats = stats.ok_or_else(|| format!("server {server} has not reported yet"))?;
            let keeps_them = !draining.contains(&server) && view.standbys.overfull().is_none();
            stats.live =
                self.placer.kept.rest_of(server).filter(|_| keeps_them).unwrap_or(stats.live);
            let before = self.live.get(&server);
            Ok(MasterFill {
                server,
                stats,
                change: before.map_or(0, |live| live.abs_diff(stats.live)),
                shrinks: before.is_some_and(|live| *live > stats.live),
                drains: draining.contains(&server),
                has_tablets: owners.contains(&server),
                has_failed: last.is_some_and(|last| last.why.is_some() && last.what.to == server)
                    || draining.iter().any(|source| view.cuts.is_link_failing(server, *source)),
            })
        };
        let ready = servers.filter(|(_, server)| server.is_ready_master());
        let fills: Result<Vec<MasterFill>, String> = ready.map(fill).collect();
        let is_backed_off = |id| view.addresses.backoff_of(view.now, view.state, id).is_some();
        Ok(without_failing(fills?, is_backed_off))
    }

    /// Handles the ranges that a master offers for a move.
    pub(in crate::core) fn offered(
        &mut self,
        now: Micros,
        state: &State,
        server: ServerId,
        ranges: Vec<TabletGrant>,
        effects: &mut Vec<LeaderEffect>,
    ) {
        let wanted = self.wanted.extract_if(.., |wanted| wanted.from == server).next();
        let Some(wanted @ WantedMove { from, to, .. }) = wanted else {
            return;
        };
        if crate::state::check_ranges(&ranges).is_err() {
            self.split = match self.split {
                SplitPolicy::BetweenTablets => SplitPolicy::Nowhere,
                SplitPolicy::Anywhere | SplitPolicy::Nowhere => SplitPolicy::Anywhere,
            };
            let lack = if self.is_for_load {
                "is hot, but by one key or by more data than can leave it"
            } else {
                "has no tablet of a fitting size"
            };
            return self.plan_failed(now, from, format!("server {from} {lack}"));
        }
        if self.is_for_load && self.placer.kept.is_on(from, ranges[0].table) {
            return;
        }
        // The balance is evaluated from scratch after a takeover.
        if state.adopted_master(from).is_none() {
            self.settling.begin(wanted, self.is_for_load);
        }
        // The end of the move brings the next check forward.
        self.next_check = now + MOVE_BACKOFF.min;
        let begin = Command::BeginMove { ranges, from, to };
        effects.push(LeaderEffect::Propose(begin, Origin::PlannedMove));
    }

    /// Handles the outcome of a move that the planner proposed.
    pub(in crate::core) fn decided(
        &mut self,
        now: Micros,
        command: &Command,
        outcome: &CommandOutcome,
    ) {
        let &Command::BeginMove { from, .. } = command else { return };
        let is_limit = matches!(outcome, Err(Refused::Limit(what)) if what.ends_with(MOVE_WHOLE));
        self.split = SplitPolicy::Anywhere;
        match outcome {
            Err(_) if is_limit && self.may_split && !self.is_for_load => {
                self.settling.cancel(from);
                self.split = SplitPolicy::BetweenTablets;
                self.next_check = now;
            }
            Err(why) => self.plan_failed(now, from, why.to_string()),
            Ok(_) => {}
        }
    }

    pub(in crate::core) fn report(
        &self,
        view: &LeaderView<'_>,
        moves: Vec<MoveReport>,
        drain_obstacle: Option<String>,
    ) -> MovesReport {
        let decided = view.state.moves();
        let fills = self.fills(view);
        let shares = |fills| self.settling.shares(fills, segment_size(view.state));
        let next = |balances| {
            let fills = fills.as_ref().map_err(Clone::clone)?;
            match view.standbys.overfull() {
                Some(from) => relief::next_move(from, fills, view.standbys).map(Some),
                None => shares(fills).next_move(balances),
            }
        };
        let failure = || self.failure.as_ref().map(|failure| failure.why.clone());
        let unweighed = || {
            let server = self.placer.kept.unweighed().filter(|_| decided.draining().is_empty())?;
            Some(format!("server {server} has not reported the sizes of its tables yet"))
        };
        let is_free = decided.open().next().is_none();
        let are_near =
            fills.as_ref().is_ok_and(|all| !self.awaits_any(all) && shares(all).are_near());
        let is_placed = fills.as_ref().is_ok_and(|all| self.placer.is_at_rest(view, all));
        let is_delayed = fills.as_ref().is_ok_and(|all| self.absence.delays_balancing(view, all));
        let obstacle = match next(decided.is_balancing()) {
            _ if !wants_moves(view) || !is_free => None,
            Err(why) => Some(why),
            Ok(wanted) if is_delayed && (wanted.is_some() || !is_placed) => {
                Some(AWAITS_SERVER.to_owned())
            }
            Ok(Some(_)) => self.lagging.clone().or_else(failure).or_else(unweighed),
            Ok(None) => failure().filter(|_| self.traffic.has_hot_master()),
        };
        let obstacle = obstacle.or_else(|| self.placer.obstacle().filter(|_| is_free));
        let obstacles = Vec::from_iter(obstacle.into_iter().chain(drain_obstacle));
        let default = if view.needs_default_balancing() { Balancing::On } else { Balancing::Off };
        MovesReport {
            moves,
            draining: decided.draining().iter().copied().collect(),
            balancing: decided.balancing().unwrap_or(default),
            is_even: is_free && are_near && is_placed && next(true) == Ok(None),
            rates: self.traffic.rates(view.now, view.state.heartbeat_interval() * COUNT_HEARTBEATS),
            obstacle: (!obstacles.is_empty()).then(|| obstacles.join("; ")),
        }
    }
}

fn wants_moves(view: &LeaderView<'_>) -> bool {
    let moves = view.state.moves();
    moves.is_balancing() || !moves.draining().is_empty() || view.standbys.overfull().is_some()
}

fn segment_size(state: &State) -> u32 {
    state.settings().map_or(0, |all| all.segment_size)
}
