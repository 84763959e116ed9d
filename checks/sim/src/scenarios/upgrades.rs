//! Upgrades: a cluster of the latest release, its processes replaced, and the raise of its version.

use ramkeep_wire::coordinator::Roles;
use ramkeep_wire::{ProtocolVersion, ServerId};

use super::Played;
use super::group::works_for;
use super::stage::{ScenarioStage, ensure};
use crate::trace::Lines;

const OLD: ProtocolVersion = ProtocolVersion::OLDEST;
const NEW: ProtocolVersion = ProtocolVersion::NEWEST;

impl ScenarioStage {
    /// Restarts processes with `release`, each once the cluster is well again.
    fn replace(&mut self, machines: &[usize], release: ProtocolVersion) -> Played {
        for machine in machines {
            self.kill(*machine);
            self.world.machines[*machine].release = release;
            self.world.start(*machine);
            self.pass(1_500);
            self.is_sound()?;
        }
        Ok(())
    }

    fn follower(&self) -> Result<usize, String> {
        let leader = self.leader()?;
        let follower = self.coordinators.iter().copied().find(|machine| *machine != leader);
        follower.ok_or_else(|| "nobody follows".to_owned())
    }

    fn servers(&self) -> Vec<usize> {
        self.world.server_machines().collect()
    }

    fn replace_all(&mut self, release: ProtocolVersion) -> Played {
        self.replace(&self.coordinators.clone(), release)?;
        self.replace(&self.servers(), release)
    }

    fn is_sound(&self) -> Played {
        self.group_is_sound().and(self.no_violations())
    }

    /// Asks to finish the upgrade. The cluster must then be at `expected`.
    fn finish(&mut self, expected: ProtocolVersion) -> Played {
        self.world.ask_to_finish().ok_or("no new build leads")?;
        self.pass(500);
        self.is_sound()?;
        let version = self.world.cluster_version();
        ensure(version == expected, &format!("the cluster is at version {version}"))
    }

    /// Starts one more backup, of the old release.
    fn add_old_server(&mut self) -> usize {
        let master = false;
        let backup = true;
        self.world.releases.usual = OLD;
        self.world.add_server(Roles { master, backup }, 16, 0)
    }

    fn is_refused(&self, machine: usize) -> Played {
        let node = self.world.server(machine).ok_or("the server is gone")?;
        let is_refused = node.stopped() && node.server() == ServerId(0);
        ensure(is_refused, "an old server is not refused")
    }

    /// Makes every decision take about 100 ms.
    fn slow_down_decisions(&mut self) {
        self.world.with_coordinator(self.coordinator, |node, _| node.disk_mut().slow_down(200));
    }

    /// Makes and drops enough tables for several snapshots.
    fn change_tables(&mut self) -> Played {
        let admin = self.add_admin(20, 0);
        self.until_admin_is_idle(admin, "tables are made and dropped")?;
        self.is_sound()
    }
}

/// An old cluster whose processes all run the new release. Its clients are old.
fn replaced(group: u32, lines: Lines) -> Result<ScenarioStage, String> {
    let mut stage = ScenarioStage::of_release(OLD, group, lines)?;
    stage.write("k0", "old")?;
    stage.replace_all(NEW)?;
    Ok(stage)
}

/// The leader is new and one follower is old, or silent. A raise would stop that follower for good.
pub(super) fn safety_no_raise_while_a_coordinator_is_old_or_silent(lines: Lines) -> Played {
    let mut stage = replaced(3, lines)?;
    let follower = stage.follower()?;
    stage.kill(follower);
    stage.pass(10);
    stage.finish(OLD)?;
    stage.world.machines[follower].release = OLD;
    stage.world.start(follower);
    stage.pass(500);
    stage.finish(OLD)?;
    stage.replace(&[follower], NEW)?;
    stage.finish(NEW)?;
    stage.close()
}

/// New leaders enlist servers, make tables and take snapshots. The old release reads all of that,
/// and comes to the same state.
pub(super) fn safety_the_old_release_takes_back_what_the_new_one_wrote(lines: Lines) -> Played {
    let mut stage = replaced(3, lines)?;
    stage.change_tables()?;
    let follower = stage.follower()?;
    stage.replace(&[follower], OLD)?;
    stage.replace(&[stage.backups[0]], NEW)?;
    stage.change_tables()?;
    stage.replace_all(OLD)?;
    works_for(&mut stage, 500)?;
    stage.close()
}

/// Every coordinator starts again from a snapshot that was taken after the raise.
pub(super) fn safety_a_raise_outlives_snapshots_and_restarts(lines: Lines) -> Played {
    let mut stage = replaced(3, lines)?;
    stage.finish(NEW)?;
    stage.change_tables()?;
    stage.replace(&stage.coordinators.clone(), NEW)?;
    let late = stage.add_old_server();
    stage.pass(1_000);
    stage.is_refused(late)?;
    stage.close()
}

/// One server is old. After the raise it returns with its directory, and is refused.
pub(super) fn safety_no_raise_while_a_server_is_old_and_no_old_server_after(
    lines: Lines,
) -> Played {
    let mut stage = replaced(1, lines)?;
    let backup = stage.backups[0];
    stage.replace(&[backup], OLD)?;
    stage.finish(OLD)?;
    stage.replace(&[backup], NEW)?;
    stage.finish(NEW)?;
    stage.replace(&[backup], OLD)?;
    stage.is_refused(backup)?;
    stage.replace(&[backup], NEW)?;
    works_for(&mut stage, 500)?;
    stage.close()
}

/// An old server's enlistment is proposed, and not yet decided, when the leader checks the servers.
pub(super) fn safety_an_old_server_that_enlists_first_voids_the_raise(lines: Lines) -> Played {
    let mut stage = replaced(1, lines)?;
    stage.slow_down_decisions();
    let list = stage.state()?.list_version();
    let early = stage.add_old_server();
    stage.pass(20);
    ensure(stage.state()?.list_version() == list, "it is decided already")?;
    stage.finish(OLD)?;
    ensure(stage.server_of(early) != ServerId(0), "it has not joined")?;
    stage.close()
}

/// An old server asks to enlist while the raise is proposed, and not yet decided.
pub(super) fn safety_an_old_server_that_enlists_behind_the_raise_is_refused(
    lines: Lines,
) -> Played {
    let mut stage = replaced(1, lines)?;
    stage.slow_down_decisions();
    stage.world.ask_to_finish().ok_or("no new build leads")?;
    let late = stage.add_old_server();
    stage.pass(2_000);
    stage.is_sound()?;
    ensure(stage.world.cluster_version() == NEW, "the raise is lost")?;
    stage.is_refused(late)?;
    stage.close()
}

/// Old clients keep their connections through the raise, and others come after it.
pub(super) fn safety_old_clients_are_sent_nothing_new(lines: Lines) -> Played {
    let mut stage = replaced(3, lines)?;
    stage.finish(NEW)?;
    stage.change_tables()?;
    works_for(&mut stage, 500)?;
    stage.close()
}
