//! A partial cut that nobody repairs, so the cluster must work around it.
//!
//! # Invariants, each a finding when it does not hold
//! 1. All keys take writes within [`WRITES_WITHIN`] of the cut. After that, none waits longer than
//!    [`LATER_STALL`].
//! 2. No server is declared crashed before the cut. Those that are declared crashed during the cut
//!    all ran on one machine.
//!
//! # The faults
//! Each seed has one of these faults:
//!
//! - A firewall drops what arrives at one server's port, while its own connections work.
//! - A server receives traffic only from the leader's machine.
//! - The link between two machines fails, one way or both.
//! - A machine's link goes down twice for 1.5 s, 8 s apart.
//! - A server falsely reports that one or all of the others are silent.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_coordinator::state::State;
use ramkeep_wire::Micros;

use crate::check::progress::Canary;
use crate::network::{Direction, PartialCut};
use crate::node::ServerNode;
use crate::schedule::Event;
use crate::world::{Death, World};
use crate::{inspect, promise};

/// How soon after the start of a cut all keys must take writes.
pub(super) const WRITES_WITHIN: Duration = Duration::from_secs(5);
/// How long a later write may wait, for example for a move.
const LATER_STALL: Duration = Duration::from_secs(2);
/// How long a cut is watched. A flapping link then goes down again.
const PERIOD: Duration = Duration::from_secs(8);
/// How often a flapping link goes down.
const FLAPS: u32 = 2;
/// How long a flapping link stays down.
const FLAP_LASTS: Duration = Duration::from_millis(1_500);

/// What happens to the victim of a cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CutKind {
    /// A firewall drops what arrives at its port, while its own connections work.
    Firewall,
    /// It hears only the leader's machine.
    HearsOnlyLeader,
    /// Nothing that it sends arrives at one other machine.
    OneWay,
    /// It has no link to one other machine.
    BothWays,
    /// Its link goes down again and again.
    Flapping,
    /// It reports that it cannot reach one server. If that server goes, it accuses the next.
    LiesAboutOne,
    /// It reports that it can reach no server.
    LiesAboutAll,
}

impl CutKind {
    /// All of them.
    pub const ALL: [Self; 7] = [
        Self::Firewall,
        Self::HearsOnlyLeader,
        Self::OneWay,
        Self::BothWays,
        Self::Flapping,
        Self::LiesAboutOne,
        Self::LiesAboutAll,
    ];
}

/// Where a cut is, and when it begins.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CutPlan {
    pub(crate) kind: CutKind,
    /// The machine of a server.
    pub(crate) victim: usize,
    /// The machine at the other end of a bad link, or the only one that the victim hears.
    pub(crate) other: usize,
    /// The least time before the cut.
    pub(crate) calm: Duration,
    /// A server that has stopped is started again after this time, as by a service manager.
    pub(crate) restart_after: Duration,
}

/// How a cluster came through a cut.
#[derive(Clone, Copy, Debug)]
pub struct CutOutcome {
    pub kind: CutKind,
    /// The longest time until all keys had taken a write.
    pub stall: Duration,
    /// The machine whose servers were declared crashed.
    pub taken_out: Option<usize>,
}

/// A cut and its checks, in a world on links.
#[derive(Debug)]
pub(crate) struct CutTrial {
    plan: CutPlan,
    canary: Canary,
    /// The periods that have begun.
    periods: u32,
    next_period: Micros,
    /// When the link went down last. Before the cut, it is the start of the trial.
    since: Micros,
}

impl CutTrial {
    /// The time between two calls of [`Self::step`].
    pub(crate) const STEP: Duration = Duration::from_millis(25);

    pub(crate) fn new(world: &mut World, plan: CutPlan) -> Self {
        let now = world.events.now();
        let canary = Canary::new(world);
        Self { plan, canary, periods: 0, next_period: now + plan.calm, since: now }
    }

    /// Acts and checks. Returns the outcome when the last period is over. The cut still holds then.
    pub(crate) fn step(&mut self, world: &mut World) -> Result<Option<CutOutcome>, String> {
        let now = world.events.now();
        let state = inspect::recorded(world).ok_or("the coordinators have decided nothing")?;
        self.canary.step(world, &state);
        if let Some(breach) = self.breach(world, &state) {
            return Err(format!("{breach}\n    {}", self.describe(world, &state).join("\n    ")));
        }
        if now >= self.next_period && self.canary.waits_since().is_none() {
            let periods = if self.plan.kind == CutKind::Flapping { FLAPS } else { 1 };
            if self.periods == periods {
                let stall = self.canary.slowest.unwrap_or_default();
                let taken_out = taken_out(world, &state).pop_first();
                return Ok(Some(CutOutcome { kind: self.plan.kind, stall, taken_out }));
            }
            self.cut(world);
            self.periods += 1;
            self.next_period = now + PERIOD;
        }
        if self.periods > 0 {
            self.keep_up(world, &state);
        }
        restart_stopped_after(world, self.plan.restart_after);
        Ok(None)
    }

    /// Ends the cut or the lies.
    pub(crate) fn repair(&self, world: &mut World) {
        world.links().heal_cut();
        world.with_server(self.plan.victim, |node, _| node.report_as_silent(Vec::new()));
    }

    fn cut(&mut self, world: &mut World) {
        let CutPlan { kind, victim, other, .. } = self.plan;
        self.since = world.events.now();
        world.log(format_args!("-- the cut begins: {:?}", self.plan));
        let cut = match kind {
            CutKind::Firewall => PartialCut::Firewall(victim),
            CutKind::HearsOnlyLeader => PartialCut::HearsOnly(victim, other),
            CutKind::OneWay => PartialCut::Between(victim, other, Direction::OneWay),
            CutKind::BothWays => PartialCut::Between(victim, other, Direction::Both),
            CutKind::Flapping => PartialCut::Unplugged(victim),
            CutKind::LiesAboutOne | CutKind::LiesAboutAll => return,
        };
        world.links().cut(self.since, cut);
    }

    /// Brings a flapping link back, or tells a liar whom to accuse.
    fn keep_up(&self, world: &mut World, state: &State) {
        let is_flap_over = world.events.now() >= self.since + FLAP_LASTS;
        if self.plan.kind == CutKind::Flapping && is_flap_over && world.links().heal_cut() {
            world.log(format_args!("-- the link is back"));
        }
        let accused = match self.plan.kind {
            CutKind::LiesAboutOne => 1,
            CutKind::LiesAboutAll => usize::MAX,
            _ => return,
        };
        world.with_server(self.plan.victim, |node, _| {
            let liar = node.server();
            let others =
                state.servers().iter().filter(|(id, server)| *id != liar && !server.is_crashed());
            node.report_as_silent(others.map(|(id, _)| id).take(accused).collect());
        });
    }

    fn breach(&self, world: &World, state: &State) -> Option<String> {
        let now = world.events.now();
        let when = || match self.periods {
            0 => "before the cut".to_owned(),
            _ => format!("{:?} after the cut", now.since(self.since)),
        };
        let out = taken_out(world, state);
        if out.len() > usize::from(self.periods > 0) {
            return Some(format!("the servers of machines {out:?} are taken out {}", when()));
        }
        let began = self.canary.waits_since()?;
        let deadline = (self.since + WRITES_WITHIN).max(began + LATER_STALL);
        let waited = now.since(began);
        (now > deadline).then(|| format!("keys have taken no write for {waited:?}, {}", when()))
    }

    /// The lines that explain a finding.
    fn describe(&self, world: &mut World, state: &State) -> Vec<String> {
        let mut lines = vec![format!("{:?} on {:?}", self.plan, world.links().shape)];
        lines.extend(describe_cluster(world, state, &self.canary));
        lines
    }
}

/// The machines of the servers that were declared crashed.
fn taken_out(world: &World, state: &State) -> BTreeSet<usize> {
    let crashed = state.servers().iter().filter(|(_, server)| server.is_crashed());
    crashed.filter_map(|(server, _)| promise::machine_of(world, state, server)).collect()
}

/// Starts the servers again that have stopped, as a service manager does.
pub(super) fn restart_stopped_after(world: &mut World, delay: Duration) {
    for machine in Vec::from_iter(world.server_machines()) {
        if let Some(process) = world.machines[machine].process
            && world.server(machine).is_some_and(ServerNode::stopped)
        {
            world.kill(process, Death::Kill);
            let at = world.events.now() + delay;
            world.events.at(at, Event::Restart(machine));
        }
    }
}

/// The lines that say what the writes of a canary wait for.
pub(super) fn describe_cluster(world: &World, state: &State, canary: &Canary) -> Vec<String> {
    let mut lines = vec![format!("{} leads on machine {:?}", state.ballot(), world.leaders_host())];
    lines.extend(canary.awaited(world, state));
    for (id, server) in state.servers().iter() {
        let tablets = inspect::tablets(state, id).len();
        let at = &server.addresses;
        lines.push(format!("{id:?} at {at:?} is {:?} with {tablets} tablets", server.state));
    }
    for (machine, id) in inspect::live_masters(world, state) {
        let head = inspect::head(world, machine).unwrap_or_default();
        let backups = world.master(machine).map(|master| master.backups_of(head));
        lines.push(format!("{id:?} has its head on {:?}", backups.unwrap_or_default()));
    }
    lines.extend(state.moves().open().map(|open_move| format!("{open_move:?} is open")));
    lines.extend(state.moves().draining().iter().map(|id| format!("{id:?} drains")));
    if let Some(leader) = world.leader().and_then(|machine| world.coordinator(machine)) {
        lines.push(format!("{:?}", leader.core().failures()));
        lines.push(format!("{:?}", leader.core().checkups()));
        for report in leader.core().recovery_reports() {
            lines.push(format!("the recovery of {:?}: {}", report.master, report.phase));
        }
    }
    lines
}
