//! Scenarios in which the reads of a batch wait for its writes, or must not.

use std::time::Duration;

use ramkeep_master::store::MAX_DEFERRAL;

use super::stage::{disk, ensure};
use super::{Played, ScenarioStage};
use crate::history::Invocation;
use crate::trace::Lines;
use crate::workload::ClientStep;

/// The longest round trip of a stage.
const ROUND_TRIP: Duration = Duration::from_micros(120);

impl ScenarioStage {
    /// Sends a batch of reads and writes. Returns for how long its first read has taken.
    fn time_of_read(&mut self, reads: usize, writes: usize) -> Result<Duration, String> {
        let read = |key| ClientStep::Key(format!("r{key}").into(), Invocation::Read);
        let write = |key| ClientStep::Key(format!("w{key}").into(), Invocation::write("v"));
        let steps = (0..reads).map(read).chain((0..writes).map(write)).collect();
        let began = self.now();
        self.world.instruct_client(self.clients[0], steps).ok_or("the client runs")?;
        self.until("the read is answered", |stage| stage.answered("r0"))?;
        Ok(self.now().since(began))
    }

    /// The same, right after another write.
    fn time_of_read_under_load(&mut self, reads: usize, writes: usize) -> Result<Duration, String> {
        (0..2).try_for_each(|_| self.write("load", "v"))?;
        self.time_of_read(reads, writes)
    }
}

pub(super) fn responses_only_a_dense_batch_with_many_writes_is_answered_once(
    lines: Lines,
) -> Played {
    let mut stage = ScenarioStage::new(2, lines)?;
    let took = stage.time_of_read_under_load(4, 4)?;
    stage.pass_us(20);
    ensure(took > ROUND_TRIP && stage.idle(), "the reads come with the writes")?;
    for (reads, writes) in [(1, 0), (1, 1), (7, 1)] {
        let took = stage.time_of_read_under_load(reads, writes)?;
        ensure(took <= ROUND_TRIP, &format!("{reads} reads beside {writes} writes take {took:?}"))?;
    }
    stage.pass(100);
    ensure(stage.time_of_read(4, 4)? <= ROUND_TRIP, "a batch after a pause does not wait")?;
    stage.close()
}

pub(super) fn responses_no_read_waits_for_a_hung_backup_or_a_disk(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(2, lines)?;
    (0..2).try_for_each(|_| stage.write("load", "v"))?;
    stage.pause(stage.backups[0], Duration::from_millis(15));
    let first = stage.time_of_read(2, 2)?;
    ensure(
        (MAX_DEFERRAL..=MAX_DEFERRAL + ROUND_TRIP).contains(&first),
        &format!("it takes {first:?}"),
    )?;
    ensure(stage.time_of_read(2, 2)? <= ROUND_TRIP, "the next batch does not wait")?;
    stage.close()?;

    let mut stage = ScenarioStage::on_disks(disk(0), 2, 2, lines)?;
    ensure(stage.time_of_read_under_load(4, 4)? <= ROUND_TRIP, "reads overtake a sync")?;
    stage.close()
}
