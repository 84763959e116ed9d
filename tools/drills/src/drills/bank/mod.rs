//! `drill bank`: client processes transfer amounts between accounts, while servers and clients are
//! killed and tablets move. Read-only transactions add up all accounts meanwhile.

pub(crate) mod teller;

use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use parking_lot::Mutex;
use ramkeep_client::limits::MAX_TRANSACTION_KEYS;
use ramkeep_client::{Client, Error, NewObject, NewValue, Table};
use ramkeep_cluster::watch::WAIT_TIMEOUT;
use ramkeep_command_runtime::Failure;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;

use self::teller::{ACCOUNTS, COUNTS, account, balance};
use crate::harness::background::{Background, Stop};
use crate::harness::binary::{CommandEnd, DrillBinary};
use crate::harness::counts::ms;
use crate::harness::flags::CommonFlags;
use crate::harness::report::{Report, facts};
use crate::harness::testbed::{Round, Testbed};
use crate::harness::workload::{ClusterAccess, RECOVERY_DEADLINE};

/// The initial balance of each account.
const OPENING_BALANCE: i64 = 1_000;
/// Interval between audits, and between polls of the tellers.
const LOOP_INTERVAL: Duration = Duration::from_millis(20);

/// The end of the `--help` text.
const AFTER_HELP: &str = "\
After each kill of a server, a client is killed or stopped, and a quarter of the accounts moves. JSON: \
transfers, conflicts, audits, servers_killed, clients_killed, moves, and longest_lock_ms (from the end of a \
client until an audit has read all accounts). These must be 0: wrong_totals, overdrawn_accounts, \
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
struct Tellers {
    access: ClusterAccess,
    accounts: u64,
    running: Vec<Child>,
    /// The last line of each teller so far, by its number.
    reported: Arc<Mutex<Vec<Value>>>,
}

/// The accounts, as the drill's own client sees them.
#[derive(Clone)]
struct Auditor {
    client: Client,
    table: Table,
    keys: Vec<String>,
}

impl Tellers {
    fn start_one(&mut self) -> Result<(), Failure> {
        let reported = self.reported.clone();
        let number = self.reported.lock().len();
        reported.lock().push(Value::Null);
        let arguments = ["drill", "teller", &number.to_string(), &self.accounts.to_string()];
        let mut command = DrillBinary::OWN.command(&self.access, &arguments)?;
        let command = command.stdout(Stdio::piped()).stderr(Stdio::inherit());
        let mut child = command.kill_on_drop(true).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        tokio::spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                if let Ok(counts) = serde_json::from_str(&line) {
                    reported.lock()[number] = counts;
                }
            }
        });
        self.running.push(child);
        Ok(())
    }

    fn sum(&self, name: &str) -> u64 {
        self.reported.lock().iter().filter_map(|counts| counts[name].as_u64()).sum()
    }

    /// Waits until `transfers` transfers are acknowledged.
    async fn reach(&self, transfers: u64) -> Result<(), Failure> {
        let mut progress = (self.sum("transfers"), Instant::now());
        while progress.0 < transfers {
            tokio::time::sleep(LOOP_INTERVAL).await;
            if self.sum("transfers") > progress.0 {
                progress = (self.sum("transfers"), Instant::now());
            } else if progress.1.elapsed() > WAIT_TIMEOUT {
                return Err(Failure::new(format!("no transfer was made for {WAIT_TIMEOUT:?}")));
            }
        }
        Ok(())
    }

    /// Kills or stops the oldest teller in the middle of its work. Returns the time until all accounts
    /// could be read.
    async fn interrupt(
        &mut self,
        signal: Signal,
        auditor: &Auditor,
        audits: &mut Audits,
    ) -> Result<Duration, Failure> {
        let mut child = self.running.remove(0);
        let began = Instant::now();
        let pid = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        let pid = pid.ok_or_else(|| Failure::new("a teller has ended by itself"))?;
        kill_process(pid, signal).map_err(Failure::new)?;
        auditor.audit(audits).await?;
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

impl Auditor {
    async fn connect(access: &ClusterAccess, accounts: u64) -> Result<Self, Failure> {
        let client = access.connect().await?.with_deadline(RECOVERY_DEADLINE);
        Ok(Self {
            table: client.create_table(ACCOUNTS).await?,
            keys: (0..accounts).map(account).collect(),
            client,
        })
    }

    async fn open_accounts(&self) -> Result<(), Error> {
        let mut opening = self.client.transaction();
        let value = NewValue::Counter(OPENING_BALANCE);
        for key in &self.keys {
            opening.put(&self.table, key, NewObject { value, ttl: None });
        }
        opening.commit().await
    }

    async fn audit(&self, audits: &mut Audits) -> Result<(), Error> {
        let all = self.client.transact(async |tx| tx.multi_read(&self.table, &self.keys).await);
        let all = Vec::from_iter(all.await?.iter().map(|object| balance(object.as_ref())));
        audits.done += 1;
        audits.wrong_totals +=
            u64::from(all.iter().sum::<i64>() != OPENING_BALANCE * all.len() as i64);
        audits.overdrawn += all.iter().filter(|balance| **balance < 0).count() as u64;
        Ok(())
    }
}

async fn keep_auditing(
    access: ClusterAccess,
    accounts: u64,
    stop: Stop,
) -> Result<Audits, Failure> {
    let auditor = Auditor::connect(&access, accounts).await?;
    let mut audits = Audits::default();
    while !stop.is_set() {
        auditor.audit(&mut audits).await?;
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
        if self.together {
            keep_together(&access).await?;
        }
        let auditor = Auditor::connect(&access, accounts).await?;
        let counts = auditor.client.create_table(COUNTS).await?;
        auditor.open_accounts().await?;
        let mut tellers = Tellers {
            access: access.clone(),
            accounts,
            running: Vec::new(),
            reported: Arc::default(),
        };
        (0..self.tellers).try_for_each(|_| tellers.start_one())?;
        let mut auditing = Background::start(move |stop| keep_auditing(access, accounts, stop));
        let mut audits = Audits::default();
        let mut longest = Duration::ZERO;
        for kill in 0..self.kills {
            tellers.reach((kill + 1) * self.transfers / (self.kills + 1)).await?;
            let at = (kill % testbed.cluster.servers.len() as u64) as usize;
            testbed.crash_and_restart(at).await?;
            move_quarter(&mut testbed, at).await?;
            let signal = [Signal::KILL, Signal::STOP][kill as usize % 2];
            longest = longest.max(tellers.interrupt(signal, &auditor, &mut audits).await?);
            let transfers = tellers.sum("transfers");
            let kills = kill + 1;
            round.timeline.print(format_args!("{transfers} transfers, {kills} kills"));
        }
        tellers.reach(self.transfers).await?;
        for teller in &mut tellers.running {
            teller.kill().await?;
        }
        let others = auditing.finish().await?;
        let acknowledged = tellers.reported.lock().clone();
        auditor.audit(&mut audits).await?;
        testbed.report.add(facts! {
            transfers: tellers.sum("transfers"),
            conflicts: tellers.sum("conflicts"),
            audits: audits.done + others.done,
            servers_killed: self.kills,
            clients_killed: self.kills,
            moves: self.kills,
            longest_lock_ms: ms(longest),
        });
        testbed.report.check(facts! {
            wrong_totals: audits.wrong_totals + others.wrong_totals,
            overdrawn_accounts: audits.overdrawn + others.overdrawn,
            lost_transfers: lost(&counts, &acknowledged).await?,
            miscounted_transfers: tellers.sum("miscounted"),
            failed_transfers: tellers.sum("failed"),
        });
        testbed.finish().await
    }
}

async fn keep_together(access: &ClusterAccess) -> Result<(), Failure> {
    let client = access.connect().await?;
    client.keep_together(ACCOUNTS, true).await?;
    Ok(client.keep_together(COUNTS, true).await?)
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

/// Counts the acknowledged transfers that are missing from the tellers' stored counters.
async fn lost(counts: &Table, acknowledged: &[Value]) -> Result<u64, Failure> {
    let mut left =
        Vec::from_iter(acknowledged.iter().map(|counts| counts["transfers"].as_u64().unwrap_or(0)));
    let mut all = counts.scan();
    while let Some((key, count)) = all.next().await.transpose()? {
        let teller = String::from_utf8_lossy(&key)
            .split('/')
            .next()
            .and_then(|number| number.parse::<usize>().ok());
        if let Some(left) = teller.and_then(|teller| left.get_mut(teller)) {
            *left = left.saturating_sub(balance(Some(&count)).cast_unsigned());
        }
    }
    Ok(left.iter().sum())
}
