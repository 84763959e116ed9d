//! Scenarios in which a cluster is right to refuse a write.

use ramkeep_client::Error;
use ramkeep_wire::coordinator::{Answer, Request};

use super::stage::ensure;
use super::{Played, ScenarioStage};
use crate::history::{Invocation, Observed};
use crate::inspect;
use crate::network::Direction;
use crate::trace::Lines;
use crate::workload::ClientStep;

/// *A recovery master knows nothing of a quota, or does not count what it replays.*
pub(super) fn refusal_a_quota_holds_through_a_recovery(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(3, lines)?;
    let table = stage.table();
    let bytes = Some(8_500);
    stage.ask(Request::SetQuota { table, bytes })?;
    ensure(stage.fill()?.len() == 10, "ten objects fit the quota")?;
    // The log gets dead objects, which must not count.
    stage.overwrite(10, 30)?;
    stage.remove("k9")?;
    let recovery_master = stage.add_master()?;
    stage.kill_master();
    stage.until_served_by(recovery_master)?;
    ensure(stage.fill()?.len() == 10, "ten objects fit as before")?;
    let client = stage.world.client(stage.clients[0]).ok_or("no client")?;
    let refusals = vec![Error::QuotaExceeded.to_string(); 2];
    ensure(client.complaints == refusals, "the quota refused both times")?;
    stage.close()
}

/// *Live data nearly fills the backups, while the master has memory left.*
pub(super) fn refusal_full_backups_take_no_new_objects_until_some_are_removed(
    lines: Lines,
) -> Played {
    let mut stage = ScenarioStage::with_frames(24, 2, lines)?;
    let is_excused = |stage: &ScenarioStage| {
        let full = |state: &_| inspect::full_masters(&stage.world, state);
        stage.state().is_ok_and(|state| !full(&state).is_empty())
    };
    ensure(!is_excused(&stage), "the checks excuse no refusal yet")?;
    let keys = stage.fill()?;
    let stats = stage.world.master(stage.master).ok_or("no master")?.stats();
    ensure(stats.room > stats.memory / 10, "the master has memory left")?;
    ensure(is_excused(&stage), "the checks excuse the refusal")?;
    stage.overwrite(keys.len(), 2 * keys.len())?;
    keys.iter().try_for_each(|key| stage.remove(key))?;
    stage.pass(1_000);
    stage.write("new", "v")?;
    ensure(stage.failed() == 0, "the only refusal was for full memory")?;
    stage.close()
}

/// *The answer to a write is lost. Another client reads the value. Then the table is dropped. The
/// writer must learn that its write may have been applied, because a restored table may have it.*
pub(super) fn refusal_a_write_may_have_run_before_its_table_was_dropped(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(3, lines)?;
    let table = stage.table();
    let writer = stage.clients[1];
    stage.begin_write(1, "k", "old");
    stage.until("the writer is connected", ScenarioStage::idle)?;
    stage.cut(stage.master, writer, Direction::OneWay, 1_000);
    let write = ClientStep::Doomed((table, "k".into()), Invocation::write("new"));
    let begun = stage.world.instruct_client(writer, vec![write]);
    begun.ok_or("no writer")?;
    stage.pass(10);
    stage.sever(stage.master, writer);
    stage.begin(0, "k", Invocation::Read);
    stage.pass(10);
    let read = &stage.last("k").outcome;
    let is_seen = matches!(read, Observed::Found { value, .. } if value == b"new");
    ensure(is_seen, "the write is seen")?;
    let state = stage.state()?;
    let record = state.tables().by_id(table).ok_or("no table")?;
    let name = record.table.name.clone();
    let dropped = stage.ask(Request::DropTable { name, once: None })?;
    ensure(dropped == Answer::Dropped, "the table is dropped")?;
    stage.until("the writer is answered", ScenarioStage::idle)?;
    let driver = stage.world.client(writer).ok_or("no writer")?;
    ensure(driver.rejected == 0, "the writer is not told that its write has failed")?;
    let write = stage.operations("k").iter().find(|op| op.action == Invocation::write("new"));
    ensure(write.is_some_and(|write| write.is_open()), "the write ends with an open outcome")?;
    stage.close()
}
