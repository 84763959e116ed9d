//! A machine falls sick and is repaired. All the while an operator waits for a whole cluster, as in a
//! rolling update, and destroys a machine as soon as the verdict allows it.
//!
//! # Invariants, each a finding when it does not hold
//! 1. All keys take writes within [`WRITES_WITHIN`] of the fault, or of a loss beside a busy machine, and
//!    within [`OUTAGE`] at other times. A fault that only path tests show may take [`BAD_PATH_TIME`].
//! 2. Only the sick machine's server is taken out, and only once. A busy machine's is not.
//! 3. The cluster is whole within [`WHOLE_WITHIN`] of the repair, unless its clients have filled its memory.
//! 4. After the loss of a machine of a whole cluster, new writes still reach a disk that works.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_coordinator::state::State;
use ramkeep_monitor::health::{Concern, Evidence, Expectations, evaluate};
use ramkeep_wire::checkup::BAD_PATH_TIME;
use ramkeep_wire::coordinator::{Request, ServerState, ShortageKind};
use ramkeep_wire::{Micros, ServerId};

use super::cuts::{WRITES_WITHIN, describe_cluster, restart_stopped_after};
use super::filler::Filler;
use super::sickness::{SickMachine, Sickness};
use crate::check::progress::Canary;
use crate::node::DiskTrouble;
use crate::world::{Death, World};
use crate::{inspect, promise};

/// How long a write may wait for the loss of a machine, also if that has the leader.
const OUTAGE: Duration = Duration::from_secs(3);
/// How soon after the repair the cluster must be whole.
const WHOLE_WITHIN: Duration = Duration::from_secs(15);
/// The interval at which the operator asks, as `status --wait-whole` does.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The course of a trial.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SickPlan {
    pub(crate) machine: SickMachine,
    /// The least time before the fault, and the time from then until the repair.
    pub(crate) calm: Duration,
    pub(crate) lasts: Duration,
    /// How long after the fault the operator begins to wait.
    pub(crate) operator_after: Duration,
    /// The machine that the operator destroys.
    pub(crate) lost: usize,
    /// A server that has stopped is started again after this time.
    pub(crate) restart_after: Duration,
}

/// How a cluster came through a sickness.
#[derive(Clone, Debug)]
pub struct SickOutcome {
    pub sickness: Sickness,
    /// The longest time until all keys had taken a write, before the loss.
    pub stall: Duration,
    /// Whether a server that ran was taken out.
    pub is_taken_out: bool,
    /// What the operator was told last before the repair. `None` if the cluster was whole.
    pub told: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TrialPhase {
    Calm,
    Sick,
    Repaired,
    MachineLost,
}

/// A sickness and its checks, in a world on links.
#[derive(Debug)]
pub(crate) struct SickTrial {
    plan: SickPlan,
    canary: Canary,
    filler: Option<Filler>,
    phase: TrialPhase,
    phase_began: Micros,
    /// When the operator's wait begins, and when it asks next.
    wait_begins: Micros,
    next_poll: Micros,
    missing: Option<String>,
    /// Whether the last verdict missed nothing but memory for the data of a machine.
    lacks_only_memory: bool,
    /// Whether the last verdict missed nothing but a recheck.
    rechecks: bool,
    /// The servers that were up, and that the trial has not killed.
    served: BTreeSet<ServerId>,
    outcome: SickOutcome,
}

impl SickTrial {
    pub(crate) fn new(world: &mut World, plan: SickPlan) -> Self {
        Self {
            plan,
            canary: Canary::new(world),
            filler: (plan.machine.sickness == Sickness::FullDisk)
                .then(|| Filler::new(world, plan.machine.victim)),
            phase: TrialPhase::Calm,
            phase_began: world.events.now(),
            wait_begins: Micros::NEVER,
            next_poll: Micros::NEVER,
            missing: None,
            lacks_only_memory: false,
            rechecks: false,
            served: BTreeSet::new(),
            outcome: SickOutcome {
                sickness: plan.machine.sickness,
                stall: Duration::ZERO,
                is_taken_out: false,
                told: None,
            },
        }
    }

    /// Acts and checks. Returns the outcome when all keys have taken writes after the loss.
    pub(crate) fn step(&mut self, world: &mut World) -> Result<Option<SickOutcome>, String> {
        let state = inspect::recorded(world).ok_or("the coordinators have decided nothing")?;
        self.canary.step(world, &state);
        restart_stopped_after(world, self.plan.restart_after);
        let checked = self.check_writes(world).and_then(|()| self.check_servers(world, &state));
        checked.and_then(|()| self.advance(world, &state)).map_err(|breach| {
            let since = world.events.now().since(self.phase_began);
            let mut lines = vec![format!("{breach}, after {since:?} of phase {:?}", self.phase)];
            lines.push(format!("{:?} on {:?}", self.plan, world.links().shape));
            lines.push(format!("the operator was told: {:?}", self.missing));
            lines.extend(describe_cluster(world, &state, &self.canary));
            lines.join("\n    ")
        })
    }

    fn enter(&mut self, world: &World, phase: TrialPhase) {
        self.phase = phase;
        self.phase_began = world.events.now();
    }

    fn advance(&mut self, world: &mut World, state: &State) -> Result<Option<SickOutcome>, String> {
        let now = world.events.now();
        let lasted = now.since(self.phase_began);
        let is_written = self.canary.waits_since().is_none();
        let machine = self.plan.machine;
        let is_whole = self.phase != TrialPhase::MachineLost && is_written && self.is_whole(world);
        // Further objects would only fill the memory, until the cluster has no room for a crash.
        let is_out = self.outcome.is_taken_out || !state.probation().is_empty();
        self.filler
            .take_if(|_| is_out || !matches!(self.phase, TrialPhase::Calm | TrialPhase::Sick));
        let is_due = match &mut self.filler {
            Some(filler) => !filler.step(world),
            None => lasted >= self.plan.calm && is_written,
        };
        match self.phase {
            TrialPhase::Calm if is_due => {
                machine.begin(world);
                self.enter(world, TrialPhase::Sick);
                self.wait_begins = now + self.plan.operator_after;
                self.next_poll = self.wait_begins;
            }
            _ if is_whole => {
                self.outcome.stall = self.canary.slowest.unwrap_or_default();
                world.destroy_host(self.plan.lost, Death::PowerLoss);
                self.enter(world, TrialPhase::MachineLost);
            }
            TrialPhase::Sick if lasted >= self.plan.lasts && is_written => {
                self.outcome.told = self.missing.clone();
                machine.repair(world);
                self.enter(world, TrialPhase::Repaired);
            }
            TrialPhase::Sick => machine.go_on(world),
            TrialPhase::Repaired if lasted > WHOLE_WITHIN => {
                return match self.lacks_only_memory {
                    true => Ok(Some(self.outcome.clone())),
                    false => Err("the cluster is not whole".to_owned()),
                };
            }
            TrialPhase::MachineLost if lasted >= OUTAGE / 2 && is_written => {
                check_disks(world, state)?;
                if self.outcome.told.is_none() {
                    machine.repair(world);
                }
                return Ok(Some(self.outcome.clone()));
            }
            TrialPhase::Calm | TrialPhase::Repaired | TrialPhase::MachineLost => {}
        }
        Ok(None)
    }

    /// Asks for the verdict if that is due, with the evidence that `status --wait-whole` has of the leader.
    fn is_whole(&mut self, world: &mut World) -> bool {
        let now = world.events.now();
        let leader = world.leader().filter(|at| now >= self.next_poll && !world.is_paused(*at));
        let Some(leader) = leader else { return false };
        self.next_poll = now + POLL_INTERVAL;
        let waited = Some(now.since(self.wait_begins));
        let missing = world.with_coordinator(leader, |node, context| {
            // This also brings the core's clock up to date.
            node.ask(context, if self.rechecks { &Request::Recheck } else { &Request::Checkups });
            let core = node.core();
            let Some(status) = core.status() else { return Some("there is no cluster".to_owned()) };
            let list = core.state().list_version();
            let expected = Expectations { list, waited, slot: Some(0), ..Expectations::default() };
            let evidence = Evidence {
                redundancy: Some(core.redundancy()),
                failures: Some(&core.failures()),
                checkups: Some(&core.checkups()),
                ..Evidence::of_status(&status, expected)
            };
            let health = evaluate(&evidence);
            self.lacks_only_memory =
                health.obstacles().all(|found| found.concern == Concern::ShortageAfterCrash)
                    && !status.shortages.is_empty()
                    && status.shortages.iter().all(|lack| lack.kind == ShortageKind::Memory);
            let mut others =
                health.obstacles().filter(|it| it.concern != Concern::ShortageAfterCrash);
            self.rechecks =
                !self.lacks_only_memory && others.all(|it| it.concern == Concern::Unproven);
            health.missing()
        });
        self.missing = missing.expect("the leader runs");
        self.missing.is_none()
    }

    fn check_writes(&self, world: &World) -> Result<(), String> {
        let now = world.events.now();
        let Some(began) = self.canary.waits_since() else { return Ok(()) };
        // A takeover needs several decisions in a row. After the loss, each waits for the slow journal.
        let needs_slow_disks = self.phase == TrialPhase::MachineLost
            && self.plan.machine.sickness == Sickness::Busy
            && self.plan.machine.victim != self.plan.lost;
        let is_of_paths = self.plan.machine.sickness.is_of_paths();
        let limit = if is_of_paths { BAD_PATH_TIME } else { WRITES_WITHIN };
        let is_excused =
            (self.phase == TrialPhase::Sick || needs_slow_disks) && now <= self.phase_began + limit;
        match is_excused || now <= began + OUTAGE {
            true => Ok(()),
            false => Err(format!("keys have taken no write for {:?}", now.since(began))),
        }
    }

    /// Checks invariant 2.
    fn check_servers(&mut self, world: &World, state: &State) -> Result<(), String> {
        let mut out = Vec::new();
        for (id, server) in state.servers().iter() {
            let machine = promise::machine_of(world, state, id);
            let runs = machine.and_then(|at| world.server(at)).is_some_and(|it| it.server() == id);
            match server.state {
                ServerState::Up if runs => _ = self.served.insert(id),
                ServerState::Up => _ = self.served.remove(&id),
                ServerState::Crashed if self.served.contains(&id) => out.extend(machine),
                ServerState::Crashed | ServerState::Joining => {}
            }
        }
        self.outcome.is_taken_out = !out.is_empty();
        match out[..] {
            [] => Ok(()),
            [only] if self.plan.machine.may_cost().contains(&only) => Ok(()),
            _ => Err(format!("the servers of machines {out:?} are taken out")),
        }
    }
}

/// Checks invariant 4.
fn check_disks(world: &World, state: &State) -> Result<(), String> {
    let works = |backup: ServerId| {
        let machine = promise::machine_of(world, state, backup);
        let trouble = machine.and_then(|at| world.machines[at].frame_disk?.trouble);
        matches!(trouble, None | Some(DiskTrouble::Slow(_)))
    };
    for (machine, id) in inspect::live_masters(world, state) {
        let head = inspect::head(world, machine).unwrap_or_default();
        let backups = world.master(machine).map(|it| it.backups_of(head)).unwrap_or_default();
        if !backups.is_empty() && !backups.into_iter().any(works) {
            return Err(format!("the writes of {id:?} reach no disk"));
        }
    }
    Ok(())
}
