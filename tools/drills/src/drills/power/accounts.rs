//! A light workload whose changes span keys: transfers between native counters, and increments and
//! transfers in large Redis hashes.
//!
//! # Invariants
//! 1. Each change commits several keys, so the cluster may lose none that it has acknowledged. A fast
//!    commit may be lost as a plain write may, but only whole.
//! 2. The client and the front are gone when the workload has finished, so they repeat no change after
//!    a reboot.

use std::time::{Duration, SystemTime};

use paxos::rng::SplitMix;
use ramkeep_command_runtime::Failure;

use super::within;
use crate::harness::background::{Background, Stop};
use crate::harness::bank::hashes::{HashAccounts, found_by_check};
use crate::harness::bank::journal::{JournalEntry, TASKS, audit};
use crate::harness::bank::native::NativeAccounts;
use crate::harness::front::DrillFront;
use crate::harness::report::{Report, facts};
use crate::harness::workload::AllowedLoss;
use crate::harness::workload::ClusterAccess;

/// The longest pause between two entries of a task.
const MAX_PAUSE: Duration = Duration::from_millis(40);

/// A client that changes accounts.
pub(crate) trait AccountWriter {
    /// Number of accounts.
    const ACCOUNTS: u64;
    /// One entry in this many has a transfer.
    const TRANSFER_ONE_IN: u64;

    /// Adds amounts to accounts atomically.
    async fn add(&mut self, changes: &[(u64, i64)]) -> Result<(), Failure>;
}

/// The entries that a task has sent, and the failure that stopped it, if any.
#[derive(Default)]
struct TaskJournal {
    entries: Vec<JournalEntry>,
    failure: Option<(SystemTime, Failure)>,
}

/// The tasks that change one kind of accounts, and the entries of those that have ended.
#[derive(Default)]
struct Tasks {
    running: Vec<Background<TaskJournal>>,
    entries: Vec<JournalEntry>,
    failed: u64,
}

impl Tasks {
    async fn finish(&mut self, excused: SystemTime) -> Result<(), Failure> {
        for mut task in self.running.drain(..) {
            let journal = task.finish().await?;
            self.entries.extend(journal.entries);
            if let Some((_, failure)) = journal.failure.filter(|(at, _)| *at < excused) {
                tracing::warn!(%failure, "a change of the accounts failed");
                self.failed += 1;
            }
        }
        Ok(())
    }
}

/// The workload.
pub(super) struct AccountLoad {
    front: DrillFront,
    are_fast: bool,
    native: Tasks,
    hashes: Tasks,
}

impl AccountLoad {
    /// Starts a front, fills all accounts, and begins to change them.
    pub(super) async fn start(
        access: &ClusterAccess,
        seed: u64,
        are_fast: bool,
    ) -> Result<Self, Failure> {
        // Commits take one phase in some rounds, and mostly two in the others.
        let client = access.connect().await?;
        for table in [native::TABLE, "db0"] {
            client.keep_together(table, seed % 5 < 3).await?;
            client.create_table(table).await?;
        }
        let mut load = Self {
            are_fast,
            front: DrillFront::start(access, are_fast).await?,
            native: Tasks::default(),
            hashes: Tasks::default(),
        };
        NativeAccounts::connect(access).await?.fill().await?;
        HashAccounts::fill(&load.front).await?;
        let mut seeds = SplitMix(seed);
        for task in 0..TASKS {
            let access = access.clone();
            let random = SplitMix(seeds.draw());
            load.native.running.push(Background::start(move |stop| async move {
                let writer = NativeAccounts::connect(&access).await?.with_fast_commits(are_fast);
                Ok(run_task(writer, task, random, &stop).await)
            }));
            let address = load.front.address().to_owned();
            let random = SplitMix(seeds.draw());
            load.hashes.running.push(Background::start(move |stop| async move {
                let writer = HashAccounts::connect(&address).await?;
                Ok(run_task(writer, task, random, &stop).await)
            }));
        }
        Ok(load)
    }

    /// Stops the workload, if it runs, without waiting for answers. Entries that failed after `excused`
    /// do not count.
    pub(super) async fn finish(&mut self, excused: SystemTime) -> Result<(), Failure> {
        self.native.finish(excused).await?;
        self.hashes.finish(excused).await?;
        self.front.kill().await
    }

    /// Audits all accounts, and adds the results to the report.
    pub(super) async fn check(
        &self,
        access: &ClusterAccess,
        excuse: &AllowedLoss,
        report: &mut Report,
    ) -> Result<(), Failure> {
        let excused_from =
            excuse.window.filter(|_| self.are_fast).map(|window| excuse.cut - window);
        let balances = NativeAccounts::connect(access).await?.balances().await?;
        let native = audit(&self.native.entries, &balances, excused_from);
        let contents = HashAccounts::contents(&DrillFront::start(access, false).await?).await?;
        let hashes = audit(&self.hashes.entries, &contents.balances, excused_from);
        let damaged = contents.damaged.max(found_by_check(access).await?);
        report.add(facts! {
            acknowledged_transfers: native.acknowledged,
            acknowledged_hash_changes: hashes.acknowledged,
            fast_commits_lost_in_window: native.excused + hashes.excused,
        });
        report.check(facts! {
            lost_transfers: native.lost,
            wrong_accounts: native.wrong_balances,
            accounts_total_off_by: native.total_off_by,
            failed_account_changes: self.native.failed + self.hashes.failed,
            idle_workloads: u64::from(native.acknowledged == 0) + u64::from(hashes.acknowledged == 0),
        });
        report.check(facts! {
            damaged_collections: damaged,
            lost_hash_changes: hashes.lost,
            wrong_fields: hashes.wrong_balances,
            fields_total_off_by: hashes.total_off_by,
        });
        Ok(())
    }
}

/// Sends entries until one fails, or the load is stopped.
async fn run_task<W: AccountWriter>(
    mut writer: W,
    task: u64,
    mut random: SplitMix,
    stop: &Stop,
) -> TaskJournal {
    let mut journal = TaskJournal::default();
    while journal.failure.is_none() && !stop.is_set() {
        let transfers = random.below(W::TRANSFER_ONE_IN) == 0;
        let mut entry = JournalEntry::draw(task, W::ACCOUNTS, transfers, &mut random);
        let changes = entry.changes();
        tokio::select! {
            () = stop.wait() => {}
            added = writer.add(&changes) => match added {
                Ok(()) => entry.acknowledged = Some(SystemTime::now()),
                Err(failure) => journal.failure = Some((SystemTime::now(), failure)),
            },
        }
        journal.entries.push(entry);
        tokio::time::sleep(within(MAX_PAUSE, &mut random)).await;
    }
    journal
}
