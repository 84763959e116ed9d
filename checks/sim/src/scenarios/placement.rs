//! Scenarios in which a table begins on one master, and spreads.

use ramkeep_wire::coordinator::Request;
use ramkeep_wire::placement::{Placement, SpreadCause};

use super::stage::ensure;
use super::{Played, ScenarioStage};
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
