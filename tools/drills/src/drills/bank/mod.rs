//! `drill bank`: client processes transfer amounts between accounts, while servers and clients are
//! killed and tablets move. Read-only transactions add up all accounts meanwhile.

pub(crate) mod teller;

use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use parking_lot::Mutex;
use ramkeep_client::limits::MAX_TRANSACTION_KEYS;
use ramkeep_cluster::watch::WAIT_TIMEOUT;
use ramkeep_command_runtime::Failure;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;
use tokio::task::JoinSet;

use crate::harness::background::{Background, Stop, until};
use crate::harness::bank::journal::{BankPlan, EntryOutcome, total_off_by};
use crate::harness::bank::native::{ACCOUNTS, NativeAccounts, TALLIES};
use crate::harness::binary::{CommandEnd, DrillBinary};
use crate::harness::counts::ms;
use crate::harness::flags::CommonFlags;
use crate::harness::report::{Report, facts};
use crate::harness::testbed::{Round, Testbed};
use crate::harness::workload::{AllowedLoss, ClusterAccess};

/// Interval between audits, and between polls of the tellers.
const LOOP_INTERVAL: Duration = Duration::from_millis(20);

/// The end of the `--help` text.
const AFTER_HELP: &str = "\
After each kill of a server, a client is killed or stopped, and a quarter of the accounts moves. JSON: \
transfers, conflicts, audits, servers_killed, clients_killed, moves, and longest_lock_ms (from the end of a \
client until an audit has read all accounts). These must be 0: wrong_totals, wrong_accounts, overdrawn_accounts, \
lost_transfers, miscounted_transfers (ran twice or not at all), failed_transfers.";

/// Flags of `drill bank`.
#[derive(Clone, Debug, Args)]
#[command(after_help = AFTER_HELP)]
#[command(mut_arg("size", |arg| arg.default_value("4MiB")))]
pub struct BankArgs {
    /// Transfers to make, at least
    #[arg(long, default_value_t = 200_000)]
    transfers: u64,
    /// Servers to kill, one after the other
    #[arg(long, default_value_t = 20)]
    kills: u64,
    /// Accounts
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u64).range(2..=MAX_TRANSACTION_KEYS as u64))]
    accounts: u64,
    /// Client processes that transfer
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..=64))]
    tellers: u64,
    /// Keep the tables on one master between the moves, so that most transfers commit in one phase
    #[arg(long)]
    together: bool,
    #[command(flatten)]
    common: CommonFlags,
}

/// The results of the audits.
#[derive(Clone, Copy, Debug, Default)]
struct Audits {
    done: u64,
    wrong_totals: u64,
    overdrawn: u64,
}

/// The tellers of a drill.
#[derive(Default)]
struct Tellers {
    access: ClusterAccess,
    accounts: u64,
    running: Vec<Child>,
    /// The tasks that read the tellers' output.
    readers: JoinSet<()>,
    reported: Arc<Mutex<TellerReports>>,
}

/// What the tellers have printed so far.
#[derive(Default)]
struct TellerReports {
    journals: Vec<Vec<EntryOutcome>>,
    /// The conflicts of each teller.
    conflicts: Vec<u64>,
    transfers: u64,
    has_failure: bool,
}

impl TellerReports {
    fn add(&mut self, line: &str) -> Option<()> {
        let line: Value = serde_json::from_str(line).ok()?;
        let task = line["task"].as_u64()?;
        let outcome = teller::outcome(&line);
        self.transfers += u64::from(matches!(outcome, EntryOutcome::Committed(..)));
        self.has_failure |= matches!(outcome, EntryOutcome::Failed(..));
        self.journals[task as usize].push(outcome);
        self.conflicts[(task / teller::TASKS) as usize] = line["conflicts"].as_u64()?;
        Some(())
    }
}

impl Tellers {
    fn start_one(&mut self) -> Result<(), Failure> {
        let reported = self.reported.clone();
        let number = self.readers.len();
        reported.lock().conflicts.push(0);
        reported.lock().journals.extend((0..teller::TASKS).map(|_| Vec::new()));
        let arguments = ["drill", "teller", &number.to_string(), &self.accounts.to_string()];
        let mut command = DrillBinary::OWN.command(&self.access, &arguments)?;
        let command = command.stdout(Stdio::piped()).stderr(Stdio::inherit());
        let mut child = command.kill_on_drop(true).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        self.readers.spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                reported.lock().add(&line);
            }
        });
        self.running.push(child);
        Ok(())
    }

    fn transfers(&self) -> u64 {
        self.reported.lock().transfers
    }

    /// Waits until `transfers` transfers are acknowledged, or one has failed and so ended its task.
    async fn reach(&self, transfers: u64) -> Result<(), Failure> {
        let has_failure = || self.reported.lock().has_failure;
        while self.transfers() < transfers && !has_failure() {
            let seen = self.transfers();
            until("a transfer", LOOP_INTERVAL, || self.transfers() > seen || has_failure()).await?;
        }
        Ok(())
    }

    /// Kills all tellers, and reads their last lines.
    async fn finish(mut self) -> Result<TellerReports, Failure> {
        for teller in &mut self.running {
            teller.kill().await?;
        }
        self.readers.join_all().await;
        let mut reported = std::mem::take(&mut *self.reported.lock());
        // Each task may have been killed with an entry in flight.
        reported.journals.iter_mut().for_each(|journal| journal.push(EntryOutcome::Unknown));
        Ok(reported)
    }

    /// Kills or stops the oldest teller in the middle of its work. Returns the time until all accounts
    /// could be read.
    async fn interrupt(
        &mut self,
        signal: Signal,
        auditor: &NativeAccounts,
        audits: &mut Audits,
    ) -> Result<Duration, Failure> {
        let mut child = self.running.remove(0);
        let began = Instant::now();
        let pid = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        let pid = pid.ok_or_else(|| Failure::new("a teller has ended by itself"))?;
        kill_process(pid, signal).map_err(Failure::new)?;
        audits.add(auditor).await?;
        let took = began.elapsed();
        if signal == Signal::STOP {
            kill_process(pid, Signal::CONT).map_err(Failure::new)?;
            self.running.push(child);
        } else {
            child.wait().await?;
            self.start_one()?;
        }
        Ok(took)
    }
}

impl Audits {
    /// Checks what holds at every moment, even while transfers run.
    async fn add(&mut self, auditor: &NativeAccounts) -> Result<(), Failure> {
        let all = auditor.snapshot().await?;
        self.done += 1;
        self.wrong_totals += u64::from(total_off_by(&all) != 0);
        self.overdrawn += all.iter().flatten().filter(|balance| **balance < 0).count() as u64;
        Ok(())
    }
}

async fn keep_auditing(
    access: ClusterAccess,
    plan: BankPlan,
    stop: Stop,
) -> Result<Audits, Failure> {
    let auditor = NativeAccounts::open(access.connect_for_recovery().await?, plan).await?;
    let mut audits = Audits::default();
    while !stop.is_set() {
        audits.add(&auditor).await?;
        tokio::time::sleep(LOOP_INTERVAL).await;
    }
    Ok(audits)
}

impl BankArgs {
    /// Runs the drill.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        let mut setup = self.common.setup(0, self.common.size.0.max(1))?;
        setup.keeps_balancing = self.together;
        let mut testbed = Testbed::begin("bank", round, setup).await?;
        let access = testbed.access.clone();
        let accounts = self.accounts;
        let plan = teller::plan(accounts);
        let client = access.connect_for_recovery().await?;
        if self.together {
            client.keep_together(ACCOUNTS, true).await?;
            client.keep_together(TALLIES, true).await?;
        }
        let auditor = NativeAccounts::open(client, plan).await?;
        auditor.fill().await?;
        let mut tellers = Tellers { access: access.clone(), accounts, ..Tellers::default() };
        (0..self.tellers).try_for_each(|_| tellers.start_one())?;
        let mut auditing = Background::start(move |stop| keep_auditing(access, plan, stop));
        let mut audits = Audits::default();
        let mut longest = Duration::ZERO;
        for kill in 0..self.kills {
            tellers.reach((kill + 1) * self.transfers / (self.kills + 1)).await?;
            let at = (kill % testbed.cluster.servers.len() as u64) as usize;
            testbed.crash_and_restart(at).await?;
            move_quarter(&mut testbed, at).await?;
            let signal = [Signal::KILL, Signal::STOP][kill as usize % 2];
            longest = longest.max(tellers.interrupt(signal, &auditor, &mut audits).await?);
            let transfers = tellers.transfers();
            let kills = kill + 1;
            round.timeline.print(format_args!("{transfers} transfers, {kills} kills"));
        }
        tellers.reach(self.transfers).await?;
        let reported = tellers.finish().await?;
        let others = auditing.finish().await?;
        audits.add(&auditor).await?;
        let balances = auditor.balances(reported.journals.len() as u64).await?;
        let audit = plan.audit(&reported.journals, &balances, &AllowedLoss::none());
        testbed.report.add(facts! {
            transfers: audit.acknowledged,
            conflicts: reported.conflicts.iter().sum::<u64>(),
            audits: audits.done + others.done,
            servers_killed: self.kills,
            clients_killed: self.kills,
            moves: self.kills,
            longest_lock_ms: ms(longest),
        });
        testbed.report.check(facts! {
            wrong_totals: audits.wrong_totals + others.wrong_totals,
            overdrawn_accounts: audits.overdrawn + others.overdrawn,
            wrong_accounts: audit.wrong_balances,
            lost_transfers: audit.lost,
            miscounted_transfers: audit.miscounted,
            failed_transfers: audit.failed,
        });
        testbed.finish().await
    }
}

/// Moves a quarter of the accounts to the server with this index, as soon as it takes them.
async fn move_quarter(testbed: &mut Testbed, at: usize) -> Result<(), Failure> {
    let to = testbed.cluster.servers[at].announcement.id;
    let quarter = testbed.random.draw() % 4;
    let range = format!("{:016x}-{:016x}", quarter << 62, quarter << 62 | u64::MAX >> 2);
    let arguments = ["move", ACCOUNTS, "--range", &range, "--to", &to.to_string()];
    let began = Instant::now();
    loop {
        match DrillBinary::OWN.run(&testbed.access, &arguments).await? {
            CommandEnd::Printed(_) => return Ok(()),
            CommandEnd::Failed { message, .. } if began.elapsed() > WAIT_TIMEOUT => {
                return Err(Failure::new(format!("the accounts do not move: {message}")));
            }
            CommandEnd::Failed { .. } => tokio::time::sleep(LOOP_INTERVAL).await,
        }
    }
}
