//! The rules that keep a commit in one phase whole, and the placement that makes it possible.

use ramkeep_wire::coordinator::{Answer, Request};

use super::stage::{disk, ensure};
use super::{Played, ScenarioStage};
use crate::history::{Invocation, Observed};
use crate::network::Direction;
use crate::trace::Lines;

/// Keys that are written together. Each half of the hashes has some.
const KEYS: usize = 12;
/// No sync is due within a scenario, unless it is asked for.
const LONG_SYNC_INTERVAL: u64 = 600_000;

impl ScenarioStage {
    fn begin_writing_all(&mut self) {
        (0..KEYS).for_each(|key| self.begin_write(1, &format!("part{key}"), "new"));
    }

    /// Checks that all keys exist, or none.
    fn has_all_or_none(&mut self) -> Played {
        let mut found = 0;
        for key in (0..KEYS).map(|key| format!("part{key}")) {
            self.begin(0, &key, Invocation::Read);
            self.until("a read is answered", |stage| stage.answered(&key))?;
            found += usize::from(matches!(self.last(&key).outcome, Observed::Found { .. }));
        }
        ensure(found % KEYS == 0, &format!("{found} of {KEYS} keys are left"))
    }

    /// Kills the master and the writing client while only the first backup has the keys. Then the first of two
    /// partitions is recovered, and the other is not. Returns the backups, and the stalled recovery master.
    fn recover_one_half(&mut self, is_second_down: bool) -> Result<([usize; 2], usize), String> {
        let [first, second] = [self.add_master()?, self.add_master()?];
        // The leader sizes the partitions by the last heartbeat.
        self.overwrite(16, 16)?;
        self.pass(300);
        let [long, short] = self.backups_of(self.head())[..] else {
            return Err("the head has two backups".into());
        };
        self.begin_write(1, "lease", "");
        self.until("the client has a lease", Self::idle)?;
        self.cut(self.master, short, Direction::OneWay, 60_000);
        self.begin_writing_all();
        self.pass(10);
        self.kill(self.clients[1]);
        self.clients.truncate(1);
        let dead = self.kill_master();
        if is_second_down {
            self.kill(short);
        }
        self.until("the plan", |stage| {
            stage.state().is_ok_and(|state| state.recoveries().by_master(dead).is_some())
        })?;
        for backup in
            self.backups.clone().into_iter().filter(|backup| !is_second_down || *backup != short)
        {
            self.cut(second, backup, Direction::OneWay, 60_000);
        }
        let owner = self.server_of(first);
        self.until("one half is recovered", |stage| {
            stage.state().is_ok_and(|state| state.tables().owners().contains(&owner))
        })?;
        ensure(self.state()?.tables().lost().next().is_some(), "the other half waits")?;
        Ok(([long, short], second))
    }

    fn owners(&self) -> usize {
        self.state().map_or(0, |state| state.tables().owners().len())
    }
}

pub(super) fn safety_all_backups_get_the_end_before_a_partition_is_served(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_small_partitions(5, lines)?;
    let ([long, _], stalled) = stage.recover_one_half(false)?;
    stage.kill(long);
    stage.kill(stalled);
    stage.until("both halves are served", ScenarioStage::is_served)?;
    stage.has_all_or_none()?;
    stage.reads("part0", "new")
}

pub(super) fn safety_a_second_end_is_a_loss_to_accept(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_small_partitions(5, lines)?;
    let ([long, short], stalled) = stage.recover_one_half(true)?;
    stage.kill(long);
    stage.kill(stalled);
    stage.world.start(short);
    stage.pass(15_000);
    let status = stage.status()?;
    let names_it = status
        .recoveries
        .iter()
        .any(|report| report.missing.is_some() && report.phase.contains("torn"));
    ensure(names_it, &format!("the loss is named: {:?}", status.recoveries))?;
    stage.world.start(long);
    stage.until("both halves are served", ScenarioStage::is_served)?;
    stage.has_all_or_none()
}

pub(super) fn safety_a_move_waits_for_the_disks_of_its_source(lines: Lines) -> Played {
    let mut stage = ScenarioStage::on_disks(disk(LONG_SYNC_INTERVAL), 1, 6, lines)?;
    let source_disks = stage.backups_of(stage.head());
    let target = loop {
        let target = stage.add_master()?;
        let master = stage.world.master(target).ok_or("the target runs")?;
        let head = master.store().writer().log().head();
        if !master.backups_of(head).contains(&stage.server_of(source_disks[0])) {
            break target;
        }
    };
    stage.begin_writing_all();
    stage.until("the writes are answered", ScenarioStage::idle)?;
    let id = stage.begin_move(stage.quarters(0, 1), stage.master, target)?;
    stage.until_moved(id)?;
    stage.blackout(0);
    stage.comes_back()?;
    stage.has_all_or_none()
}

pub(super) fn together_a_table_is_gathered_until_it_outgrows_its_master(lines: Lines) -> Played {
    let mut stage = ScenarioStage::balancing(3, lines)?;
    let other = stage.add_master()?;
    let name = stage.state()?.table(stage.table()).ok_or("the table exists")?.table.name.clone();
    stage.ask(Request::SetTogether { name: name.clone(), is_together: true })?;
    let value = ".".repeat(900);
    (0..40).try_for_each(|key| stage.write(&format!("k{key}"), &value))?;
    stage.pass(2_000);
    let report = stage.moves()?;
    ensure(report.moves.is_empty() && report.is_even, "balancing leaves the table alone")?;

    let id = stage.begin_move(stage.quarters(3, 3), stage.master, other)?;
    stage.until_moved(id)?;
    stage.until("the table is gathered", |stage| stage.owners() == 1)?;
    stage.ask(Request::SetDraining { server: stage.master_id(), drains: true })?;
    stage.until_served_by(other)?;
    stage.ask(Request::SetDraining { server: stage.master_id(), drains: false })?;
    ensure(
        stage.ask(Request::Together)? == Answer::Together(vec![name]),
        "it is still kept together",
    )?;

    (40..150).try_for_each(|key| stage.write(&format!("k{key}"), &value))?;
    stage.until("the table is spread", |stage| stage.owners() == 2)?;
    ensure(stage.ask(Request::Together)? == Answer::Together(Vec::new()), "it is spread for good")?;
    stage.close()
}
