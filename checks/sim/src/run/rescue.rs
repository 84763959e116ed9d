//! A rescue from a stale member, amid the other faults of a run.
//!
//! One coordinator stops, and misses whatever the others decide in the meantime. Then those are lost
//! with their disks. The operator waits until at most one server is silent, and one with a current
//! mirror answers.
//!
//! # Invariants
//! 1. A rescue widens no loss that the run allows. All checks of a run stay as they are.

use std::time::Duration;

use ramkeep_wire::coordinator::ServerState;

use super::{Options, POLL, Run};
use crate::disk::CoordinatorDisk;
use crate::faults::{self, Fault};
use crate::node::ServerNode;
use crate::rng::Rng;
use crate::schedule::DriverStep;
use crate::{inspect, promise};

/// The least time for faults in a run with a rescue.
pub(super) const RESCUE_DURATION: Duration = Duration::from_secs(6);
/// The longest times for which the survivor is away, in microseconds. With the first, it only lags.
const AWAY: [u64; 5] = [1, 200_000, 1_500_000, 4_000_000, 4_000_000];
/// The longest times without any coordinator, in microseconds.
const OUTAGES: [u64; 3] = [1_000, 300_000, 1_500_000];
/// How long the faults go on after a rescue that was left until their end.
const AFTERMATH: Duration = Duration::from_secs(1);
/// How often the end of the faults is put off for a rescue that has not begun.
const MAX_DELAYS: u32 = 30;

/// What a rescue has found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RescueCounts {
    pub rescues: u64,
    /// Those that took a server's mirror.
    pub from_mirrors: u64,
    /// The slots that their survivors had missed.
    pub missed: u64,
    /// Those that went ahead although a server was silent.
    pub with_silent: u64,
}

impl RescueCounts {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: Self) {
        self.rescues += other.rescues;
        self.from_mirrors += other.from_mirrors;
        self.missed += other.missed;
        self.with_silent += other.with_silent;
    }
}

impl std::fmt::Display for RescueCounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { rescues, from_mirrors, missed, with_silent } = self;
        write!(
            f,
            "{rescues}, of which {from_mirrors} took {missed} missed slots from mirrors, and \
             {with_silent} lacked a server's answer"
        )
    }
}

/// The member from which the cluster is rescued.
#[derive(Debug)]
struct StaleMember {
    machine: usize,
    journal: CoordinatorDisk,
    /// The machines whose backups were in service when the other coordinators were lost.
    current: Vec<usize>,
}

#[derive(Debug, Default)]
enum RescuePhase {
    /// All coordinators have their directories.
    #[default]
    Before,
    /// The survivor is away.
    Away(StaleMember),
    /// The others are lost.
    Lost(StaleMember),
    Done,
}

#[derive(Debug)]
pub(super) struct RunRescue {
    rng: Rng,
    phase: RescuePhase,
    /// How often the end of the faults was put off while the coordinators had their directories.
    delays: u32,
}

impl RunRescue {
    pub(super) fn draw(options: Options) -> Option<Self> {
        let rng = Rng::new(options.seed).fork(131);
        options.rescue.then_some(Self { rng, phase: RescuePhase::Before, delays: 0 })
    }

    /// Whether random faults must pause. They may be so dense that a wiped coordinator never rejoins.
    pub(super) fn awaits_calm(&self) -> bool {
        self.delays > 0 && matches!(self.phase, RescuePhase::Before)
    }

    /// How long after the first fault the survivor stops.
    pub(super) fn first_delay(&mut self) -> Duration {
        self.rng.micros(0..1_000_000)
    }
}

impl Run {
    /// Takes the next step, and schedules the one after it.
    pub(super) fn step_rescue(&mut self) {
        let Some(mut plan) = self.rescue.take() else { return };
        let rng = &mut plan.rng;
        let (phase, delay) = match std::mem::take(&mut plan.phase) {
            RescuePhase::Before => match self.stop_survivor(rng) {
                Some(survivor) => (RescuePhase::Away(survivor), up_to(rng, &AWAY)),
                None => (RescuePhase::Before, POLL),
            },
            RescuePhase::Away(survivor) => {
                let current = self.backups_in_service();
                self.lose_coordinators(rng);
                (RescuePhase::Lost(StaleMember { current, ..survivor }), up_to(rng, &OUTAGES))
            }
            RescuePhase::Lost(survivor) => match self.try_rescue(rng, &survivor, false) {
                true => (RescuePhase::Done, POLL),
                false => (RescuePhase::Lost(survivor), POLL),
            },
            RescuePhase::Done => (RescuePhase::Done, POLL),
        };
        if !matches!(phase, RescuePhase::Done) {
            self.world.schedule(self.world.events.now() + delay, DriverStep::Rescue);
        }
        self.rescue = Some(RunRescue { phase, ..plan });
    }

    /// Completes the rescue when the faults are to end. Returns how much later they must end for that.
    pub(super) fn finish_rescue(&mut self) -> Option<Duration> {
        let mut plan = self.rescue.take()?;
        let delay = match std::mem::replace(&mut plan.phase, RescuePhase::Done) {
            RescuePhase::Done => None,
            RescuePhase::Lost(survivor) => {
                faults::end(&mut self.world);
                self.try_rescue(&mut plan.rng, &survivor, true);
                Some(AFTERMATH)
            }
            _ if plan.delays == MAX_DELAYS => {
                self.find("the group does not become whole, so no rescue can begin");
                None
            }
            earlier => {
                plan.delays += 1;
                // Faults may keep some coordinator down all the time, or too slow for an election.
                faults::end(&mut self.world);
                self.repair_journal_disks();
                plan.phase = earlier;
                Some(AFTERMATH)
            }
        };
        self.rescue = Some(plan);
        delay
    }

    /// Stops a member, if all coordinators are members, and gives them something to decide.
    fn stop_survivor(&mut self, rng: &mut Rng) -> Option<StaleMember> {
        let machines = Vec::from_iter(self.world.coordinator_machines());
        let is_member = |machine: &usize| {
            self.world.coordinator(*machine).is_some_and(|node| {
                let core = node.core();
                core.node().is_member() && core.state().tables().count() > 0
            })
        };
        // The servers' command lines name only the first coordinators.
        let machine = rng.pick(&machines).filter(|machine| *machine < machines.len())?;
        if !machines.iter().all(is_member) || self.faults.is_wiped(&self.world, machine) {
            return None;
        }
        // A slow disk may not even have the creation of the cluster yet.
        if !self.world.can_rescue_from(machine) {
            return None;
        }
        let journal = self.world.take_journal(machine)?;
        for admin in self.admins.clone() {
            self.world.instruct_admin(admin, |driver| driver.more_rounds(3));
        }
        if rng.percent(60) {
            self.faults.inject(&mut self.world, Fault::KillMaster);
        }
        Some(StaleMember { machine, journal, current: Vec::new() })
    }

    fn backups_in_service(&self) -> Vec<usize> {
        let Some(state) = inspect::recorded(&self.world) else { return Vec::new() };
        let is_in_service = |node: &ServerNode| {
            let found = state.live_server(node.server());
            found.is_ok_and(|found| found.roles.backup && found.state == ServerState::Up)
        };
        let machines = self.world.server_machines();
        machines.filter(|machine| self.world.server(*machine).is_some_and(is_in_service)).collect()
    }

    /// Destroys all coordinators. Sometimes every server dies at the same instant.
    fn lose_coordinators(&mut self, rng: &mut Rng) {
        for machine in Vec::from_iter(self.world.coordinator_machines()) {
            self.world.take_journal(machine);
        }
        self.world.log(format_args!("-- the coordinators are lost"));
        if rng.percent(25) && promise::covers_a_cold_start(&self.world) {
            self.faults.inject(&mut self.world, Fault::KillEverything);
        } else if rng.percent(30) {
            self.faults.inject(&mut self.world, Fault::KillMaster);
        }
    }

    /// Rescues the cluster, unless the operator waits for further servers. Returns whether it happened.
    fn try_rescue(&mut self, rng: &mut Rng, survivor: &StaleMember, is_last_try: bool) -> bool {
        let mut members = vec![survivor.machine];
        if rng.percent(70) {
            members.extend(
                self.world.coordinator_machines().filter(|other| *other != survivor.machine),
            );
        }
        let asked = Vec::from_iter(self.world.server_machines());
        let is_promised =
            survivor.current.iter().any(|machine| self.world.answers_rescue(*machine));
        let rescue = match self.world.plan_rescue(&survivor.journal, &members, &asked) {
            Ok(rescue) if is_last_try || (is_promised && rescue.silent.len() <= 1) => rescue,
            Err(why) if is_last_try => {
                self.find(&format!("the rescue stops although all servers run: {why}"));
                return false;
            }
            _ => return false,
        };
        self.report.rescue.add(RescueCounts {
            rescues: 1,
            from_mirrors: rescue.source.is_some().into(),
            missed: rescue.slot.saturating_sub(rescue.survivor_slot),
            with_silent: (!rescue.silent.is_empty()).into(),
        });
        self.world.carry_out(&rescue);
        self.world.restart_admins_without_lease();
        // A crash of which no server has heard may be lost.
        if let Some(state) = inspect::recorded(&self.world) {
            self.dead.retain(|server, _| state.live_server(*server).is_err());
        }
        self.slot = 0;
        true
    }

    /// Checks that the rescue has lost nothing that a server has acted on.
    pub(super) fn check_no_server_diverged(&mut self) {
        let has_diverged =
            |machine| self.world.server(machine).is_some_and(ServerNode::has_diverged);
        if self.rescue.is_some() && self.world.server_machines().any(has_diverged) {
            self.find("a server has followed a decision that the rescue has lost");
        }
    }
}

/// Draws a time below one of these limits, which are in microseconds.
fn up_to(rng: &mut Rng, limits: &[u64]) -> Duration {
    let limit = *rng.choose(limits);
    rng.micros(0..limit)
}
