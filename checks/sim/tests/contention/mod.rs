//! Transactions on hot keys and above a quota, by the cores of client and master in virtual time.

mod bursts;
mod required;
mod rig;
mod trips;

use std::task::Poll;
use std::time::Duration;

use ramkeep_client::internal::{Attempt, EncodedOperation, Ending};
use ramkeep_client::session::{CallId, NotStarted, OpId};
use ramkeep_client::{Error, NewObject, NewValue};
use ramkeep_wire::Micros;
use ramkeep_wire::access::Access;

use self::rig::{Rig, TABLE};

const LONG: Duration = Duration::from_secs(10);

/// What a transaction does.
#[derive(Clone, Copy)]
struct Body {
    reads: &'static [&'static str],
    /// How long it computes after its reads.
    takes: Duration,
    /// `None` removes the key. The key `own` is another one for each task.
    changes: &'static [(&'static str, Option<&'static str>)],
}

const TRANSFER: Body = Body {
    reads: &["a", "b"],
    takes: Duration::ZERO,
    changes: &[("a", Some("v")), ("b", Some("v"))],
};

#[derive(Clone, Copy)]
enum TaskStage {
    Reserving,
    Reading,
    ComputingUntil(Micros),
    Committing,
}

/// One transaction, as `Client::transact` runs it.
struct Task {
    number: u64,
    body: Body,
    attempt: Attempt,
    stage: TaskStage,
    call: CallId,
    fetches: Vec<EncodedOperation>,
    begun: Vec<Result<OpId, NotStarted>>,
    runs: u32,
}

impl Task {
    fn new(rig: &mut Rig, body: Body, deadline: Duration) -> Self {
        rig.tasks += 1;
        Self {
            number: rig.tasks,
            body,
            attempt: Attempt::new(rig.now).until(rig.now + deadline),
            stage: TaskStage::Reserving,
            call: rig.session.open(),
            fetches: Vec::new(),
            begun: Vec::new(),
            runs: 0,
        }
    }

    /// Goes on until it has to wait. `random` tells it from tasks that began at the same time.
    fn poll(&mut self, rig: &mut Rig, random: u64) -> Poll<Result<(), Error>> {
        loop {
            let computes = matches!(self.stage, TaskStage::ComputingUntil(end) if rig.now < end);
            if computes || !rig.session.is_over(self.call) {
                return Poll::Pending;
            }
            if let Some(ended) = self.advance(rig, random).transpose() {
                self.attempt.release_reservations(&mut rig.session, rig.now);
                rig.session.close(self.call);
                return Poll::Ready(ended);
            }
        }
    }

    /// Returns `Some` when it has committed.
    fn advance(&mut self, rig: &mut Rig, random: u64) -> Result<Option<()>, Error> {
        let now = rig.now;
        let mut results = Vec::from_iter(self.begun.drain(..).map(|begun| match begun {
            Ok(op) => rig.session.take(op),
            Err(NotStarted::Refused(error)) => Err(error),
            Err(NotStarted::Full) => unreachable!("the tasks have few operations"),
        }));
        match self.stage {
            TaskStage::Reserving => {
                self.attempt.handle_reservations(now, &self.fetches, results)?;
                self.runs += 1;
                let fetches = self.read(now);
                self.fetch(rig, TaskStage::Reading, fetches);
            }
            TaskStage::Reading => {
                let mut all = self.fetches.iter().zip(results);
                all.try_for_each(|(fetch, result)| self.attempt.fetched(fetch, result))?;
                assert!(self.read(now).is_empty());
                self.stage = TaskStage::ComputingUntil(now + self.body.takes);
            }
            TaskStage::ComputingUntil(_) => self.commit(rig)?,
            TaskStage::Committing => {
                let ended = results.remove(0).map(drop);
                if self.attempt.settle(now, true, ended)? {
                    return Ok(Some(()));
                }
                let fetches = self.attempt.repeat(&rig.session, now, || (rig.wall(), random));
                self.fetch(rig, TaskStage::Reserving, fetches);
            }
        }
        Ok(None)
    }

    /// Reads its keys, and returns the operations for those that are not known.
    fn read(&mut self, now: Micros) -> Vec<EncodedOperation> {
        let read = |key: &&str| self.attempt.read(now, TABLE, key.as_bytes()).unwrap().err();
        self.body.reads.iter().filter_map(read).collect()
    }

    fn fetch(&mut self, rig: &mut Rig, stage: TaskStage, fetches: Vec<EncodedOperation>) {
        let deadline = self.attempt.read_deadline(rig.now);
        for fetch in &fetches {
            let begun = rig.session.begin(rig.now, self.call, fetch, deadline);
            self.begun.push(begun);
        }
        self.stage = stage;
        self.fetches = fetches;
    }

    fn commit(&mut self, rig: &mut Rig) -> Result<(), Error> {
        for (key, value) in self.body.changes {
            let object = value
                .map(|value| NewObject { value: NewValue::Bytes(value.as_bytes()), ttl: None });
            let key =
                if *key == "own" { format!("own/{}", self.number) } else { (*key).to_owned() };
            self.attempt.put(TABLE, key.as_bytes(), object);
        }
        let Ending::Commit(prepares) = self.attempt.ending(rig.now)? else {
            unreachable!("every body changes a key");
        };
        let deadline = self.attempt.deadline();
        self.begun.push(prepares.begin(&mut rig.session, rig.now, self.call, deadline));
        self.stage = TaskStage::Committing;
        Ok(())
    }
}

/// Tasks that each run one transfer after the other.
struct Crowd {
    tasks: Vec<Task>,
    deadline: Duration,
    commits: u32,
    timeouts: u32,
}

impl Crowd {
    fn new(rig: &mut Rig, tasks: usize, deadline: Duration) -> Self {
        Self {
            tasks: Vec::from_iter((0..tasks).map(|_| Task::new(rig, TRANSFER, deadline))),
            deadline,
            commits: 0,
            timeouts: 0,
        }
    }

    fn step(&mut self, rig: &mut Rig) {
        for (number, task) in (1..).zip(&mut self.tasks) {
            match task.poll(rig, number << 52) {
                Poll::Pending => continue,
                Poll::Ready(Ok(())) => self.commits += 1,
                Poll::Ready(Err(error)) => {
                    assert_eq!(error, Error::Timeout { maybe_applied: false });
                    assert!(error.to_string().contains("transactions hold the keys"), "{error}");
                    self.timeouts += 1;
                }
            }
            *task = Task::new(rig, TRANSFER, self.deadline);
        }
        rig.step();
    }
}

/// Runs a transaction beside this many tasks. Returns how often its body ran.
fn run(rig: &mut Rig, body: Body, beside: usize) -> Result<u32, Error> {
    let mut crowd = Crowd::new(rig, beside, LONG);
    let mut task = Task::new(rig, body, LONG);
    loop {
        if let Poll::Ready(ended) = task.poll(rig, 0) {
            assert_eq!(crowd.timeouts, 0);
            return ended.map(|()| task.runs);
        }
        crowd.step(rig);
    }
}

#[test]
fn with_short_deadlines_the_rate_of_hot_keys_holds_and_only_the_excess_fails() {
    let [long, short] = [LONG, Duration::from_millis(100)].map(|deadline| {
        let mut rig = Rig::new();
        let mut crowd = Crowd::new(&mut rig, 80, deadline);
        (0..1_000).for_each(|_| crowd.step(&mut rig));
        crowd
    });
    let counts =
        format!("{} and {} commits, {} timeouts", long.commits, short.commits, short.timeouts);
    println!("{counts}");
    assert!(long.commits > 200 && long.timeouts == 0, "{counts}");
    assert!(short.timeouts > 0, "{counts}");
    assert!(short.commits * 10 >= long.commits * 8, "{counts}");
}

#[test]
fn a_crowd_of_thousands_keeps_the_rate_of_hot_keys_and_does_not_poll() {
    let [few, many] = [30, 3_000].map(|tasks| {
        let mut rig = Rig::new();
        let mut crowd = Crowd::new(&mut rig, tasks, LONG);
        (0..100).for_each(|_| crowd.step(&mut rig));
        let before = rig.session.counters().retries;
        (0..700).for_each(|_| crowd.step(&mut rig));
        let retries = rig.session.counters().retries - before;
        // The line of each key has two heartbeats, and three clients at its front that poll.
        assert!(retries <= 2 * (2 * tasks as u64 + 4 * 700), "{retries} retries of {tasks} tasks");
        assert_eq!(crowd.timeouts, 0);
        crowd.commits
    });
    assert!(few > 200 && many * 10 >= few * 9, "{few} and {many} commits");
}

#[test]
fn a_closure_of_seconds_commits_in_its_second_run_beside_younger_ones() {
    for takes in [550, 3_000].map(Duration::from_millis) {
        let mut rig = Rig::new();
        assert_eq!(run(&mut rig, Body { takes, ..TRANSFER }, 2), Ok(2));
    }
}

#[test]
fn above_a_quota_a_transaction_that_reads_nothing_commits_if_it_shrinks() {
    let blind = |changes| Body { reads: &[], takes: Duration::ZERO, changes };
    let mut rig = Rig::new();
    assert_eq!(run(&mut rig, blind(&[("old", Some("value"))]), 0), Ok(1));
    let mut access = Access::default();
    access.set_quota(TABLE, Some(1)).unwrap();
    rig.store.set_access(access);
    let grown = run(&mut rig, blind(&[("old", None), ("new", Some("longer"))]), 0);
    assert_eq!(grown, Err(Error::QuotaExceeded));
    assert_eq!(run(&mut rig, blind(&[("old", None), ("new", Some("less"))]), 0), Ok(1));
    (0..5).for_each(|_| rig.step());
    assert_eq!(rig.store.table_bytes(TABLE), "newless".len() as u64);
    assert_eq!(rig.store.next_record(), None, "no lock is left");
}
