//! Writers and readers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use paxos::rng::SplitMix;
use ramkeep_client::{Error, Object, Reject, Table, Version};
use ramkeep_command_runtime::Failure;
use tokio::task::JoinSet;

use super::access::ClusterAccess;
use super::check;
use super::state::{BATCH, KeyGroup, LOOP_INTERVAL, TASKS_PER_SERVER, WorkloadState};
use crate::harness::background::Stop;
use crate::harness::counts::Finding;
use crate::harness::outages::MIN_OUTAGE;
use super::record::{ReadValue, TrackedObject, removes};
use crate::harness::text::listed;
use crate::harness::values::{key, length, pick, value};

/// A churning writer checks one in this many batches before it writes the batch.
const VERIFY_ONE_IN: u64 = 4;
/// Clients that the tasks share.
const CLIENTS: usize = 2;

/// Reads and writes until it is stopped.
pub(super) async fn run(
    access: ClusterAccess,
    shared: Arc<WorkloadState>,
    deadline: Duration,
    stop: Stop,
) -> Result<(), Failure> {
    let mut tables = Vec::new();
    for _ in 0..CLIENTS {
        let client = access.enter_and_connect().await?.with_deadline(deadline);
        tables.push(Arc::from(shared.spread.open(&client, &shared.data).await?));
    }
    let mut tasks = JoinSet::new();
    for group in 0..shared.groups.len() {
        for part in 0..TASKS_PER_SERVER {
            let task = |tables: &Arc<[Table]>, number| WorkloadTask {
                tables: tables.clone(),
                shared: shared.clone(),
                group,
                part,
                number,
                random: SplitMix((group as u64) << 32 | part),
                stop: stop.clone(),
            };
            let at = (group + part as usize) % CLIENTS;
            let writer = task(&tables[at], part);
            match shared.data.churns {
                true => tasks.spawn(writer.churn()),
                false => {
                    // This takes long with many keys, and no other task may be timing an operation meanwhile.
                    let own = writer.known_keys();
                    tasks.spawn(writer.write(own))
                }
            };
            // The reader uses the other client, so the order of one connection cannot hide a stale
            // read.
            tasks.spawn(task(&tables[CLIENTS - 1 - at], TASKS_PER_SERVER + part).read());
        }
    }
    while let Some(ended) = tasks.join_next().await {
        ended.map_err(|error| Failure::new(format_args!("a task of the drill: {error}")))?;
    }
    Ok(())
}

/// One writer or reader.
struct WorkloadTask {
    /// The tables that have objects.
    tables: Arc<[Table]>,
    shared: Arc<WorkloadState>,
    group: usize,
    part: u64,
    /// The index among the tasks of its group.
    number: u64,
    random: SplitMix,
    stop: Stop,
}

/// The expected state of one of a writer's keys.
#[derive(Clone, Copy)]
struct KnownKey {
    /// The version of the last write, also after a removal.
    version: Version,
    exists: bool,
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
        let what = format_args!("{what} after {took:.1?}: {error}");
        self.group().counts.find(Finding::Failed, what);
        if let Error::Timeout { maybe_applied: true } = error {
            self.group().counts.uncertain();
        }
    }

    fn took(&self, began: Instant) -> Duration {
        let took = began.elapsed();
        self.shared.samples.record(self.group, took);
        if took >= MIN_OUTAGE {
            self.shared.outages.record(self.group().owner, began, began + took);
        }
        self.group().done[self.number as usize].fetch_add(1, Relaxed);
        took
    }

    /// Numbers of the objects that this task writes.
    fn own(&self) -> impl Iterator<Item = u64> {
        let all = self.group().keys.iter().copied();
        all.filter(|number| number % TASKS_PER_SERVER == self.part)
    }

    /// The keys that this task writes, as they were loaded.
    fn known_keys(&self) -> Vec<(u64, Option<KnownKey>)> {
        let known = |number: u64| {
            let version = self.shared.records[number as usize].1;
            (number, Some(KnownKey { version, exists: true }))
        };
        self.own().map(known).collect()
    }

    /// Writes until stopped. A key in `own` has `None` after a write with an unknown outcome.
    async fn write(mut self, mut own: Vec<(u64, Option<KnownKey>)>) {
        let mut counts = true;
        while !self.stop.is_set() {
            let choice = self.random.draw() % 10;
            if choice == 0 && counts {
                counts = self.increment().await;
            } else if !own.is_empty() {
                let at = self.random.below(own.len() as u64) as usize;
                let (number, known) = own[at];
                match known {
                    Some(known) if choice == 1 => self.refused(number, known).await,
                    Some(known) => own[at].1 = self.change(number, known, choice == 2).await,
                    None => {}
                }
            }
            tokio::time::sleep(LOOP_INTERVAL).await;
        }
    }

    /// Overwrites and removes many objects at once, as fast as it can, and reads others back.
    async fn churn(mut self) {
        let table = self.tables[0].clone();
        let mut own: Vec<u64> = self.own().collect();
        while !self.stop.is_set() && !own.is_empty() {
            let some = (0..BATCH).map(|_| *pick(&mut self.random, &own));
            // No key may occur twice, because an object has one write at a time.
            let some: Vec<u64> = some.collect::<BTreeSet<u64>>().into_iter().collect();
            if self.random.draw().is_multiple_of(VERIFY_ONE_IN) {
                let began = Instant::now();
                check::verify_objects(&self.shared, self.group(), &table, &some).await;
                self.group().counts.read(began.elapsed());
            }
            let in_doubt = self.overwrite(&table, &some).await;
            if !in_doubt.is_empty() {
                own.retain(|number| !in_doubt.contains(number));
            }
        }
    }

    /// Writes or removes each object. Returns the objects whose outcome is unknown.
    async fn overwrite(&mut self, table: &Table, some: &[u64]) -> Vec<u64> {
        let shared = self.shared.clone();
        let began = Instant::now();
        let record = |number: u64| &shared.records[number as usize].0;
        let next = some.iter().map(|number| (*number, record(*number).begin()));
        let (removed, written): (Vec<_>, Vec<_>) = next.partition(|(_, next)| removes(*next));
        let items = written.iter().map(|(number, sequence)| {
            let len = length(&shared.data.sizes, &mut self.random);
            (key(*number), value(table.id(), *number, *sequence, len))
        });
        let items: Vec<_> = items.collect();
        let keys: Vec<_> = removed.iter().map(|(number, _)| key(*number)).collect();
        let done = table.multi_write(&items).await.into_iter();
        let done = done.map(|version| version.map(Some));
        let gone = table.multi_remove(&keys).await;
        let mut in_doubt = Vec::new();
        for ((number, sequence), done) in
            written.into_iter().zip(done).chain(removed.into_iter().zip(gone))
        {
            let counts = &self.group().counts;
            match done {
                Ok(version) => {
                    record(number).acknowledge(sequence);
                    counts.written(began.elapsed());
                    if version.is_none() {
                        let what = format_args!("{} was not there to be removed", key(number));
                        counts.find(Finding::Lost, what);
                    }
                }
                Err(error) => {
                    self.failed("a write", began, &error);
                    in_doubt.push(number);
                }
            }
        }
        self.took(began);
        in_doubt
    }

    /// Writes or removes the object. Returns its new state, or `None` if that is unknown.
    async fn change(&self, number: u64, known: KnownKey, conditional: bool) -> Option<KnownKey> {
        let record = &self.shared.records[number as usize].0;
        let sequence = record.begin();
        let rule = match (conditional, known.exists) {
            (false, _) => Reject::never(),
            (true, true) => Reject::unless_version(known.version),
            (true, false) => Reject::exists(),
        };
        let began = Instant::now();
        let done = if removes(sequence) {
            self.remove(number, known, rule).await
        } else {
            self.write_one(number, sequence, rule).await
        };
        let counts = &self.group().counts;
        match done {
            Ok(now) => {
                record.acknowledge(sequence);
                counts.written(self.took(began));
                if now.exists && now.version <= known.version {
                    let now = now.version;
                    let known = known.version;
                    let what = format_args!("version {now} of {} after {known}", key(number));
                    counts.find(Finding::Wrong, what);
                }
                Some(now)
            }
            Err(Error::Rejected { version: found }) => {
                let version = known.version;
                let what =
                    format_args!("{} is at version {}, not {version}", key(number), listed(found));
                counts.find(Finding::Wrong, what);
                None
            }
            Err(error) => {
                self.failed("a write", began, &error);
                None
            }
        }
    }

    async fn write_one(&self, number: u64, sequence: u64, rule: Reject) -> Result<KnownKey, Error> {
        let table = self.table(number);
        let bytes = value(table.id(), number, sequence, self.shared.data.written);
        let version = table.write_with(key(number), bytes, rule).await?;
        let exists = true;
        Ok(KnownKey { version, exists })
    }

    async fn remove(&self, number: u64, known: KnownKey, rule: Reject) -> Result<KnownKey, Error> {
        let removed = self.table(number).remove_with(key(number), rule).await?;
        if removed != known.exists.then_some(known.version) {
            let what = format_args!(
                "{} removed at version {}, not {}",
                key(number),
                listed(removed),
                known.version
            );
            self.group().counts.find(Finding::Wrong, what);
        }
        Ok(KnownKey { exists: false, ..known })
    }

    /// Checks that a conditional write is rejected with the known version.
    async fn refused(&self, number: u64, known: KnownKey) {
        let counts = &self.group().counts;
        let rule = if known.exists { Reject::exists() } else { Reject::absent() };
        let expected = known.exists.then_some(known.version);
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

    /// Increments this task's counter. Returns whether the increment was acknowledged.
    async fn increment(&self) -> bool {
        let group = self.group();
        let Some((name, record)) = group.counters.get(self.part as usize) else {
            return false;
        };
        let before = record.floor();
        let attempted = record.begin();
        let began = Instant::now();
        match self.tables[0].increment(name, 1).await {
            Ok(sum) => {
                let sum = u64::try_from(sum).unwrap_or(u64::MAX);
                record.acknowledge(sum);
                group.counts.written(self.took(began));
                if sum <= before || sum > attempted {
                    let what = format_args!("{name}: {sum} after {before}, attempt {attempted}");
                    group.counts.find(Finding::Wrong, what);
                }
                true
            }
            Err(error) => {
                self.failed("an increment", began, &error);
                false
            }
        }
    }

    async fn read(mut self) {
        while !self.stop.is_set() {
            let shared = self.shared.clone();
            let group = &shared.groups[self.group];
            let counter = self
                .random
                .draw()
                .is_multiple_of(10)
                .then(|| pick(&mut self.random, &group.counters));
            let number = *pick(&mut self.random, &group.keys);
            let began = Instant::now();
            let done = match counter {
                Some((name, record)) => {
                    self.read_one(&self.tables[0], record, name, check::counter).await
                }
                None => {
                    let seen = |found: Option<&Object>| check::object(&shared, number, found);
                    let record = &shared.records[number as usize].0;
                    self.read_one(self.table(number), record, &key(number), seen).await
                }
            };
            match done {
                Ok(()) => group.counts.read(self.took(began)),
                Err(error) => self.failed("a read", began, &error),
            }
            tokio::time::sleep(LOOP_INTERVAL).await;
        }
    }

    async fn read_one(
        &self,
        table: &Table,
        record: &TrackedObject,
        name: &str,
        seen: impl Fn(Option<&Object>) -> ReadValue,
    ) -> Result<(), Error> {
        // Taken first: the read need not show a write that is acknowledged while it runs.
        let floor = record.floor();
        let found = table.read(name).await?;
        let found = seen(found.as_ref());
        check::verify(self.group(), record, floor, name, found, Finding::Stale);
        Ok(())
    }
}
