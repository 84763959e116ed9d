//! Scenarios in which a table begins on one master, and spreads.

use std::time::Duration;

use ramkeep_master::core::Master;
use ramkeep_wire::coordinator::{Request, Roles};
use ramkeep_wire::placement::{Placement, SpreadCause};

use super::stage::{SEGMENT, ensure};
use super::{Played, ScenarioStage};
use crate::network::Direction;
use crate::trace::Lines;

impl ScenarioStage {
    /// Three masters, of which the first keeps the table. Returns the machines of the others too.
    fn with_table_on_one_of_three(lines: Lines) -> Result<(Self, [usize; 2]), String> {
        let mut stage = Self::placing(3, lines)?;
        let others = [stage.add_master()?, stage.add_master()?];
        stage.overwrite(30, 30)?;
        stage.pass(1_000);
        let report = stage.moves()?;
        ensure(report.moves.is_empty() && report.is_even, "balancing leaves a small table alone")?;
        ensure(stage.placement() == Some(Placement::OneMaster), "it lies on one master")?;
        Ok((stage, others))
    }

    fn placement(&self) -> Option<Placement> {
        self.state().ok()?.placements().of(self.table())
    }

    fn until_spread(&mut self, cause: SpreadCause, masters: usize) -> Played {
        self.until("the table is spread", |stage| {
            stage.placement() == Some(Placement::Spread(cause)) && stage.is_served()
        })?;
        // A master that restarts after the spread gets its part from balancing.
        self.until("each master has a part", |stage| {
            stage.state().is_ok_and(|state| state.tables().owners().len() == masters)
        })
    }

    fn reads_back(&mut self, count: usize) -> Played {
        (0..count).try_for_each(|key| self.reads(&format!("k{key}"), &"x".repeat(800)))
    }
}

pub(super) fn placement_a_table_fills_all_masters_also_while_balancing_is_off(
    lines: Lines,
) -> Played {
    for balances in [true, false] {
        let (mut stage, _) = ScenarioStage::with_table_on_one_of_three(lines)?;
        stage.ask(Request::SetBalancing(balances))?;
        // One master has room for about half of these. They come faster than the leader checks.
        stage.overwrite(500, 500)?;
        stage.until_spread(SpreadCause::Size, 3)?;
        stage.reads_back(500)?;
        stage.close()?;
    }
    Ok(())
}

pub(super) fn placement_a_spread_goes_on_after_any_crash(lines: Lines) -> Played {
    for victim in 0..4 {
        let (mut stage, [second, third]) = ScenarioStage::with_table_on_one_of_three(lines)?;
        stage.overwrite(100, 100)?;
        stage.until("a move is open", |stage| {
            stage.state().is_ok_and(|state| state.moves().open().next().is_some())
        })?;
        let victim = [stage.master, second, third, stage.coordinator][victim];
        stage.kill(victim);
        stage.world.start(victim);
        stage.until_spread(SpreadCause::Size, 3)?;
        stage.reads_back(100)?;
        stage.no_violations()?;
    }
    Ok(())
}

pub(super) fn placement_a_table_spreads_when_it_saturates_its_master(lines: Lines) -> Played {
    let (mut stage, _) = ScenarioStage::with_table_on_one_of_three(lines)?;
    for percent in [80, 97] {
        ensure(stage.placement() == Some(Placement::OneMaster), "a master with time keeps it")?;
        stage.world.with_server(stage.master, |server, _| server.core.set_busy_percent(percent));
        for _ in 0..35 {
            stage.reads_back(30)?;
            stage.pass(200);
        }
    }
    stage.until_spread(SpreadCause::Load, 3)?;
    stage.close()
}

pub(super) fn placement_an_operators_move_is_not_undone(lines: Lines) -> Played {
    let (mut stage, [second, _]) = ScenarioStage::with_table_on_one_of_three(lines)?;
    let id = stage.begin_move(stage.quarters(3, 3), stage.master, second)?;
    stage.until_moved(id)?;
    stage.pass(2_000);
    ensure(stage.placement() == Some(Placement::Spread(SpreadCause::Moved)), "it is not kept")?;
    ensure(stage.objects(second) > 0, "the range stays")?;
    stage.close()
}

pub(super) fn placement_a_restart_spreads_no_table(lines: Lines) -> Played {
    let (mut stage, [second, _]) = ScenarioStage::with_table_on_one_of_three(lines)?;
    let large =
        stage.world.add_server(Roles { master: true, backup: false }, 1, 130 * u64::from(SEGMENT));
    stage.pass(500);
    // The table slowly grows beyond a quarter of the small masters, but not of the average one.
    for key in 30..119 {
        stage.write(&format!("k{key}"), &"x".repeat(800))?;
        stage.pass(100);
    }
    for victim in [large, second] {
        stage.kill(victim);
        stage.pass(2_000);
        stage.world.start(victim);
        stage.settle()?;
        ensure(stage.placement() == Some(Placement::OneMaster), "the table has not grown")?;
    }
    stage.reads_back(119)?;
    stage.close()
}

pub(super) fn placement_a_stream_of_new_tables_holds_up_no_move(lines: Lines) -> Played {
    let (mut stage, _) = ScenarioStage::with_table_on_one_of_three(lines)?;
    let name = stage.state()?.table(stage.table()).ok_or("no table")?.table.name.clone();
    stage.ask(Request::SetTogether { name, is_together: false })?;
    stage.until_spread(SpreadCause::Requested, 3)?;
    let new = stage.add_master()?;
    for number in 0..50 {
        stage.ask(Request::CreateTable { name: format!("t{number}"), once: None })?;
        stage.pass(20);
    }
    ensure(stage.objects(new) > 0, "the new master has its part")?;
    stage.close()
}

pub(super) fn placement_a_spread_does_not_block_clients_without_a_leader(lines: Lines) -> Played {
    let (mut stage, [second, _]) = ScenarioStage::with_table_on_one_of_three(lines)?;
    let name = stage.state()?.table(stage.table()).ok_or("no table")?.table.name.clone();
    // The targets cannot catch up without their backups, so the leader is gone before any freeze.
    for target in Vec::from_iter(stage.world.server_machines().filter(|it| *it >= second)) {
        stage.cut_from_backups(target, Direction::Both, 450);
    }
    stage.ask(Request::SetTogether { name, is_together: false })?;
    let is_slowed = |stage: &ScenarioStage| {
        stage.world.master(stage.master).is_some_and(|it| it.store().writer().is_pressed())
    };
    stage.until("the move has begun", |stage| {
        is_slowed(stage) && stage.world.master(stage.master).is_some_and(Master::moves)
    })?;
    stage.pause(stage.coordinator, Duration::from_secs(8));
    stage.pass(1_000);
    ensure(!is_slowed(&stage), "inserts are no longer slowed")?;
    stage.overwrite(30, 30)?;
    stage.reads_back(30)?;
    stage.until_spread(SpreadCause::Requested, 3)?;
    stage.close()
}
