//! The episodes of a run with disks: plain faults, bad disks, and the stops of machines.

use std::time::Duration;

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::Request;

use super::{PowerKind, PowerPlan};
use crate::crash_points::{CrashPoint, Reached};
use crate::network::{Direction, ProcessId};
use crate::node::{DiskTrouble, SimNode};
use crate::run::standbys::TakeoverStage;
use crate::run::{POLL, Run};
use crate::schedule::DriverStep;
use crate::world::{Death, World};
use crate::{faults, inspect};

/// How long a failure waits for its aim.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it waits for a stage of a takeover, and how often it looks for a ready standby first.
const TAKEOVER_TRIGGER_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_STANDBY_POLLS: u32 = 20;
/// A killed host is mostly declared crashed within this time.
const DETECTION_TIME: Duration = Duration::from_millis(800);

/// How a machine stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stop {
    /// The power goes without warning.
    Sudden,
    /// The server seals, however long that takes.
    Orderly,
    /// The server seals, and the power goes when `--battery` is over.
    OnBattery,
    /// The server begins to seal, and the power goes at once.
    InMidSeal,
}

/// The moment that a failure waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Aim {
    Point(CrashPoint),
    /// A master copies closed segments.
    Healing,
    /// An operator fetches the segments of a snapshot.
    Snapshot,
    /// A standby's takeover reaches this stage.
    Takeover(TakeoverStage),
}

/// A step of the agenda.
#[derive(Clone, Copy, Debug)]
pub(super) enum PowerStep {
    Episode,
    /// The operator looks at the cluster, and stopped servers are restarted.
    Look,
    /// The clients get more work.
    Load,
    PlainFault,
    /// Kills a master whose standby is ready, and targets the takeover. Holds the remaining polls.
    FailOver(u32),
    /// Stops some machines.
    Strike,
    /// The same, if the failure of this episode still waits for its aim.
    GiveUpAim(u32),
    Stop(usize, Stop),
    /// The power of a process goes, if it still runs.
    Off(ProcessId),
    Return(usize),
    Scrap(usize),
    Trouble(usize, Option<DiskTrouble>),
}

impl Run {
    /// Strikes if the run has reached what the next failure waits for.
    pub(in crate::run) fn aim_power(&mut self, points: &[Reached]) {
        let Some(plan) = &mut self.power else { return };
        let world = &mut self.world;
        let mut machines = 0..world.machines.len();
        let is_reached = match plan.aim {
            None | Some(Aim::Takeover(_)) => false,
            Some(Aim::Point(point)) => points.iter().any(|reached| reached.point == point),
            Some(Aim::Healing) => machines.any(|m| world.master(m).is_some_and(|m| m.is_healing())),
            Some(Aim::Snapshot) => {
                machines.any(|m| world.snapshot_taker(m).is_some_and(|taker| taker.is_copying()))
            }
        };
        if is_reached {
            plan.hit_aim(world);
        }
    }

    /// Strikes if the next failure waits for this stage of a takeover.
    pub(in crate::run) fn aim_power_at(&mut self, stage: TakeoverStage) {
        if let Some(plan) =
            self.power.as_mut().filter(|plan| plan.aim == Some(Aim::Takeover(stage)))
        {
            plan.hit_aim(&mut self.world);
        }
    }
}

impl PowerPlan {
    fn hit_aim(&mut self, world: &mut World) {
        self.aim = None;
        self.counts.aimed += 1;
        let most = *self.rng.choose(&[1, 1, 2_000, 30_000]);
        let after = self.rng.micros(0..most);
        self.plan(world, after, PowerStep::Strike);
    }

    pub(super) fn take(&mut self, step: PowerStep, run: &mut Run) {
        let world = &mut run.world;
        match step {
            PowerStep::Episode => self.episode(run),
            PowerStep::Look => {
                faults::restart_stopped(world);
                self.review_losses(run);
                self.plan(&mut run.world, POLL, step);
            }
            PowerStep::Load => self.load(run),
            PowerStep::PlainFault => drop(self.plain_fault(world)),
            PowerStep::FailOver(looks) => self.fail_over(world, looks),
            PowerStep::Strike => self.strike(world),
            PowerStep::GiveUpAim(episode) => {
                if self.aim.take_if(|_| episode == self.episodes).is_some() {
                    self.strike(world);
                }
            }
            PowerStep::Stop(machine, stop) => {
                // SIGTERM also makes a server leave.
                let leaves = stop == Stop::Orderly
                    && run.standbys.is_some()
                    && world.server(machine).is_some()
                    && !is_new(world, machine);
                run.report.standbys.leaves += usize::from(leaves);
                match leaves {
                    true => world.terminate(machine),
                    false => self.stop(world, machine, stop),
                }
            }
            PowerStep::Off(process) => {
                if let Some(machine) = world.machine_of(process) {
                    world.cut_power(machine);
                }
            }
            PowerStep::Return(machine) | PowerStep::Scrap(machine) if world.is_sealing(machine) => {
                self.plan(world, POLL, step);
            }
            PowerStep::Return(machine) => world.start(machine),
            PowerStep::Scrap(machine) => {
                world.cut_power(machine);
                world.scrap(machine);
            }
            PowerStep::Trouble(machine, trouble) => {
                world.change_disk(machine, |disk| disk.trouble = trouble);
            }
        }
    }

    /// Whether machines are still to stop or to return, or disks to recover.
    fn is_busy(&self) -> bool {
        use PowerStep::{GiveUpAim, Load, Look, Off};
        let mut steps = self.agenda.values();
        steps.any(|step| !matches!(step, Look | Load | GiveUpAim(_) | Off(_)))
    }

    fn episode(&mut self, run: &mut Run) {
        let world = &mut run.world;
        // A server that is enlisted and dies before its new directory names it stays away for ever.
        let is_new =
            |machine| world.backup(machine).is_some_and(|backup| backup.cluster().is_none());
        if world.server_machines().any(is_new) {
            return self.plan(world, POLL, PowerStep::Episode);
        }
        if self.episodes == 0 {
            return match self.is_busy() {
                true => self.plan(world, POLL, PowerStep::Episode),
                false => world.schedule(world.events.now(), DriverStep::Quiet),
            };
        }
        self.episodes -= 1;
        let most = *self.rng.choose(&[30_000, 300_000, 1_200_000]);
        let mut lasts = self.rng.micros(1_000..most);
        let loses_host = world.may_degrade && self.rng.percent(60);
        if loses_host {
            lasts += DETECTION_TIME;
            self.kill_host(world, lasts);
        }
        self.plan(world, Duration::ZERO, PowerStep::Load);
        // Writes are under way when the power fails.
        let ahead = self.rng.micros(0..40_000);
        self.plan(world, lasts.saturating_sub(ahead), PowerStep::Load);
        self.trouble_disks(world, lasts);
        if self.kind == PowerKind::BadDisk {
            return self.plan(world, lasts + Duration::from_secs(1), PowerStep::Episode);
        }
        // Machines are scrapped only while all segments have their copies.
        if self.scrapped > 0 {
            return self.plan(world, lasts, PowerStep::Strike);
        }
        for _ in 0..*self.rng.choose(&[0, 0, 1, 2, 5]) {
            let after = self.rng.micros(0..lasts.as_micros() as u64);
            self.plan(world, after, PowerStep::PlainFault);
        }
        if loses_host {
            return self.plan(world, lasts, PowerStep::Strike);
        }
        if world.standby_from.is_some() && self.rng.percent(70) {
            return self.plan(world, lasts, PowerStep::FailOver(MAX_STANDBY_POLLS));
        }
        match self.rng.percent(50) {
            true => self.plan(world, lasts, PowerStep::Strike),
            false => self.take_aim(world),
        }
    }

    fn load(&mut self, run: &mut Run) {
        let world = &mut run.world;
        run.client_pool.fill(world, &run.clients, &run.admins);
        run.client_pool.replace_short_lived(world);
        for client in &run.clients[..2] {
            let steps = self.rng.below(20..150) as usize;
            let process = world.machines[*client].process;
            world.with(process.expect("the first clients stay"), |node, context| {
                if let SimNode::Client(node) = node {
                    node.driver.workload_mut().go_on(steps);
                    node.drive(context);
                }
            });
        }
    }

    /// Chooses what the failure waits for, and kills a server if only that leads there.
    fn take_aim(&mut self, world: &mut World) {
        let has_snapshots = (0..world.machines.len()).any(|m| world.snapshot_taker(m).is_some());
        let aim = match self.rng.below(0..10) {
            0 | 1 => Aim::Healing,
            2 | 3 if has_snapshots => Aim::Snapshot,
            4..8 if self.has_moves => Aim::Point(*self.rng.choose(CrashPoint::kinds().1)),
            _ => Aim::Point(*self.rng.choose(CrashPoint::kinds().0)),
        };
        let is_victim = |machine: &usize| match aim {
            Aim::Healing => world.has_frames(*machine),
            Aim::Point(point) if point < CrashPoint::SourceBegun => {
                world.master(*machine).is_some_and(|master| master.tablets() > 0)
            }
            Aim::Point(_) | Aim::Snapshot | Aim::Takeover(_) => false,
        };
        let victims: Vec<usize> = world.server_machines().filter(is_victim).collect();
        if let Some(victim) = self.rng.pick(&victims).filter(|_| !self.is_busy()) {
            self.kill(world, victim);
        }
        self.aim = Some(aim);
        self.plan(world, TRIGGER_TIMEOUT, PowerStep::GiveUpAim(self.episodes));
    }

    fn fail_over(&mut self, world: &mut World, looks: u32) {
        use TakeoverStage::{Copied, Copying, Replaying};
        let is_ready = |machine: &usize| {
            inspect::has_ready_standby(world, *machine) && !world.is_sealing(*machine)
        };
        let victims = Vec::from_iter(world.server_machines().filter(is_ready));
        match self.rng.pick(&victims) {
            Some(victim) => {
                self.kill(world, victim);
                self.aim =
                    Some(Aim::Takeover(*self.rng.choose(&[Replaying, Copying, Copying, Copied])));
                self.plan(world, TAKEOVER_TRIGGER_TIMEOUT, PowerStep::GiveUpAim(self.episodes));
            }
            None if looks > 0 => self.plan(world, POLL, PowerStep::FailOver(looks - 1)),
            None => self.strike(world),
        }
    }

    fn kill(&mut self, world: &mut World, machine: usize) {
        if let Some(process) = world.machines[machine].process.filter(|_| !is_new(world, machine)) {
            world.kill(process, Death::Kill);
            let after = self.rng.micros(1_000..700_000);
            self.plan(world, after, PowerStep::Return(machine));
        }
    }

    /// Kills the processes of a host. They return shortly before or after `about` has passed.
    fn kill_host(&mut self, world: &mut World, about: Duration) {
        let away = about.mul_f64(0.8) + self.rng.micros(0..1_000_000);
        for machine in world.running_on_host(self.rng.index(world.domains.len())) {
            let may_die = !is_new(world, machine) && !world.is_sealing(machine);
            if let Some(process) = world.machines[machine].process.filter(|_| may_die) {
                world.kill(process, Death::Kill);
                self.plan(world, away, PowerStep::Return(machine));
            }
        }
    }

    fn plain_fault(&mut self, world: &mut World) -> Option<()> {
        let machines = cluster(world);
        let machine = *self.rng.choose(&machines);
        let other = *self.rng.choose(&machines);
        let process = world.machines[machine].process?;
        let time = self.rng.micros(1_000..600_000);
        match self.rng.below(0..6) {
            0 => self.kill(world, machine),
            // A paused process does not seal, so its battery would not last.
            1 if !world.is_sealing(machine) => world.pause(process, time),
            2 if machine != other => {
                let other = world.machines[other].process?;
                let until = world.events.now() + time;
                let direction = *self.rng.choose(&[Direction::OneWay, Direction::Both]);
                world.network.cut(&mut world.events, process, other, direction, until);
            }
            _ => {
                world.log(format_args!("-- connections of process {} break", process.0));
                for connection in world.network.connections_of(process) {
                    if self.rng.percent(50) {
                        world.network.sever(&mut world.events, connection, 0..=2_000);
                    }
                }
            }
        }
        Some(())
    }

    /// Spoils the bad disk. Where tails may be lost anyway, any disks may stall for a moment.
    fn trouble_disks(&mut self, world: &mut World, within: Duration) {
        use DiskTrouble::{Fails, Slow, Stalls};
        let mut troubles = Vec::new();
        if let Some(bad) = self.bad {
            let trouble = *self.rng.choose(&[Slow(10), Slow(100), Stalls, Stalls, Fails]);
            troubles.push((bad, trouble, *self.rng.choose(&[500_000, 6_000_000])));
        }
        if self.kind == PowerKind::Sudden && self.scrapped == 0 && self.rng.percent(40) {
            let percent = *self.rng.choose(&[30, 70, 100]);
            let some = world.server_machines().filter(|m| Some(*m) != self.bad);
            let some = some.filter(|_| self.rng.percent(percent));
            troubles.extend(some.map(|machine| (machine, Stalls, 1_500_000)));
        }
        for (machine, trouble, most) in troubles {
            let begins = self.rng.micros(0..within.as_micros() as u64);
            let ends = begins + self.rng.micros(most / 4..most);
            self.plan(world, begins, PowerStep::Trouble(machine, Some(trouble)));
            self.plan(world, ends, PowerStep::Trouble(machine, None));
        }
    }

    /// Plans the stop and the return of some machines, and the next episode.
    fn strike(&mut self, world: &mut World) {
        let stop = *self.rng.choose(self.stops());
        let (of_servers, of_coordinators) =
            *self.rng.choose(&[(100, 100), (100, 100), (100, 0), (70, 50), (30, 30)]);
        let stagger = *self.rng.choose(&[1, 1, 3_000, 100_000, 700_000]);
        let away = *self.rng.choose(&[20_000, 300_000, 1_500_000]);
        let holds = stop == Stop::Orderly && of_servers == 100 && self.rng.percent(50);
        if let Some(leader) = world.leader().filter(|machine| holds && !world.is_paused(*machine)) {
            world.with_coordinator(leader, |node, context| {
                node.ask(context, &Request::HoldCrashes);
            });
        }
        world.log(format_args!("-- the power fails: {stop:?}"));
        *self.counts.stops.entry(stop).or_default() += 1;
        let mut last = Duration::ZERO;
        for machine in cluster(world) {
            let is_coordinator = inspect::is_coordinator(world, machine);
            if !self.rng.percent(if is_coordinator { of_coordinators } else { of_servers }) {
                continue;
            }
            let stops = self.rng.micros(0..stagger);
            let returns = stops + self.rng.micros(1_000..away);
            last = last.max(returns);
            self.plan(world, stops, PowerStep::Stop(machine, stop));
            if self.scrapped > 0 && inspect::is_backup_only(world, machine) {
                // A new machine takes its place.
                self.scrapped -= 1;
                self.counts.scrapped += 1;
                self.plan(world, returns, PowerStep::Scrap(machine));
                world.add_twin(machine);
            } else {
                self.plan(world, returns, PowerStep::Return(machine));
            }
        }
        self.scrapped = 0;
        let most = *self.rng.choose(&[100_000, 1_000_000, 2_000_000]);
        let next = last + self.rng.micros(0..most);
        self.plan(world, next, PowerStep::Episode);
    }

    fn stop(&mut self, world: &mut World, machine: usize, stop: Stop) {
        if is_new(world, machine) {
            return;
        }
        if stop == Stop::Sudden || inspect::is_coordinator(world, machine) {
            return world.cut_power(machine);
        }
        // Only a process can seal. One that was killed has been restarted by now.
        world.start(machine);
        let Some(process) = world.machines[machine].process else {
            return;
        };
        world.seal(machine);
        let lasts = match stop {
            Stop::Sudden | Stop::Orderly => return,
            Stop::OnBattery => self.options.battery,
            Stop::InMidSeal => {
                let most = *self.rng.choose(&[1_000, 20_000]);
                self.rng.micros(0..most)
            }
        };
        self.plan(world, lasts, PowerStep::Off(process));
    }
}

/// Whether a backup waits for its first id. If it stopped, it would count as away for good, which is
/// a limit in `docs/design/power.md`.
fn is_new(world: &World, machine: usize) -> bool {
    let node = world.server(machine).filter(|node| node.server() == ServerId(0));
    node.and_then(|node| node.backup()).is_some_and(|backup| backup.replaces().is_none())
}

/// The machines of coordinators and servers.
pub(super) fn cluster(world: &World) -> Vec<usize> {
    let coordinators = world.coordinator_machines();
    coordinators.chain(world.server_machines()).collect()
}
