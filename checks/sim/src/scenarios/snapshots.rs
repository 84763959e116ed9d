//! Scenarios of snapshots. Each complete snapshot enters the history, which `close` checks.

use std::time::Duration;

use ramkeep_snapshot::take::{Obstacle, TakeError, TakeReport};
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::data::Status;
use ramkeep_wire::limits::SNAPSHOT_IDLE_TIMEOUT;
use ramkeep_wire::snapshot::SnapshotRefusal;

use super::stage::ensure;
use super::{Played, ScenarioStage};
use crate::network::Direction;
use crate::node::{SnapshotOrder, SnapshotOutcome};
use crate::trace::Lines;

/// The longest that a snapshot may delay a write by its pause.
const PROMISED: Duration = Duration::from_millis(50);
/// Keys that the writer goes through: enough that every master has some.
const KEYS: usize = 16;

/// An order whose store takes this many milliseconds for a segment.
fn slow(milliseconds: u64) -> SnapshotOrder {
    SnapshotOrder { store_takes: Duration::from_millis(milliseconds), ..SnapshotOrder::PLAIN }
}

impl ScenarioStage {
    /// A cluster in which two masters share the clients' table. Returns their machines, too.
    fn with_two_masters(lines: Lines) -> Result<(Self, [usize; 2]), String> {
        let mut stage = Self::with_small_partitions(3, lines)?;
        let masters = stage.share_table(KEYS)?;
        Ok((stage, masters))
    }

    /// Starts an operator who takes a snapshot. Returns its machine.
    fn begin_snapshot(&mut self, order: SnapshotOrder) -> usize {
        let operator = self.world.add_snapshot_taker();
        self.world.order_snapshots(operator, &[order]);
        operator
    }

    fn has_ended(&self, operator: usize) -> bool {
        self.world.snapshot_taker(operator).is_some_and(|taker| taker.is_idle())
    }

    fn outcome(&mut self, operator: usize) -> Result<SnapshotOutcome, String> {
        self.until("the snapshot ends", |stage| stage.has_ended(operator))?;
        let taker = self.world.snapshot_taker(operator);
        let last = taker.and_then(|taker| taker.outcomes.last().cloned());
        last.ok_or_else(|| "no snapshot has ended".into())
    }

    fn completes(&mut self, operator: usize) -> Result<TakeReport, String> {
        let outcome = self.outcome(operator)?;
        outcome.result.map_err(|error| error.to_string())
    }

    fn is_copying(&self, operator: usize) -> bool {
        self.world.snapshot_taker(operator).is_some_and(|taker| taker.is_copying())
    }

    fn until_copying(&mut self, operator: usize) -> Played {
        self.until("the logs are cut", |stage| stage.is_copying(operator))
    }

    fn is_pausing(&self, master: usize) -> bool {
        let master = self.world.master(master);
        master.is_some_and(|master| master.store().write_refusal() == Some(Status::RetryLater))
    }

    fn is_exporting(&self, master: usize) -> bool {
        self.world.master(master).is_some_and(|master| master.store().is_exporting())
    }

    /// Makes the network between two machines this many times slower, for a minute.
    fn slow_down(&mut self, first: usize, second: usize, factor: u64) {
        let until = self.now() + Duration::from_secs(60);
        let first = self.process(first);
        let second = self.process(second);
        self.world.network.slow_down(first, second, factor, until);
    }

    /// Writes one of `keys` keys after another, each when the last is acknowledged, until something
    /// holds. Returns the longest time that a write took.
    fn write_until(
        &mut self,
        keys: usize,
        ends: impl Fn(&Self) -> bool,
    ) -> Result<Duration, String> {
        let mut longest = Duration::ZERO;
        let gives_up = self.now() + Duration::from_secs(30);
        for number in 0.. {
            if ends(self) {
                break;
            }
            let began = self.now();
            ensure(began < gives_up, "the writes come to an end")?;
            let value = format!("{:x<800}", began.0);
            // A step that is prime to the keys scatters the dead objects.
            self.write(&format!("k{}", number * 37 % keys), &value)?;
            longest = longest.max(self.now().since(began));
        }
        Ok(longest)
    }

    /// Fills the master, then makes room for overwrites. Returns the number of keys.
    fn nearly_fill(&mut self) -> Result<usize, String> {
        let mut keys = self.fill()?;
        for key in keys.split_off(keys.len() * 95 / 100) {
            self.remove(&key)?;
        }
        let until = self.now() + Duration::from_millis(100);
        self.write_until(keys.len(), |stage| stage.now() > until)?;
        Ok(keys.len())
    }
}

/// *One master is far from the operator. A writer goes from one master to the other.*
pub(super) fn safety_all_masters_are_cut_at_one_instant(lines: Lines) -> Played {
    let (mut stage, masters) = ScenarioStage::with_two_masters(lines)?;
    for far in masters {
        let operator = stage.begin_snapshot(SnapshotOrder::PLAIN);
        stage.slow_down(operator, far, 100);
        let longest = stage.write_until(KEYS, |stage| stage.is_copying(operator))?;
        stage.completes(operator)?;
        ensure(longest < PROMISED, "no write waits for 50 ms")?;
    }
    stage.close()
}

/// *The request to pause reaches one master only when the other has resumed by itself.*
pub(super) fn safety_a_pause_ends_by_itself_and_voids_its_try(lines: Lines) -> Played {
    let (mut stage, [near, far]) = ScenarioStage::with_two_masters(lines)?;
    let operator = stage.begin_snapshot(SnapshotOrder::PLAIN);
    stage.slow_down(operator, far, 100);
    stage.until("one master pauses", |stage| stage.is_pausing(near))?;
    stage.pause(operator, Duration::from_millis(200));
    let longest = stage.write_until(KEYS, |stage| stage.is_copying(operator))?;
    ensure(longest < PROMISED, "no write waits for 50 ms")?;
    let report = stage.completes(operator)?;
    stage.close()?;
    ensure(report.pauses == 2, "the second try succeeds")
}

/// *A table is created while the masters pause.*
pub(super) fn safety_a_change_of_the_map_voids_the_try(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(3, lines)?;
    stage.overwrite(KEYS, KEYS)?;
    let operator = stage.begin_snapshot(SnapshotOrder::PLAIN);
    stage.until("the master pauses", |stage| stage.is_pausing(stage.master))?;
    stage.until("it resumes", |stage| !stage.is_pausing(stage.master))?;
    stage.pause(operator, Duration::from_millis(200));
    let name = "later".to_owned();
    let once = None;
    stage.ask(Request::CreateTable { name, once })?;
    let report = stage.completes(operator)?;
    stage.close()?;
    ensure(report.pauses == 2, "the second try succeeds")
}

/// *The cut has a write that never reaches a backup, and the master dies.*
pub(super) fn safety_a_cut_that_is_not_durable_is_not_exported(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(3, lines)?;
    let next = stage.add_master()?;
    stage.write("key", "durable")?;
    stage.cut_from_backups(stage.master, Direction::Both, 5_000);
    stage.begin_write(1, "key", "lost");
    stage.until("the write is appended", |stage| stage.master_has(1))?;
    stage.kill(stage.clients[1]);
    stage.clients.pop();
    let operator = stage.begin_snapshot(SnapshotOrder::PLAIN);
    stage.pass(20);
    stage.kill_master();
    stage.until_served_by(next)?;
    stage.completes(operator)?;
    stage.reads("key", "durable")?;
    stage.close()
}

/// *The master is nearly full and overwritten all the time. The store is slower than its cleaner.*
pub(super) fn safety_a_slow_store_slows_writes_and_gets_every_segment(lines: Lines) -> Played {
    for replicas in [0, 2] {
        let mut stage = ScenarioStage::with(replicas, 3, lines)?;
        let keys = stage.nearly_fill()?;
        let operator =
            stage.begin_snapshot(SnapshotOrder { write_delay: Duration::from_secs(1), ..slow(15) });
        stage.write_until(keys, |stage| stage.has_ended(operator))?;
        let delayed = stage.completes(operator)?.delayed;
        ensure(!delayed.is_zero(), "writes have waited for the store")?;
        stage.close()?;
    }
    Ok(())
}

/// *The store hangs, and the master runs out of memory for writes.*
pub(super) fn safety_a_store_that_hangs_fails_the_snapshot_and_no_write(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(3, lines)?;
    let keys = stage.nearly_fill()?;
    let order = slow(60_000);
    let operator = stage.begin_snapshot(order);
    let longest = stage.write_until(keys, |stage| stage.has_ended(operator))?;
    ensure(longest < order.write_delay + PROMISED, "the delay is bounded")?;
    let server = stage.master_id();
    let refusal = SnapshotRefusal::TooSlow;
    let expected = TakeError::Interrupted(Obstacle::Refused { server, refusal });
    let result = stage.outcome(operator)?.result;
    ensure(result == Err(expected), "the operator learns why")?;
    stage.close()
}

/// *The operator's process is killed, and the next one starts at once.*
pub(super) fn safety_a_killed_operator_leaves_nothing_behind(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(3, lines)?;
    stage.overwrite(40, 40)?;
    let killed = stage.begin_snapshot(slow(1_000));
    stage.until_copying(killed)?;
    stage.kill(killed);
    let next = stage.begin_snapshot(SnapshotOrder::PLAIN);
    let began = stage.now();
    stage.completes(next)?;
    let limit = SNAPSHOT_IDLE_TIMEOUT + Duration::from_secs(1);
    ensure(stage.now().since(began) < limit, "the master forgets in time")?;
    ensure(!stage.is_exporting(stage.master), "nothing is held")?;
    stage.close()
}

/// *A bit flips in a segment before it is fetched.*
pub(super) fn safety_corrupt_memory_is_not_stored(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(3, lines)?;
    stage.overwrite(40, 40)?;
    let operator =
        stage.begin_snapshot(SnapshotOrder { meets_corruption: true, ..SnapshotOrder::PLAIN });
    let outcome = stage.outcome(operator)?;
    let is_named = matches!(outcome.result, Err(TakeError::Corrupt { .. }));
    ensure(is_named && outcome.fetched == 0, "the corruption is found")?;
    let rotten = |stage: &ScenarioStage| {
        let master = stage.world.master(stage.master);
        master.map_or(0, |master| master.stats().rotten)
    };
    ensure(rotten(&stage) == 1, "the master learns of it")?;
    stage.until("the segment is repaired", |stage| rotten(stage) == 0)?;
    stage.world.order_snapshots(operator, &[SnapshotOrder::PLAIN]);
    stage.completes(operator)?;
    stage.close()
}

/// *Objects are written and removed between two snapshots, and connections break.*
pub(super) fn snapshot_a_later_one_fetches_only_new_segments(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(3, lines)?;
    stage.overwrite(100, 100)?;
    let operator = stage.begin_snapshot(slow(1));
    stage.until_copying(operator)?;
    for _ in 0..3 {
        stage.sever(operator, stage.master);
        stage.pass(52);
    }
    stage.completes(operator)?;
    let first = stage.outcome(operator)?;
    ensure(first.fetched == first.segments, "the first fetches all")?;
    stage.remove("k3")?;
    stage.overwrite(2, 2)?;
    for fetched in [1..=2, 0..=0] {
        stage.world.order_snapshots(operator, &[slow(1)]);
        stage.completes(operator)?;
        let later = stage.outcome(operator)?;
        ensure(later.segments > 10, "the cut has the whole log")?;
        ensure(fetched.contains(&later.fetched), "only heads are fetched")?;
    }
    stage.close()
}

/// *Two operators begin at once. Later one takes longer than the other's timeout.*
pub(super) fn snapshot_two_at_once_take_turns_or_one_is_refused(lines: Lines) -> Played {
    let (mut stage, _) = ScenarioStage::with_two_masters(lines)?;
    let both = [stage.begin_snapshot(slow(20)), stage.begin_snapshot(slow(20))];
    for operator in both {
        stage.completes(operator)?;
    }
    let long = stage.begin_snapshot(slow(20_000));
    stage.until_copying(long)?;
    let refused = stage.begin_snapshot(SnapshotOrder::PLAIN);
    let why = stage.completes(refused).err().unwrap_or_default();
    ensure(why.contains("another snapshot is being taken"), &why)?;
    stage.close()
}

/// *During one snapshot its table is dropped. During the next, its master dies.*
pub(super) fn snapshot_a_drop_changes_nothing_and_a_crash_fails_it(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(3, lines)?;
    stage.overwrite(40, 40)?;
    let name = "dropped".to_owned();
    let once = None;
    stage.ask(Request::CreateTable { name: name.clone(), once })?;
    let operator = stage.begin_snapshot(slow(100));
    stage.until_copying(operator)?;
    stage.ask(Request::DropTable { name, once })?;
    stage.completes(operator)?;

    let next = stage.add_master()?;
    let operator = stage.begin_snapshot(slow(100));
    stage.until_copying(operator)?;
    let dead = stage.kill_master();
    // This one waits for the recovery.
    let waiting = stage.begin_snapshot(SnapshotOrder::PLAIN);
    let why = stage.completes(operator).err().unwrap_or_default();
    ensure(why.contains(&format!("no answer from server {dead}")), &why)?;
    stage.completes(waiting)?;
    stage.until_served_by(next)?;
    stage.close()
}
