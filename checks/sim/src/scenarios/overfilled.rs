//! A server crashes in a cluster that is filled beyond its headroom.

use ramkeep_wire::TableId;
use ramkeep_wire::coordinator::{Request, TabletState};
use ramkeep_wire::eviction::EvictionPolicy;

use super::stage::{ServerPlan, ensure};
use super::{Played, ScenarioStage};
use crate::history::{Invocation, Observed};
use crate::trace::Lines;
use crate::workload::ClientStep;

/// Keys of the clients' table. They leave each of three masters room for a third as many.
const LARGE_KEYS: usize = 510;
const SMALL_KEYS: usize = 30;

impl ScenarioStage {
    /// Writes or reads a key of another table than the clients' own.
    fn answer_in(
        &mut self,
        table: TableId,
        key: usize,
        action: Invocation,
    ) -> Result<Observed, String> {
        let place = (table, key.to_string().into_bytes());
        let steps = vec![ClientStep::Doomed(place.clone(), action)];
        self.world.instruct_client(self.clients[0], steps).ok_or("the client runs")?;
        self.until("the call is answered", ScenarioStage::idle)?;
        let last = self.world.history.of(&place).iter().max_by_key(|operation| operation.invoked);
        Ok(last.ok_or("the call is recorded")?.outcome.clone())
    }

    fn writes_in(&mut self, table: TableId, key: usize) -> Played {
        let outcome = self.answer_in(table, key, Invocation::write("s".repeat(100)))?;
        ensure(matches!(outcome, Observed::Written { .. }), &format!("{key}: {outcome:?}"))
    }

    /// The percentage of a table's key hashes that no master serves.
    fn percent_down(&self, table: TableId) -> u64 {
        let Ok(state) = self.state() else { return 100 };
        let tablets = state.table(table).into_iter().flat_map(|record| &record.table.tablets);
        let down = tablets.filter(|tablet| tablet.state != TabletState::Normal);
        down.map(|tablet| (tablet.last.0 - tablet.first.0).div_ceil(u64::MAX / 100)).sum()
    }

    /// Kills one of three overfilled servers, and checks that what fits is recovered.
    fn with_partial_recovery(loses_leader: bool, lines: Lines) -> Result<Self, String> {
        let mut stage =
            Self::of_machines(&['a', 'b', 'c'].map(ServerPlan::in_domain), None, lines)?;
        stage.ask(Request::CreateTable { name: "small".into(), once: None })?;
        let small = stage.state()?.tables().by_name("small").ok_or("no table")?.table.table;
        (0..SMALL_KEYS).try_for_each(|key| stage.writes_in(small, key))?;
        stage.overwrite(LARGE_KEYS, LARGE_KEYS)?;
        stage.pass(1_500);
        if loses_leader {
            stage.kill(stage.leader()?);
        }
        let dead = stage.kill_master();
        stage.until("the tables are down", |stage| stage.percent_down(small) > 0)?;
        stage.until("the small table is back", |stage| stage.percent_down(small) == 0)?;
        for key in 0..SMALL_KEYS {
            let found = stage.answer_in(small, key, Invocation::Read)?;
            ensure(matches!(found, Observed::Found { .. }), &format!("{key}: {found:?}"))?;
        }
        stage.pass(10_000);
        let down = stage.percent_down(stage.table());
        ensure((1..30).contains(&down), &format!("{down} % of the large table are down"))?;

        let attempts =
            |stage: &Self| Some(stage.state().ok()?.recoveries().by_master(dead)?.attempts);
        let before = attempts(&stage);
        // The survivors take new keys, and their cleaners keep up with overwrites.
        (0..1_500).try_for_each(|number| stage.writes_in(small, number % (2 * SMALL_KEYS)))?;
        stage.pass(6_000);
        ensure(attempts(&stage) == before, "nothing more is tried")?;
        let status = stage.status()?;
        let is_told = status.recoveries.iter().any(|it| it.stuck && it.phase.contains("of memory"));
        ensure(is_told, &format!("the recoveries are {:?}", status.recoveries))?;
        Ok(stage)
    }
}

pub(super) fn recovery_what_fits_comes_back_and_a_new_server_takes_the_rest(
    lines: Lines,
) -> Played {
    for loses_leader in [false, true] {
        let mut stage = ScenarioStage::with_partial_recovery(loses_leader, lines)?;
        stage.add_servers(&[ServerPlan::in_domain('d')])?;
        stage.until("the large table is back", ScenarioStage::is_served)?;
        (0..LARGE_KEYS).try_for_each(|key| stage.reads(&format!("k{key}"), &"x".repeat(800)))?;
        stage.close()?;
    }
    Ok(())
}

pub(super) fn recovery_an_eviction_makes_room_for_the_rest(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_partial_recovery(false, lines)?;
    stage.ask(Request::SetEviction { table: stage.table(), policy: EvictionPolicy::All })?;
    stage.until("the large table is back", ScenarioStage::is_served)?;
    stage.no_violations()
}
