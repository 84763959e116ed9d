//! Scenarios of the losses that only an operator may accept.

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{AcceptedLoss, LossKind, Request};

use super::stage::{disk, ensure};
use super::{Played, ScenarioStage};
use crate::network::Direction;
use crate::trace::Lines;
use crate::world::MachineRole;

/// A master whose decided end only one backup had, which has just crashed.
struct LostEnd {
    master: ServerId,
    recovery_master: usize,
}

impl ScenarioStage {
    /// The master crashes while only one of its two backups has its last write. That backup crashes too, as soon as
    /// the end is decided.
    fn lose_decided_end(&mut self, restarts_other_backup: bool) -> Result<LostEnd, String> {
        let recovery_master = self.add_master()?;
        self.write("old", "acknowledged")?;
        let [long, short] = self.backups_of(self.head())[..] else {
            return Err("the head has two backups".into());
        };
        self.cut(self.master, short, Direction::OneWay, 60_000);
        self.begin_write(0, "new", "on one backup");
        self.pass(10);
        let master = self.kill_master();
        self.until("the plan", |stage| {
            stage.state().is_ok_and(|state| state.recoveries().by_master(master).is_some())
        })?;
        self.kill(long);
        if restarts_other_backup {
            self.kill(short);
            self.world.start(short);
        }
        Ok(LostEnd { master, recovery_master })
    }

    fn has_accepted(&self, kinds: &[LossKind]) -> Played {
        let found = Vec::from_iter(self.state()?.losses().records().map(|record| record.kind));
        ensure(found == kinds, &format!("the accepted losses are {kinds:?}, not {found:?}"))
    }
}

/// *The only backup that is left has restarted, and may have come back with less than it had acknowledged.*
pub(super) fn safety_a_shorter_end_is_a_loss_to_accept(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(5, lines)?;
    let LostEnd { master, recovery_master } = stage.lose_decided_end(true)?;
    stage.pass(15_000);
    ensure(!stage.is_served(), "the tablets wait for an operator")?;
    let report = stage.status()?.recoveries.pop().ok_or("the recovery is listed")?;
    ensure(report.phase.contains("only a shorter log is left"), &report.phase)?;
    let loss = report.missing.ok_or("the loss is named")?;
    stage.ask(Request::AcceptLoss(AcceptedLoss { master, loss }))?;
    stage.until_served_by(recovery_master)?;
    stage.has_accepted(&[LossKind::Tail])?;
    stage.reads("old", "acknowledged")
}

pub(super) fn safety_a_backup_that_ran_throughout_proves_a_shorter_end(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(5, lines)?;
    let LostEnd { master, recovery_master } = stage.lose_decided_end(false)?;
    let end_of = |stage: &ScenarioStage| {
        Some(stage.state().ok()?.recoveries().by_master(master)?.end.length)
    };
    let first = end_of(&stage);
    stage.until("a shorter end is decided", |stage| {
        end_of(stage).is_some_and(|end| Some(end) < first)
    })?;
    stage.until_served_by(recovery_master)?;
    stage.has_accepted(&[])?;
    stage.reads("old", "acknowledged")?;
    stage.close()
}

/// *Only one disk has a write, and its server boots late.*
pub(super) fn safety_no_power_loss_is_accepted_unasked_while_a_backup_is_absent(
    lines: Lines,
) -> Played {
    let mut stage = ScenarioStage::on_disks(disk(40), 2, 3, lines)?;
    stage.write("old", "synced")?;
    stage.until_synced()?;
    let [absent, slow] = stage.backups_of(stage.head())[..] else {
        return Err("the head has two backups".into());
    };
    stage.stall_only(&[slow]);
    stage.write("new", "on one disk")?;
    stage.pass(100);
    stage.blackout(0);
    if let MachineRole::Coordinator(config) = &mut stage.world.machines[stage.coordinator].role {
        config.accepts_power_losses = true;
    }
    stage.power_on_without(&[absent]);
    stage.pass(70_000);
    stage.has_accepted(&[])?;
    ensure(!stage.power_losses().is_empty(), "an operator could accept the loss")?;

    stage.world.start(absent);
    stage.until("the leader accepts the loss", ScenarioStage::is_served_by_live_masters)?;
    stage.has_accepted(&[LossKind::PowerFailure])?;
    stage.reads("new", "on one disk")?;
    stage.close()
}
