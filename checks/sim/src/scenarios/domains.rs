//! Scenarios of failure domains, copysets, and clusters with many servers.

use ramkeep_master::replication::COPYSET_SIZE;
use ramkeep_wire::coordinator::{Request, Roles};

use super::stage::ensure;
use super::{Played, ScenarioStage};
use crate::faults::flip;
use crate::network::Direction;
use crate::trace::Lines;
use crate::world::{Death, MachineRole};

const BACKUP: Roles = Roles { master: false, backup: true };
const FRAMES: u32 = 64;
const MEMORY: u64 = 480 << 10;

/// What the leader may send for each living server when one joins or crashes: envelopes and bytes.
const COST_OF_A_CHANGE: (u64, u64) = (12, 1_200);

impl ScenarioStage {
    /// The machines in the same domain as `machine`.
    fn rack_of(&self, machine: usize) -> Vec<usize> {
        let domain = |machine: usize| match &self.world.machines[machine].role {
            MachineRole::Server(config) => config.domain.as_ref(),
            _ => None,
        };
        let all = self.world.server_machines();
        all.filter(|other| domain(*other) == domain(machine)).collect()
    }

    fn add_backup(&mut self) {
        let backup = self.world.add_server(BACKUP, FRAMES, MEMORY);
        self.backups.push(backup);
    }

    /// Adds a backup in a second domain, and waits until the master would use it.
    fn add_late_domain(&mut self) -> Played {
        self.world.domains = vec!["late".to_owned()];
        self.add_backup();
        self.until("the master sees the domain", |stage| stage.lacking() > 0)
    }

    fn lacking(&self) -> u32 {
        let master = self.world.master(self.master);
        master.map_or(u32::MAX, |master| master.stats().under_replicated)
    }

    fn fill_segments(&mut self, count: usize) -> Played {
        self.write("old", "kept")?;
        (0..count).try_for_each(|_| self.roll())
    }

    /// The master's whole domain loses power, and another master serves its keys.
    fn outlives_its_rack(&mut self) -> Played {
        for machine in self.rack_of(self.master) {
            self.world.kill(self.process(machine), Death::PowerLoss);
        }
        self.reads("old", "kept")
    }

    /// The envelopes and bytes that the leader sends in `seconds` from the start of `act`.
    fn leader_sends(&mut self, seconds: u64, act: impl FnOnce(&mut Self)) -> (u64, u64) {
        let leader = self.process(self.coordinator);
        let began = self.now();
        let before = self.world.network.sent[&leader];
        act(self);
        self.pass_us((began.0 + seconds * 1_000_000).saturating_sub(self.now().0));
        let after = self.world.network.sent[&leader];
        (after.0 - before.0, after.1 - before.1)
    }
}

pub(super) fn safety_any_two_of_three_domains_may_be_lost(lines: Lines) -> Played {
    let mut stage = ScenarioStage::in_domains(3, 8, lines)?;
    stage.fill_segments(12)?;
    for other in stage.backups.clone() {
        let down = [stage.rack_of(stage.master), stage.rack_of(other)].concat();
        stage.survives(&down)?;
    }
    stage.add_master()?;
    stage.outlives_its_rack()
}

pub(super) fn safety_copies_spread_to_a_domain_that_comes_late(lines: Lines) -> Played {
    let mut stage = ScenarioStage::in_domains(1, 3, lines)?;
    stage.fill_segments(8)?;
    ensure(stage.lacking() == 0, "one domain is all that there is")?;
    stage.add_late_domain()?;
    // No move leaves fewer than k copies, or keeps a write waiting.
    for round in 0.. {
        stage.survives_and(&[], 1)?;
        stage.write("new", &round.to_string())?;
        ensure(round < 1_000, "the copies spread")?;
        if stage.lacking() == 0 && round > 100 {
            break;
        }
    }
    stage.survives(&stage.rack_of(stage.master))?;
    stage.close()
}

/// *A better domain comes while a replica is on its way to a newcomer. The master takes the replica
/// from the newcomer and gives it back, for ever.*
pub(super) fn safety_a_replica_that_went_to_a_newcomer_spreads_too(lines: Lines) -> Played {
    let mut stage = ScenarioStage::in_domains(1, 3, lines)?;
    stage.ask(Request::SetBalancing(true))?;
    stage.fill_segments(12)?;
    stage.add_backup();
    let newcomer = stage.backups[3];
    stage.until("the newcomer gets a replica", |stage| {
        stage.world.backup(newcomer).is_some_and(|backup| backup.stats().used > 0)
    })?;
    stage.cut(stage.master, newcomer, Direction::Both, 50);
    stage.add_late_domain()?;
    stage.until("the copies spread", |stage| stage.lacking() == 0)?;
    stage.pass(100);
    stage.survives(&stage.rack_of(stage.master))?;
    stage.close()
}

/// *A bit flips on the only backup of a domain. The master avoids that backup and yet wants its
/// domain, so it copies the segment for ever.*
pub(super) fn safety_a_damaged_replica_is_replaced_in_its_domain(lines: Lines) -> Played {
    let mut stage = ScenarioStage::in_domains(1, 3, lines)?;
    let first = stage.head();
    stage.fill_segments(2)?;
    stage.add_late_domain()?;
    stage.until("the copies spread", |stage| stage.lacking() == 0)?;
    stage.pass(100);
    let master = stage.master_id();
    flip(&mut stage.world, stage.backups[3], master, first, &[(100, 3)]);
    stage.until("the damage is found", |stage| {
        let report = stage.world.server(stage.master).and_then(|node| node.master());
        report.is_some_and(|master| !master.heartbeat().damaged.is_empty())
    })?;
    stage.pass(100);
    ensure(stage.lacking() == 0, "the copies have spread again")?;
    stage.survives(&stage.rack_of(stage.master))?;
    stage.close()
}

pub(super) fn copyset_replicas_leave_the_backups_that_drop_out(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(6, lines)?;
    stage.fill_segments(12)?;
    // This one comes back under a new id, with replicas that nobody needs.
    let restarted = stage.backups[0];
    (0..4 * COPYSET_SIZE).for_each(|_| stage.add_backup());
    stage.kill(restarted);
    stage.pass(700);
    stage.world.start(restarted);
    stage.roll()?;
    stage.pass(3_000);
    let master = stage.world.master(stage.master).ok_or("it runs")?;
    ensure(master.backups().len() == COPYSET_SIZE, "the others are let go")?;
    let backups = stage.backups.iter().filter_map(|m| stage.world.backup(*m));
    let frames: u32 = backups.map(|backup| backup.stats().used).sum();
    ensure(frames == 2 * master.stats().segments, "no frame is left behind")?;
    stage.survives_and(&[], 1)?;
    stage.close()
}

pub(super) fn copyset_grows_when_its_frames_run_short(lines: Lines) -> Played {
    // With one frame each, the heads need more than the first copyset has.
    [1, 2].into_iter().try_for_each(|frames| fill_copyset(frames, lines))
}

fn fill_copyset(frames: u32, lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_frames(frames, 2 * COPYSET_SIZE, lines)?;
    let links = |stage: &ScenarioStage| Some(stage.world.master(stage.master)?.backups().len());
    for _ in 0..28 {
        stage.roll()?;
        stage.pass(100);
    }
    ensure(links(&stage) == Some(2 * COPYSET_SIZE), "the master uses all backups")?;
    stage.close()
}

pub(super) fn safety_a_change_costs_bytes_in_proportion_to_the_servers(lines: Lines) -> Played {
    a_rack_is_lost(40, 8, lines).map(drop)
}

/// Boots this many servers, adds one, kills one, and cuts the power of a rack. Returns what that cost.
///
/// # Errors
/// If data is lost, or a cost is above its bound.
pub fn a_rack_is_lost(servers: usize, racks: usize, lines: Lines) -> Result<String, String> {
    let mut stage = ScenarioStage::in_domains(racks, 2, lines)?;
    let add = |stage: &mut ScenarioStage| stage.world.add_server(Roles::BOTH, FRAMES, MEMORY);
    let added: Vec<usize> = (3..servers).map(|_| add(&mut stage)).collect();
    stage.pass(2_500);
    let state = stage.state()?;
    let ready = state.servers().iter().filter(|(_, server)| server.is_ready_master());
    ensure(ready.count() == added.len() + 1, "all servers are up")?;
    stage.fill_segments(8)?;

    let quiet = stage.leader_sends(1, |_| {});
    let n = servers as u64;
    let rack = stage.rack_of(stage.master).len() as u64;
    let mut report = format!("{servers} servers; a quiet second: {quiet:?} envelopes and bytes");
    let mut check = |what: &str, (changes, seconds): (u64, u64), sent: (u64, u64)| {
        let extra =
            (sent.0.saturating_sub(seconds * quiet.0), sent.1.saturating_sub(seconds * quiet.1));
        report += &format!("; {what}: {extra:?} more");
        let most = (COST_OF_A_CHANGE.0 * n * changes, COST_OF_A_CHANGE.1 * n * changes);
        let is_cheap = extra.0 <= most.0 && extra.1 <= most.1;
        ensure(is_cheap, &format!("{what} costs {extra:?}, at most {most:?}"))
    };
    check("a join", (1, 1), stage.leader_sends(1, |stage| _ = add(stage)))?;
    let mut lost = Ok(());
    let victim = added.iter().find(|machine| !stage.rack_of(stage.master).contains(machine));
    let victim = *victim.ok_or("there are several racks")?;
    check("a crash", (1, 1), stage.leader_sends(1, |stage| stage.kill(victim)))?;
    let sent = stage.leader_sends(3, |stage| lost = stage.outlives_its_rack());
    lost?;
    check("a rack", (rack, 3), sent)?;

    let masters = added.iter().filter_map(|machine| stage.world.master(*machine));
    let links = masters.map(|master| master.backups().len()).max().unwrap_or(0);
    ensure(links <= COPYSET_SIZE + 4, "masters use few backups")?;
    stage.write("new", "after the loss")?;
    stage.no_violations()?;
    Ok(format!("{report}; at most {links} backups for a master"))
}
