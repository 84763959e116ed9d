//! Scenarios that take a promise of `status` from the function that makes it, and cause that loss.

use ramkeep_monitor::domains::Domains;
use ramkeep_monitor::promise::{Losses, Shortfall};
use ramkeep_wire::coordinator::{Answer, Request, Shortage, ShortageKind};

use super::stage::{ServerPlan, disk, ensure};
use super::{Played, ScenarioStage};
use crate::history::{Invocation, Observed};
use crate::node::DiskTrouble;
use crate::rng::Rng;
use crate::trace::Lines;
use crate::world::Death;

/// The seeds of a family of drawn clusters.
const SEEDS: std::ops::Range<u64> = 0..4;
/// The objects that are written between two polls at the shortages.
const BATCH: usize = 4;

/// The objects of a scenario.
#[derive(Clone, Copy, Debug)]
pub(super) struct Objects {
    pub(super) count: usize,
    pub(super) bytes: usize,
}

pub(super) fn servers_in(domains: &str) -> Vec<ServerPlan> {
    domains.chars().map(ServerPlan::in_domain).collect()
}

impl ScenarioStage {
    /// What `status`, `doctor`, the dashboard and the metrics show.
    pub(super) fn shown_domains(&mut self) -> Result<Domains, String> {
        let status = self.status()?;
        let draining = self.moves()?.draining;
        match (self.ask(Request::Domains)?, self.ask(Request::Copies)?) {
            (Answer::Domains(each), Answer::Copies(copies)) => {
                Ok(Domains::of(&status, &each, &draining, &copies))
            }
            other => Err(format!("expected domains and copies, got {other:?}")),
        }
    }

    /// Writes the objects with these numbers. Returns whether all were taken.
    pub(super) fn write_objects(
        &mut self,
        numbers: std::ops::Range<usize>,
        bytes: usize,
    ) -> Result<bool, String> {
        for number in numbers {
            let write = Invocation::write("x".repeat(bytes));
            let outcome = self.answer(&format!("k{number}"), write)?;
            if !matches!(outcome, Observed::Written { .. }) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn with_objects(plans: &[ServerPlan], objects: Objects, lines: Lines) -> Result<Self, String> {
        let mut stage = Self::of_servers(plans, lines)?;
        let are_taken = stage.write_objects(0..objects.count, objects.bytes)?;
        ensure(are_taken, "the objects fit")?;
        stage.pass(300);
        Ok(stage)
    }

    fn set_draining(&mut self, machine: usize, drains: bool) -> Played {
        let server = self.server_of(machine);
        let answer = self.ask(Request::SetDraining { server, drains })?;
        ensure(answer == Answer::Noted, &format!("it is answered {answer:?}"))
    }

    fn until_drained(&mut self, machine: usize) -> Played {
        self.until("the server is drained", |stage| {
            let backup = stage.world.backup(machine);
            let is_free = |state: &ramkeep_coordinator::State| {
                !state.tables().owners().contains(&stage.server_of(machine))
                    && state.moves().open().next().is_none()
            };
            backup.is_some_and(|backup| backup.stats().used == 0)
                && stage.state().is_ok_and(|state| is_free(&state))
        })
    }

    /// The machines are gone with their frames.
    pub(super) fn destroy(&mut self, machines: &[usize]) {
        for machine in machines {
            self.world.kill(self.process(*machine), Death::PowerLoss);
        }
    }

    /// All objects return, and no loss is accepted.
    pub(super) fn serves_again(&mut self, objects: Objects) -> Played {
        let served = self.until("all is served", Self::is_served_by_live_masters);
        if let Err(why) = served {
            return Err(format!("{why}: {:?}", self.status()?.recoveries));
        }
        let value = "x".repeat(objects.bytes);
        (0..objects.count).try_for_each(|number| self.reads(&format!("k{number}"), &value))?;
        self.no_violations()
    }

    /// New and empty servers replace the machines, and all objects return.
    pub(super) fn outlives(&mut self, machines: &[usize], objects: Objects) -> Played {
        self.destroy(machines);
        self.add_servers(&servers_in("xyz"))?;
        self.serves_again(objects)
    }

    /// The running machines of each domain.
    fn machines_by_domain(&self, domains: &Domains) -> Vec<Vec<usize>> {
        let machines_of = |servers: &Vec<_>| {
            let all = self.backups.iter().copied();
            Vec::from_iter(all.filter(|machine| servers.contains(&self.server_of(*machine))))
        };
        domains.servers.values().map(machines_of).collect()
    }

    /// The shortages that `status` shows.
    pub(super) fn shortages(&self) -> Result<Vec<Shortage>, String> {
        let leader = self.world.coordinator(self.leader()?);
        Ok(leader.ok_or("it runs")?.core().shortages())
    }

    /// Fails unless the reason for which moves wait has this part.
    fn waits_for(&mut self, part: &str) -> Played {
        let why = self.moves()?.obstacle.unwrap_or_default();
        ensure(why.contains(part), &format!("the drain waits for {why:?}"))
    }
}

pub(super) fn safety_a_domain_without_frames_is_not_promised(lines: Lines) -> Played {
    let mut plans = servers_in("aabbc");
    plans[4].frames = 8;
    let objects = Objects { count: 100, bytes: 1_600 };
    let promise = ScenarioStage::of_servers(&plans, lines)?.shown_domains()?.promise;
    ensure(promise.survived.domains == 2, &format!("at first: {promise:?}"))?;
    for first in 0..3 {
        let mut stage = ScenarioStage::with_objects(&plans, objects, lines)?;
        let shown = stage.shown_domains()?;
        let each = stage.machines_by_domain(&shown).into_iter().cycle();
        let lost = each.skip(first).take(shown.promise.survived.domains);
        stage.outlives(&Vec::from_iter(lost.flatten()), objects)?;
        let wanted = Losses { servers: 2, domains: 1 };
        let is_explained = matches!(shown.promise.shortfall, Some(Shortfall::SharedDomain(_)));
        ensure(
            shown.promise.survived == wanted && is_explained,
            &format!("the promise is {:?}", shown.promise),
        )?;
    }
    Ok(())
}

pub(super) fn safety_a_crashed_backup_is_no_copy(lines: Lines) -> Played {
    let objects = Objects { count: 40, bytes: 800 };
    let mut stage = ScenarioStage::new(2, lines)?;
    stage.write_objects(0..objects.count, objects.bytes)?;
    ensure(stage.shown_domains()?.promise.survived.servers == 2, "there are three copies")?;
    // The new backup has no replica yet, and the master can neither give it one nor count again.
    let crashed = stage.server_of(stage.backups[0]);
    stage.world.add_twin(stage.backups[0]);
    stage.pass(100);
    stage.destroy(&[stage.backups[0]]);
    stage.until("the crash is decided", |stage| {
        stage.state().is_ok_and(|state| state.live_server(crashed).is_err())
    })?;
    stage.pause(stage.master, std::time::Duration::from_millis(300));
    let promise = stage.shown_domains()?.promise;
    ensure(promise.survived.servers == 1, &format!("after the crash: {promise:?}"))?;
    stage.pass(2_000);
    let promise = stage.shown_domains()?.promise;
    ensure(promise.survived.servers == 2, &format!("after healing: {promise:?}"))?;
    stage.outlives(&[stage.master, stage.backups[1]], objects)
}

pub(super) fn safety_a_drained_server_is_no_room_for_a_recovery(lines: Lines) -> Played {
    let mut plans = servers_in("abcd");
    plans.iter_mut().for_each(|plan| plan.segments = 30);
    let mut stage = ScenarioStage::of_servers(&plans, lines)?;
    stage.add_servers(&servers_in("e"))?;
    let drained = stage.backups[4];
    stage.set_draining(drained, true)?;
    stage.until_drained(drained)?;
    let advice = format!("`ramkeep undrain {}`", stage.server_of(drained));
    let objects = Objects { count: stage.fill()?.len(), bytes: 800 };
    stage.pass(300);
    let shortages = stage.status()?.shortages;
    let warning = shortages.iter().find(|shortage| shortage.kind == ShortageKind::Memory);
    let warning = warning.ok_or("room is promised that no recovery uses")?;
    ensure(warning.text.contains(&advice), &warning.text)?;
    let mut machines = stage.backups.iter().copied();
    let fullest = machines.find(|machine| stage.server_of(*machine) == warning.server);
    stage.destroy(&Vec::from_iter(fullest));
    stage.pass(3_000);
    let recoveries = stage.status()?.recoveries;
    let is_explained =
        recoveries.iter().any(|recovery| recovery.stuck && recovery.phase.contains(&advice));
    ensure(is_explained, &format!("the recoveries are {recoveries:?}"))?;
    stage.set_draining(drained, false)?;
    stage.serves_again(objects)
}

/// Four to six servers in up to four domains. Some have few frames.
fn draw_servers(rng: &mut Rng) -> Vec<ServerPlan> {
    let domains = rng.below(1..5);
    let draw = |number| ServerPlan {
        domain: char::from(b'a' + rng.below(0..domains) as u8),
        frames: match number >= 3 && rng.percent(50) {
            true => rng.below(6..14) as u32,
            false => rng.below(60..120) as u32,
        },
        segments: rng.below(22..32),
    };
    (0..4 + domains % 3).map(draw).collect()
}

/// Takes this many of `all`, at random.
fn draw_some<T>(rng: &mut Rng, mut all: Vec<T>, count: usize) -> Vec<T> {
    let take = |_| all.swap_remove(rng.index(all.len()));
    (0..count).map(take).collect()
}

pub(super) fn safety_drawn_clusters_survive_the_promised_losses(lines: Lines) -> Played {
    let play = |seed| {
        let mut rng = Rng::new(seed);
        let plans = draw_servers(&mut rng);
        let objects = Objects { count: rng.below(20..60) as usize, bytes: 1_600 };
        let mut stage = ScenarioStage::with_objects(&plans, objects, lines)?;
        // The promise is taken while copies are on their way.
        match rng.below(0..3) {
            0 => stage.add_servers(&servers_in("e"))?,
            1 => stage.set_draining(stage.backups[plans.len() - 1], true)?,
            _ => {}
        }
        stage.pass(rng.below(0..200));
        let shown = stage.shown_domains()?;
        let Losses { servers, domains } = shown.promise.survived;
        let lost = match domains > 0 && rng.percent(70) {
            true => draw_some(&mut rng, stage.machines_by_domain(&shown), domains).concat(),
            false => draw_some(&mut rng, stage.backups.clone(), servers),
        };
        stage.outlives(&lost, objects)
    };
    SEEDS.into_iter().try_for_each(|seed| play(seed).map_err(|why| format!("seed {seed}: {why}")))
}

/// Writes batches until there are `most` objects, or `status` shows a shortage for the loss of one
/// server. Returns the stage, and the most objects that were there without one.
fn fill_while_promised(
    seed: u64,
    most: usize,
    lines: Lines,
) -> Result<(ScenarioStage, Objects), String> {
    let mut rng = Rng::new(seed);
    let mut plans = draw_servers(&mut rng);
    // With even seeds memory runs short first.
    if seed.is_multiple_of(2) {
        plans.iter_mut().for_each(|plan| plan.frames = 256);
    }
    let drains = rng.percent(50);
    plans.extend(drains.then(|| ServerPlan::in_domain('a')));
    let mut stage = ScenarioStage::of_servers(&plans, lines)?;
    if let Some(last) = stage.backups.last().copied().filter(|_| drains) {
        stage.set_draining(last, true)?;
        stage.until_drained(last)?;
    }
    let mut objects = Objects { count: 0, bytes: rng.below(1_000..4_200) as usize };
    while objects.count < most {
        let are_taken = stage.write_objects(objects.count..objects.count + BATCH, objects.bytes)?;
        stage.pass(60);
        if !are_taken || stage.shortages()?.iter().any(|shortage| !shortage.text.contains("domain"))
        {
            break;
        }
        objects.count += BATCH;
    }
    Ok((stage, objects))
}

pub(super) fn safety_drawn_clusters_recover_in_the_promised_room(lines: Lines) -> Played {
    let play = |seed| {
        let (_, most) = fill_while_promised(seed, usize::MAX, lines)?;
        ensure(most.count > 0, "a nearly empty cluster has room")?;
        let (mut stage, objects) = fill_while_promised(seed, most.count, lines)?;
        let machines = stage.backups.iter().copied();
        let fullest = machines.max_by_key(|machine| stage.objects(*machine));
        stage.destroy(&Vec::from_iter(fullest));
        stage.serves_again(objects)
    };
    SEEDS.into_iter().try_for_each(|seed| play(seed).map_err(|why| format!("seed {seed}: {why}")))
}

pub(super) fn drain_to_a_stalled_disk_refuses_no_write(lines: Lines) -> Played {
    let mut stage = ScenarioStage::on_disks(disk(0), 2, 3, lines)?;
    stage.write("x", "old")?;
    let holders = stage.backups_of(stage.head());
    let spare =
        *stage.backups.iter().find(|machine| !holders.contains(machine)).ok_or("one is spare")?;
    stage.stall_only(&[spare]);
    stage.set_draining(holders[0], true)?;
    let is_on_spare = |stage: &ScenarioStage| stage.backups_of(stage.head()).contains(&spare);
    stage.until("the head moves", is_on_spare)?;
    stage.set_draining(holders[0], false)?;
    stage.pass(800);
    ensure(!is_on_spare(&stage), "the stalled backup is replaced without a back-off")?;
    stage.write("x", "new")?;
    stage.stall_only(&[]);
    stage.close()
}

pub(super) fn drain_says_that_it_lacks_backups(lines: Lines) -> Played {
    let objects = Objects { count: 40, bytes: 800 };
    let mut stage = ScenarioStage::with_objects(&servers_in("abcd"), objects, lines)?;
    let draining = stage.backups[3];
    stage.set_draining(draining, true)?;
    stage.destroy(&[stage.backups[0]]);
    stage.serves_again(objects)?;
    stage.pass(4_000);
    stage.waits_for("fewer than 2 other servers with a backup")?;
    stage.add_servers(&servers_in("e"))?;
    stage.until_drained(draining)?;
    stage.pass(200);
    ensure(stage.moves()?.obstacle.is_none(), "nothing waits")
}

pub(super) fn drained_backup_stands_in_for_one_whose_disk_fails(lines: Lines) -> Played {
    let mut stage = ScenarioStage::on_disks(disk(0), 2, 3, lines)?;
    stage.write("x", "old")?;
    stage.set_draining(stage.backups[2], true)?;
    stage.until_drained(stage.backups[2])?;
    // The master closes its connection to that backup.
    stage.pass(4_000);
    stage.world.change_disk(stage.backups[0], |disk| disk.trouble = Some(DiskTrouble::Fails));
    stage.write("x", "new")?;
    stage.pass(4_000);
    stage.write("x", "newer")?;
    stage.waits_for("fewer than 2 other servers with a backup")
}

pub(super) fn drain_says_that_it_lacks_frames(lines: Lines) -> Played {
    let mut plans = servers_in("abcd");
    plans[2].frames = 8;
    let objects = Objects { count: 80, bytes: 1_600 };
    let mut stage = ScenarioStage::with_objects(&plans, objects, lines)?;
    let draining = stage.backups[3];
    stage.set_draining(draining, true)?;
    stage.pass(2_000);
    let small = stage.server_of(stage.backups[2]);
    stage.waits_for(&format!("server {small} is short of frames"))?;
    stage.add_servers(&servers_in("e"))?;
    stage.until_drained(draining)?;
    stage.serves_again(objects)
}
