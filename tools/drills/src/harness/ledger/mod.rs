//! A workload that writes as fast as it can, and records every change with its times. So a drill
//! can tell afterwards which changes are lost, how old they were, and whether later ones survived.
//!
//! # Invariants
//! 1. A key has one writer, and is not used again after a change with an unknown outcome.
//! 2. A writer's keys have the same first owner, so a master that is down stops no other's load.
//! 3. The client is gone when the workload has finished, so it repeats no change after a reboot.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use paxos::rng::SplitMix;
use ramkeep_client::{Error, Object, Table};
use ramkeep_command_runtime::Failure;
use tokio::task::JoinSet;

use super::background::{Background, until};
use super::report::{Report, facts};
use super::values::{key, length, mean, sequence_of, value};
use super::workload::{ClusterAccess, RECOVERY_DEADLINE, TABLE};
pub(crate) use super::workload::verdict::AllowedLoss;
use super::workload::verdict::{KeyChange, KeyHistory, ObservedValue, PowerVerdict};

const SIZES: RangeInclusive<usize> = 200..=32_000;
const WRITERS_PER_MASTER: u64 = 8;
/// Half of the keys get only one operation in this many, so the cleaner has old objects to move.
const COLD_ONE_IN: u64 = 64;
/// One operation in this many is a read, and one a removal.
const NON_WRITE_ONE_IN: u64 = 8;
/// Keys per batch after the load.
const BATCH: usize = 100;
/// Number of acknowledged changes that count as progress, and the interval at which they are counted.
const PROGRESS: u64 = 500;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The running workload.
pub(crate) struct LedgerLoad {
    acknowledged: Arc<AtomicU64>,
    running: Option<Background<Vec<LedgerWriter>>>,
    stopped: Vec<LedgerWriter>,
}

impl LedgerLoad {
    /// Creates the table, and begins to write about `bytes` of objects again and again.
    pub(crate) async fn start(
        access: &ClusterAccess,
        bytes: u64,
        seed: u64,
    ) -> Result<Self, Failure> {
        let writers = plan_writers(access, bytes).await?;
        let acknowledged = Arc::new(AtomicU64::new(0));
        let access = access.clone();
        let count = acknowledged.clone();
        let writers = Background::start(move |stop| async move {
            let client = access.connect().await?.with_deadline(RECOVERY_DEADLINE);
            let table = client.table(TABLE).await?;
            let mut running = JoinSet::new();
            let mut seeds = SplitMix(seed);
            for mut writer in writers {
                let table = table.clone();
                let stop = stop.clone();
                let count = count.clone();
                let random = SplitMix(seeds.draw());
                running.spawn(async move {
                    tokio::select! {
                        () = stop.wait() => {}
                        () = writer.run(&table, random, &count) => {}
                    }
                    writer
                });
            }
            Ok(running.join_all().await)
        });
        Ok(Self { acknowledged, running: Some(writers), stopped: Vec::new() })
    }

    /// The changes that were acknowledged so far.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Relaxed)
    }

    /// Waits until further changes are acknowledged.
    pub(crate) async fn wait_for_progress(&self) -> Result<(), Failure> {
        let wanted = self.acknowledged() + PROGRESS;
        until("progress of the workload", PROGRESS_INTERVAL, || self.acknowledged() >= wanted).await
    }

    /// Stops the workload, if it runs, without waiting for answers.
    pub(crate) async fn stop(&mut self) -> Result<(), Failure> {
        if let Some(mut running) = self.running.take() {
            self.stopped = running.finish().await?;
        }
        Ok(())
    }

    /// Stops the workload. Operations that failed after `excused` do not count.
    pub(crate) async fn finish(mut self, excused: SystemTime) -> Result<Ledger, Failure> {
        self.stop().await?;
        let mut ledger = Ledger::default();
        for writer in self.stopped {
            for (_, error) in writer.failures.iter().filter(|(at, _)| *at < excused) {
                tracing::warn!(%error, "an operation of the workload failed");
                ledger.failed_operations += 1;
            }
            ledger.stale_reads += writer.stale_reads;
            ledger.keys.extend(writer.keys);
        }
        Ok(ledger)
    }
}

async fn plan_writers(access: &ClusterAccess, bytes: u64) -> Result<Vec<LedgerWriter>, Failure> {
    let client = access.connect().await?;
    let table = client.create_spread_table(TABLE).await?.id();
    let map = client.tablet_map().await?;
    let mut writers: BTreeMap<_, LedgerWriter> = BTreeMap::new();
    for number in 0..=(bytes as f64 / mean(&SIZES)) as u64 {
        let hash = client.key_hasher().hash(table, key(number).as_bytes());
        let mut tablets = map.iter().flat_map(|table| &table.tablets);
        let tablet = tablets.find(|tablet| (tablet.first..=tablet.last).contains(&hash));
        let tablet = tablet.ok_or_else(|| Failure::new("a key of the drill has no tablet"))?;
        let writer = writers.entry((tablet.owner, number % WRITERS_PER_MASTER));
        writer.or_default().keys.push(KeyHistory {
            number,
            master: tablet.owner,
            changes: Vec::new(),
        });
    }
    Ok(writers.into_values().collect())
}

/// One task of the workload, with its history.
#[derive(Default)]
struct LedgerWriter {
    keys: Vec<KeyHistory>,
    failures: Vec<(SystemTime, Error)>,
    stale_reads: u64,
}

impl LedgerWriter {
    /// Writes each key once, and then goes on with random ones until an operation fails.
    async fn run(&mut self, table: &Table, mut random: SplitMix, acknowledged: &AtomicU64) {
        let all = self.keys.len() as u64;
        for turn in 0.. {
            let at = match random.below(COLD_ONE_IN) {
                _ if turn < all => turn,
                0 => random.below(all),
                _ => random.below(all.div_ceil(2)),
            };
            let history = &mut self.keys[at as usize];
            let exists = history.changes.last().is_some_and(|last| !last.is_removal);
            let done = match random.below(NON_WRITE_ONE_IN) {
                0 if turn >= all => {
                    let read = is_current(table, history).await;
                    read.map(|is_current| self.stale_reads += u64::from(!is_current))
                }
                drawn => {
                    let len = (drawn != 1 || !exists).then(|| length(&SIZES, &mut random));
                    let changed = change(table, history, len).await;
                    changed.map(|()| _ = acknowledged.fetch_add(1, Relaxed))
                }
            };
            if let Err(error) = done {
                return self.failures.push((SystemTime::now(), error));
            }
        }
    }
}

/// Writes a value of `len` bytes, or else removes the object.
async fn change(table: &Table, history: &mut KeyHistory, len: Option<usize>) -> Result<(), Error> {
    let number = history.number;
    let at = history.changes.len();
    let value = len.map(|len| value(table.id(), number, at as u64, len));
    // Recorded before it is sent: a change may take effect although its answer never comes.
    history.changes.push(KeyChange {
        is_removal: value.is_none(),
        sent: SystemTime::now(),
        acknowledged: None,
        version: None,
    });
    history.changes[at].version = match value {
        Some(value) => Some(table.write(key(number), value).await?),
        None => table.remove(key(number)).await?,
    };
    history.changes[at].acknowledged = Some(SystemTime::now());
    Ok(())
}

/// Whether a read returns the key's last change.
async fn is_current(table: &Table, history: &KeyHistory) -> Result<bool, Error> {
    let found = table.read(key(history.number)).await?;
    let found = observed_value(table, history, found.as_ref());
    Ok(history.lost(found).is_some_and(<[_]>::is_empty))
}

fn observed_value(table: &Table, of: &KeyHistory, found: Option<&Object>) -> ObservedValue {
    let Some(object) = found else {
        return ObservedValue::Nothing;
    };
    match sequence_of(table.id(), of.number, &object.value) {
        Some(sequence) => ObservedValue::Write(sequence as usize, object.version),
        None => ObservedValue::Damaged,
    }
}

/// The history of a finished workload.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    keys: Vec<KeyHistory>,
    failed_operations: u64,
    stale_reads: u64,
}

impl Ledger {
    /// Reads and rewrites every key, and adds the findings to the report.
    pub(crate) async fn check(
        &self,
        access: &ClusterAccess,
        excuse: &AllowedLoss,
        report: &mut Report,
    ) -> Result<(), Failure> {
        let client = access.connect().await?.with_deadline(RECOVERY_DEADLINE);
        let table = client.table(TABLE).await?;
        let mut verdict = PowerVerdict::default();
        for some in self.keys.chunks(BATCH) {
            let keys: Vec<String> = some.iter().map(|history| key(history.number)).collect();
            let found = table.multi_read(&keys).await?;
            let items: Vec<_> = keys.iter().map(|key| (key, b"again")).collect();
            // The new versions show whether the cluster issues a lost version again.
            let written = table.multi_write(&items).await;
            for ((history, found), next) in some.iter().zip(found).zip(written) {
                let found = observed_value(&table, history, found.as_ref());
                verdict.add(history, found, next?, excuse);
            }
        }
        verdict.report(report);
        report.check(facts! {
            stale_reads: self.stale_reads,
            failed_operations: self.failed_operations,
        });
        Ok(())
    }

    /// The longest time for which a change waited for its acknowledgement.
    pub(crate) fn slowest(&self) -> Duration {
        let changes = self.keys.iter().flat_map(|history| &history.changes);
        let took =
            changes.filter_map(|change| change.acknowledged?.duration_since(change.sent).ok());
        took.max().unwrap_or_default()
    }
}
