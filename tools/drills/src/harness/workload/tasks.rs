//! Writers and readers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use paxos::rng::SplitMix;
use ramkeep_client::{Error, Object, Reject, Table, Version};
use ramkeep_command_runtime::Failure;
use tokio::task::{JoinError, JoinSet};

use super::access::ClusterAccess;
use super::check;
use super::record::{ReadValue, TrackedObject};
use super::state::{BATCH, KeyGroup, LOOP_INTERVAL, Pace, TASKS_PER_SERVER, WorkloadState};
use super::verdict::{AllowedLoss, LossVerdict};
use crate::harness::background::Stop;
use crate::harness::counts::Finding;
use crate::harness::outages::MIN_OUTAGE;
use crate::harness::text::listed;
use crate::harness::values::{key, length, pick, value};

/// A churning writer checks one in this many batches before it writes the batch.
const VERIFY_ONE_IN: u64 = 4;
/// Writers of each server's keys in a flood.
const FLOOD_WRITERS: u64 = 8;
/// One operation of a flood in this many is a read.
const READ_ONE_IN: u64 = 8;
/// One operation of a flood in this many may use the second half of the keys. So the cleaner has old
/// objects to move.
const COLD_ONE_IN: u64 = 64;

/// Reads and writes until it is stopped.
pub(super) async fn run(
    access: ClusterAccess,
    shared: Arc<WorkloadState>,
    deadline: Duration,
    stop: Stop,
) -> Result<(), Failure> {
    let is_flood = shared.data.pace == Pace::Flood;
    let clients = if is_flood { 1 } else { 2 };
    let writers = if is_flood { FLOOD_WRITERS } else { TASKS_PER_SERVER };
    let mut tables = Vec::new();
    for _ in 0..clients {
        let client = access.enter_and_connect().await?.with_deadline(deadline);
        tables.push(Arc::from(shared.spread.open(&client, &shared.data).await?));
    }
    let mut tasks = JoinSet::new();
    for group in 0..shared.groups.len() {
        for part in 0..writers {
            let task = |tables: &Arc<[Table]>, number| WorkloadTask {
                tables: tables.clone(),
                shared: shared.clone(),
                group,
                number,
                random: SplitMix(shared.data.seed ^ ((group as u64) << 32 | part)),
                stop: stop.clone(),
            };
            let at = (group + part as usize) % clients;
            let writer = task(&tables[at], part);
            // This takes long with many keys, and no other task may be timing an operation meanwhile.
            let keys = shared.groups[group].keys.iter().copied();
            let own = Vec::from_iter(keys.filter(|number| number % writers == part));
            match shared.data.pace {
                Pace::Steady => tasks.spawn(writer.write(own)),
                Pace::Churn => tasks.spawn(writer.churn(own)),
                Pace::Flood => tasks.spawn(writer.flood(own)),
            };
            if !is_flood {
                // The reader uses the other client, so the order of one connection cannot hide a
                // stale read.
                tasks.spawn(task(&tables[1 - at], writers + part).read());
            }
        }
    }
    if is_flood {
        // The cluster may have no power, so answers are not awaited.
        stop.wait().await;
        tasks.abort_all();
    }
    while let Some(ended) = tasks.join_next().await {
        if let Some(error) = ended.err().filter(JoinError::is_panic) {
            return Err(Failure::new(format_args!("a task of the drill: {error}")));
        }
    }
    Ok(())
}

/// One writer or reader.
struct WorkloadTask {
    /// The tables that have objects.
    tables: Arc<[Table]>,
    shared: Arc<WorkloadState>,
    group: usize,
    /// The index among the tasks of its group. The writers come first.
    number: u64,
    random: SplitMix,
    stop: Stop,
}

impl WorkloadTask {
    fn group(&self) -> &KeyGroup {
        &self.shared.groups[self.group]
    }

    /// The table that has this object.
    fn table(&self, number: u64) -> &Table {
        &self.tables[self.shared.spread.table_index(number)]
    }

    fn failed(&self, what: &str, began: Instant, error: &Error) {
        let took = began.elapsed();
        self.shared.outages.record(self.group().owner, began, began + took);
        let is_uncertain = matches!(error, Error::Timeout { maybe_applied: true });
        self.shared.failures.lock().push((SystemTime::now(), is_uncertain));
        let what = format_args!("{what} after {took:.1?}: {error}");
        self.group().counts.find(Finding::Failed, what);
        if is_uncertain {
            self.group().counts.uncertain();
        }
    }

    fn took(&self, began: Instant) -> Duration {
        let took = began.elapsed();
        self.shared.samples.record(self.group, took);
        if took >= MIN_OUTAGE {
            self.shared.outages.record(self.group().owner, began, began + took);
        }
        let done = &self.group().done;
        done[self.number as usize % done.len()].fetch_add(1, Relaxed);
        took
    }

    /// Changes the objects with these numbers and a counter, until it is stopped.
    async fn write(mut self, own: Vec<u64>) {
        while !self.stop.is_set() {
            let choice = self.random.draw() % 10;
            let (name, counter) = &self.group().counters[self.number as usize];
            if choice == 0 && !counter.lock().is_in_doubt() {
                self.increment(name, counter).await;
            } else if !own.is_empty() {
                let number = *pick(&mut self.random, &own);
                match choice {
                    _ if self.shared.record(number).is_in_doubt() => {}
                    1 => self.refused(number).await,
                    _ => _ = self.change(number, choice == 2).await,
                }
            }
            tokio::time::sleep(LOOP_INTERVAL).await;
        }
    }

    /// Writes each object once, and then goes on with random ones until an operation fails.
    async fn flood(mut self, own: Vec<u64>) {
        let mut unwritten = own.iter();
        let mut goes_on = !own.is_empty();
        while goes_on {
            let is_cold = self.random.below(COLD_ONE_IN) == 0;
            let among = if is_cold { own.len() } else { own.len().div_ceil(2) };
            let number = *pick(&mut self.random, &own[..among]);
            goes_on = match unwritten.next() {
                Some(first) => self.change(*first, false).await,
                None if self.random.below(READ_ONE_IN) == 0 => self.read_object(number).await,
                None => self.change(number, false).await,
            };
        }
    }

    /// Overwrites and removes many objects at once, as fast as it can, and reads others back.
    async fn churn(mut self, mut own: Vec<u64>) {
        let table = self.tables[0].clone();
        let may = AllowedLoss::none();
        let mut verdict = LossVerdict::default();
        while !self.stop.is_set() && !own.is_empty() {
            let some = (0..BATCH).map(|_| *pick(&mut self.random, &own));
            // No key may occur twice, because an object has one write at a time.
            let some: Vec<u64> = some.collect::<BTreeSet<u64>>().into_iter().collect();
            if self.random.draw().is_multiple_of(VERIFY_ONE_IN) {
                let began = Instant::now();
                check::verify_objects(
                    &self.shared,
                    self.group(),
                    &table,
                    &some,
                    &may,
                    &mut verdict,
                )
                .await;
                self.group().counts.read(began.elapsed());
            }
            if !self.overwrite(&table, &some).await {
                own.retain(|number| !self.shared.record(*number).is_in_doubt());
            }
        }
    }

    /// Records the object's next change, and returns its value. A removal has none.
    fn begin_change(&mut self, number: u64) -> Option<Vec<u8>> {
        let len = match self.shared.data.pace {
            Pace::Steady => self.shared.data.written,
            Pace::Churn | Pace::Flood => length(&self.shared.data.sizes, &mut self.random),
        };
        let mut record = self.shared.record(number);
        let sequence = record.begin(SystemTime::now());
        (!record.removes(sequence)).then(|| value(self.table(number).id(), number, sequence, len))
    }

    /// Records and checks the answer to a change. Returns whether the change was acknowledged.
    fn end_change(
        &self,
        number: u64,
        began: Instant,
        answer: &Result<Option<Version>, Error>,
    ) -> bool {
        let mut record = self.shared.record(number);
        let known = record.version;
        let find = |finding, version: Option<Version>| {
            let what = format_args!("{}: version {} after {known}", key(number), listed(version));
            self.group().counts.find(finding, what);
        };
        match answer {
            Ok(version) => {
                self.group().counts.written(began.elapsed());
                if let Some(finding) = record.acknowledge(*version, SystemTime::now()) {
                    find(finding, *version);
                }
            }
            Err(Error::Rejected { version }) => find(Finding::Wrong, *version),
            Err(error) => self.failed("a write", began, error),
        }
        answer.is_ok()
    }

    /// Writes or removes each object. Returns whether all changes were acknowledged.
    async fn overwrite(&mut self, table: &Table, some: &[u64]) -> bool {
        let began = Instant::now();
        let changes = some.iter().map(|number| (*number, self.begin_change(*number)));
        let (written, removed): (Vec<_>, Vec<_>) = changes.partition(|(_, value)| value.is_some());
        let numbers = Vec::from_iter(written.iter().chain(&removed).map(|(number, _)| *number));
        let items = written.into_iter().filter_map(|(number, value)| Some((key(number), value?)));
        let items = Vec::from_iter(items);
        let keys = Vec::from_iter(removed.iter().map(|(number, _)| key(*number)));
        let done = table.multi_write(&items).await;
        let gone = table.multi_remove(&keys).await;
        let answers = done.into_iter().map(|version| version.map(Some)).chain(gone);
        let mut are_acknowledged = true;
        for (number, answer) in numbers.into_iter().zip(answers) {
            are_acknowledged &= self.end_change(number, began, &answer);
        }
        self.took(began);
        are_acknowledged
    }

    /// Writes or removes the object. Returns whether the change was acknowledged.
    async fn change(&mut self, number: u64, is_conditional: bool) -> bool {
        let rule = match self.shared.record(number).current() {
            _ if !is_conditional => Reject::never(),
            Some(version) => Reject::unless_version(version),
            None => Reject::exists(),
        };
        let began = Instant::now();
        let answer = match self.begin_change(number) {
            Some(value) => self.table(number).write_with(key(number), value, rule).await.map(Some),
            None => self.table(number).remove_with(key(number), rule).await,
        };
        if answer.is_ok() {
            self.took(began);
        }
        self.end_change(number, began, &answer)
    }

    /// Checks that a conditional write is rejected with the known version.
    async fn refused(&self, number: u64) {
        let counts = &self.group().counts;
        let expected = self.shared.record(number).current();
        let rule = if expected.is_some() { Reject::exists() } else { Reject::absent() };
        let began = Instant::now();
        let table = self.table(number);
        match table.write_with(key(number), b"never", rule).await {
            Err(Error::Rejected { version }) if version == expected => {
                counts.answered(self.took(began));
            }
            Ok(_) | Err(Error::Rejected { .. }) => {
                let what = format_args!(
                    "{} was to be refused at version {}",
                    key(number),
                    listed(expected)
                );
                counts.find(Finding::Wrong, what);
            }
            Err(error) => self.failed("a conditional write", began, &error),
        }
    }

    /// Increments a counter. The sum shows an increment that was lost or ran twice.
    async fn increment(&self, name: &str, record: &Mutex<TrackedObject>) {
        let counts = &self.group().counts;
        let expected = record.lock().begin(SystemTime::now());
        let began = Instant::now();
        match self.tables[0].increment(name, 1).await {
            Ok(sum) => {
                record.lock().acknowledged = expected;
                counts.written(self.took(began));
                if sum != expected.cast_signed() {
                    counts.find(Finding::Wrong, format_args!("{name}: {sum}, not {expected}"));
                }
            }
            Err(error) => self.failed("an increment", began, &error),
        }
    }

    async fn read(mut self) {
        while !self.stop.is_set() {
            let group = &self.shared.groups[self.group];
            if self.random.draw().is_multiple_of(10) {
                let (name, record) = pick(&mut self.random, &group.counters);
                self.read_one(&self.tables[0], record, name, check::counter).await;
            } else {
                let number = *pick(&mut self.random, &group.keys);
                self.read_object(number).await;
            }
            tokio::time::sleep(LOOP_INTERVAL).await;
        }
    }

    async fn read_object(&self, number: u64) -> bool {
        let decode = |found: Option<&Object>| check::object(&self.shared, number, found);
        let record = &self.shared.records[number as usize];
        self.read_one(self.table(number), record, &key(number), decode).await
    }

    /// Reads and checks a key. Returns whether the read was answered.
    async fn read_one(
        &self,
        table: &Table,
        record: &Mutex<TrackedObject>,
        name: &str,
        decode: impl Fn(Option<&Object>) -> ReadValue,
    ) -> bool {
        let counts = &self.group().counts;
        let began = Instant::now();
        // Taken first: the read need not show a write that is acknowledged while it runs.
        let floor = record.lock().floor();
        let answer = table.read(name).await.map(|found| decode(found.as_ref()));
        match &answer {
            Ok(found) => {
                let mut record = record.lock();
                if let Some(finding) = record.verify(floor, *found) {
                    let last = record.attempted;
                    counts.find(finding, format_args!("{name}: {found}, not {floor} to {last}"));
                }
                counts.read(self.took(began));
            }
            Err(error) => self.failed("a read", began, error),
        }
        answer.is_ok()
    }
}
