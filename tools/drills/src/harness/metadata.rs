//! A steady load of metadata commands: it creates, lists and drops tables, and opens client leases.
//! Half of the commands use the client library. The others are raw requests, and each is sent a
//! second time after its answer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ramkeep_client::{Client, Error, TableId};
use ramkeep_command_runtime::Failure;
use ramkeep_command_runtime::connect::parse;
use ramkeep_coordinator_client::shell::Coordinators;
use ramkeep_rpc::Identity;
use ramkeep_wire::ClientLease;
use ramkeep_wire::coordinator::{Answer, Once, Refused, Request};
use tokio::task::JoinSet;

use super::background::{Background, Stop, until};
use super::expected_tables::{ExpectedTables, PREFIX};
use super::workload::ClusterAccess;

/// This many answered commands count as progress.
const PROGRESS_STEP: u64 = 20;
/// Tasks, each on names of its own.
const TASKS: usize = 4;
/// Tables that a task keeps at a time.
const LIVE_TABLES: usize = 6;
/// How long a command may take with all its retries.
const DEADLINE: Duration = Duration::from_secs(45);
/// Pause between two commands of a task.
const LOOP_INTERVAL: Duration = Duration::from_millis(15);
/// Pause between two attempts at a command.
const RETRY_DELAY: Duration = Duration::from_millis(5);
/// Pause between two renewals of a client lease.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);

/// The running load.
#[derive(Debug)]
pub(crate) struct Metadata {
    client: Client,
    first: TableId,
    answered: Arc<AtomicU64>,
    background: Background<ExpectedTables>,
}

impl Metadata {
    /// Starts the load.
    pub(crate) async fn start(access: &ClusterAccess) -> Result<Self, Failure> {
        let client = access.connect().await?;
        let first = client.create_table("before metadata").await?.id();
        let answered = Arc::new(AtomicU64::new(0));
        let access = access.clone();
        let count = answered.clone();
        let background = Background::start(move |stop| async move {
            let mut tasks = JoinSet::new();
            for number in 0..TASKS {
                let task = MetadataTask::new(&access, count.clone()).await?;
                tasks.spawn(task.run(format!("{PREFIX}{number}"), stop.clone()));
            }
            let mut all = ExpectedTables::default();
            while let Some(ended) = tasks.join_next().await {
                all.add(ended?);
            }
            Ok(all)
        });
        Ok(Self { client, first, answered, background })
    }

    /// Waits until some more commands were answered.
    pub(crate) async fn progress(&self) -> Result<(), Failure> {
        let enough = self.answered.load(Relaxed) + PROGRESS_STEP;
        let is_done = || self.answered.load(Relaxed) >= enough;
        until("answers to metadata commands", LOOP_INTERVAL, is_done).await
    }

    /// Stops the load, and compares the expected tables with the cluster's tables.
    pub(crate) async fn finish(mut self) -> Result<ExpectedTables, Failure> {
        let mut expected = self.background.finish().await?;
        let last = self.client.create_table("after metadata").await?.id();
        let tables = self.client.tablet_map().await?;
        expected.close(&tables, self.first, last);
        Ok(expected)
    }
}

/// A task that sends commands for its own table names.
struct MetadataTask {
    addresses: Vec<String>,
    client: Client,
    own: RawCommands,
    expected: ExpectedTables,
    answered: Arc<AtomicU64>,
}

impl MetadataTask {
    async fn new(access: &ClusterAccess, answered: Arc<AtomicU64>) -> Result<Self, Failure> {
        Ok(Self {
            addresses: access.addresses.clone(),
            client: access.connect().await?.with_deadline(DEADLINE),
            own: RawCommands::new(access).await?,
            expected: ExpectedTables::default(),
            answered,
        })
    }

    async fn run(mut self, prefix: String, stop: Stop) -> ExpectedTables {
        let mut standing = VecDeque::new();
        let mut number = 0u64;
        while !stop.is_set() {
            number += 1;
            let name = format!("{prefix} {number}");
            self.create(&name).await;
            if number.is_multiple_of(3) {
                self.create(&name).await;
            }
            if number.is_multiple_of(4) {
                self.drop_table(&name).await;
                self.create(&name).await;
            }
            if number.is_multiple_of(5) {
                self.check_list().await;
                self.own.check_lease(&mut self.expected).await;
            }
            standing.push_back(name);
            if standing.len() > LIVE_TABLES
                && let Some(oldest) = standing.pop_front()
            {
                self.drop_table(&oldest).await;
            }
        }
        self.expected
    }

    /// Whether the next command goes through the client library.
    fn by_library(&self) -> bool {
        self.expected.commands.is_multiple_of(2)
    }

    /// Creates a table, or opens it if it exists.
    async fn create(&mut self, name: &str) {
        if self.expected.is_unknown(name) {
            return;
        }
        let created = if self.by_library() {
            let table = self.client.create_table(name).await;
            table.map(|table| table.id()).map_err(|error| error.to_string())
        } else {
            self.own.create(name).await
        };
        match created {
            Ok(id) => self.expected.created(name, id),
            Err(why) => self.expected.unanswered(name, why),
        }
        self.pause().await;
    }

    async fn drop_table(&mut self, name: &str) {
        if self.expected.is_unknown(name) {
            return;
        }
        let dropped = if self.by_library() {
            match self.client.drop_table(name).await {
                Err(Error::TableNotFound) => Ok(false),
                done => done.map(|()| true).map_err(|error| error.to_string()),
            }
        } else {
            self.own.drop_table(name).await
        };
        match dropped {
            Ok(true) => self.expected.dropped(name),
            Ok(false) => self.expected.missed(name),
            Err(why) => self.expected.unanswered(name, why),
        }
        self.pause().await;
    }

    async fn pause(&self) {
        self.answered.fetch_add(1, Relaxed);
        tokio::time::sleep(LOOP_INTERVAL).await;
    }

    /// Checks that a new client sees every table.
    async fn check_list(&mut self) {
        let builder = Client::builder().coordinators(self.addresses.clone());
        let listed = match builder.deadline(DEADLINE).connect().await {
            Ok(visitor) => visitor.tables().await,
            Err(error) => Err(error),
        };
        let tables = match listed {
            Ok(tables) => tables,
            Err(error) => return self.expected.failed(format_args!("a new client: {error}")),
        };
        let is_there =
            |name: &str, id| tables.iter().any(|table| table.name == name && table.id == id);
        let missed = self.expected.live().filter(|(name, id)| !is_there(name, **id));
        let missed: Vec<String> = missed.map(|(name, _)| name.clone()).collect();
        self.expected.answered();
        missed.iter().for_each(|name| self.expected.missed(name));
    }
}

/// Sends raw requests, and repeats each after its answer.
struct RawCommands {
    coordinators: Coordinators,
    lease: ClientLease,
    renewed: Instant,
    sequence: u64,
    /// A command that has run, to be sent again.
    old: Option<Request>,
}

impl RawCommands {
    async fn new(access: &ClusterAccess) -> Result<Self, Failure> {
        let mut own = Self {
            coordinators: Coordinators::new(&parse(&access.addresses)?, Identity::new(None)),
            lease: ClientLease::NONE,
            renewed: Instant::now(),
            sequence: 0,
            old: None,
        };
        own.lease = own.open(nonce()?).await.map_err(Failure::new)?;
        Ok(own)
    }

    /// Retries the request until the leader's answer is final.
    async fn ask(&mut self, request: &Request) -> Result<Answer, String> {
        let until = Instant::now() + DEADLINE;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let response = self.coordinators.call_within(request, left).await;
            match response.map_err(|error| error.to_string())?.answer {
                Answer::Refused(Refused::Limit(why)) if left.is_zero() => return Err(why),
                Answer::Refused(Refused::Limit(_)) => tokio::time::sleep(RETRY_DELAY).await,
                answer => return Ok(answer),
            }
        }
    }

    async fn open(&mut self, nonce: [u8; 16]) -> Result<ClientLease, String> {
        match self.ask(&Request::OpenClientLease { nonce }).await? {
            Answer::ClientLease { lease, .. } => Ok(lease),
            other => Err(Failure::unexpected(&other).to_string()),
        }
    }

    /// Numbers the next command. The last few results stay unacknowledged.
    async fn once(&mut self) -> Result<Option<Once>, String> {
        if self.renewed.elapsed() > RENEW_INTERVAL {
            let lease = self.lease;
            self.ask(&Request::RenewClientLease { lease }).await?;
            self.renewed = Instant::now();
        }
        self.sequence += 1;
        Ok(Some(Once {
            lease: self.lease,
            sequence: self.sequence,
            acked: self.sequence.saturating_sub(3),
        }))
    }

    /// Sends a command, then repeats the previous command.
    async fn issue(&mut self, request: Request) -> Result<Answer, String> {
        let answer = self.ask(&request).await?;
        if let Some(old) = self.old.replace(request) {
            // The leader must answer the duplicate without executing it.
            self.ask(&old).await?;
        }
        Ok(answer)
    }

    async fn create(&mut self, name: &str) -> Result<TableId, String> {
        let name = name.to_owned();
        let once = self.once().await?;
        match self.issue(Request::CreateTable { name, once }).await? {
            Answer::Table(table) => Ok(table.table),
            other => Err(Failure::unexpected(&other).to_string()),
        }
    }

    async fn drop_table(&mut self, name: &str) -> Result<bool, String> {
        let name = name.to_owned();
        let once = self.once().await?;
        match self.issue(Request::DropTable { name, once }).await? {
            Answer::Dropped => Ok(true),
            Answer::Refused(Refused::NoSuchTable) => Ok(false),
            other => Err(Failure::unexpected(&other).to_string()),
        }
    }

    /// Checks that two requests with one nonce open the same client lease, then closes the lease.
    async fn check_lease(&mut self, expected: &mut ExpectedTables) {
        let Ok(nonce) = nonce() else { return };
        match (self.open(nonce).await, self.open(nonce).await) {
            (Ok(first), Ok(again)) => {
                expected.answered();
                if first != again {
                    expected.record_duplicate(format_args!("one nonce has opened two leases"));
                }
                let _ = self.ask(&Request::CloseClientLease { lease: first }).await;
            }
            (Err(why), _) | (_, Err(why)) => expected.failed(format_args!("a client lease: {why}")),
        }
    }
}

fn nonce() -> Result<[u8; 16], Failure> {
    let mut nonce = [0; 16];
    getrandom::fill(&mut nonce)?;
    Ok(nonce)
}
