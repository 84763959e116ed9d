//! A light workload whose changes span keys: transfers between native counters, and increments and
//! transfers in large Redis hashes.
//!
//! # Invariants
//! 1. Each change commits several keys, so the cluster may lose none that it has acknowledged. A fast
//!    commit may be lost as a plain write may, but only whole.
//! 2. The client and the front are gone when the workload has finished, so they repeat no change after
//!    a reboot.

use std::time::Duration;

use ramkeep_cluster::ChildProcess;
use ramkeep_command_runtime::Failure;

use crate::harness::background::Background;
use crate::harness::bank::Bank;
use crate::harness::bank::hashes::{ALL_FIELDS, HashAccounts, found_by_check};
use crate::harness::bank::journal::{BankPlan, EntryOutcome};
use crate::harness::bank::native::{ACCOUNTS, NativeAccounts, TALLIES};
use crate::harness::front::start_front;
use crate::harness::report::{Report, facts};
use crate::harness::workload::{AllowedLoss, ClusterAccess};

/// The longest pause between two entries of a task.
const MAX_PAUSE: Duration = Duration::from_millis(40);
/// The tasks of each kind of accounts.
const TASKS: u64 = 2;
/// The number of native accounts and tallies.
const COUNTERS: u64 = 200;

/// The workload.
pub(super) struct AccountLoad {
    front: ChildProcess,
    are_fast: bool,
    native: BankPlan,
    hashes: BankPlan,
    /// The native tasks come first, here and among the journals.
    running: Vec<Background<Vec<EntryOutcome>>>,
    journals: Vec<Vec<EntryOutcome>>,
}

/// A tenth of all accounts are tallies, so that each master has some.
fn plan(all: u64, transfer_one_in: u64, seed: u64) -> BankPlan {
    let tallies_per_task = all / 10 / TASKS;
    BankPlan { accounts: all - TASKS * tallies_per_task, tallies_per_task, transfer_one_in, seed }
}

impl AccountLoad {
    /// Starts a front, fills all accounts, and begins to change them.
    pub(super) async fn start(
        access: &ClusterAccess,
        seed: u64,
        are_fast: bool,
    ) -> Result<Self, Failure> {
        // Commits take one phase in some rounds, and mostly two in the others.
        let client = access.connect_for_recovery().await?;
        for table in [ACCOUNTS, TALLIES, "db0"] {
            client.keep_together(table, seed % 5 < 3).await?;
            client.create_table(table).await?;
        }
        let front = start_front(access, are_fast).await?;
        let native = plan(COUNTERS, 1, seed);
        let hashes = plan(ALL_FIELDS, 2, !seed);
        NativeAccounts::open(client, native).await?.fill().await?;
        HashAccounts::fill(&front, hashes).await?;
        let running = Vec::from_iter((0..2 * TASKS).map(|task| {
            let access = access.clone();
            let address = front.address();
            Background::start(move |stop| async move {
                let plan = if task < TASKS { native } else { hashes };
                let bank = if task < TASKS {
                    let client = access.connect_for_recovery().await?;
                    NativeAccounts::open(client, plan).await?.for_task(are_fast)
                } else {
                    Bank::Hashes(HashAccounts::connect(&address).await?)
                };
                let mut journal = Vec::new();
                bank.run(plan, task % TASKS, MAX_PAUSE, stop, |it| journal.push(it)).await;
                Ok(journal)
            })
        }));
        Ok(Self { front, are_fast, native, hashes, running, journals: Vec::new() })
    }

    /// Stops the workload, if it runs, without waiting for answers.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        for mut task in self.running.drain(..) {
            self.journals.push(task.finish().await?);
        }
        Ok(self.front.kill().await?)
    }

    /// Audits all accounts, and adds the results to the report.
    pub(super) async fn check(
        &self,
        access: &ClusterAccess,
        excuse: &AllowedLoss,
        report: &mut Report,
    ) -> Result<(), Failure> {
        let may = AllowedLoss { window: excuse.window.filter(|_| self.are_fast), ..excuse.clone() };
        let (native, hashes) = self.journals.split_at(TASKS as usize);
        let counters =
            NativeAccounts::open(access.connect_for_recovery().await?, self.native).await?;
        let native = self.native.audit(native, &counters.balances(TASKS).await?, &may);
        let contents = HashAccounts::contents(&start_front(access, false).await?).await?;
        let hashes = self.hashes.audit(hashes, &contents.balances, &may);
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
            failed_account_changes: native.failed + hashes.failed,
            miscounted_transfers: native.miscounted + hashes.miscounted,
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
