//! A real Ramkeep cluster for an application's own tests. No binary needs to be installed.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), ramkeep_client::Error> {
//! let cluster = ramkeep_testkit::Cluster::start().await?;
//! let flights = cluster.client().create_table("flights").await?;
//! flights.write("LH400", "on time").await?;
//!
//! cluster.crash_server().await?;
//! assert_eq!(flights.read("LH400").await?.expect("recovered").value, "on time");
//! # Ok(()) }
//! ```
//!
//! A cluster has one coordinator and three servers, and each write has two backup copies. They run
//! the code of the `ramkeep` command, on threads of the test's process. They listen on loopback, at
//! ports that the kernel chooses, so tests can run in parallel. Memory is taken as it is needed.
//!
//! The cluster has a runtime of its own. So it works under any executor and in blocking tests, and
//! it survives a stop in a debugger. Starting it raises the process's soft limit of open files to
//! the hard limit, because a cluster needs about a hundred.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod faults;
mod members;
mod supervisor;

use std::fmt;
use std::time::Duration;

use ramkeep_client::blocking::BlockingClient;
use ramkeep_client::{Client, Error};

pub use crate::faults::Fault;
use crate::faults::Faults;
use crate::supervisor::{ClusterRequest, Supervisor};

/// The memory of each master, unless set.
const DEFAULT_MEMORY: u64 = 32 << 20;

/// A running cluster. Dropping it ends its threads, closes its ports and removes its files, so keep
/// it in a variable until the test ends.
#[must_use = "the cluster stops when it is dropped"]
pub struct Cluster {
    client: Client,
    coordinator: String,
    faults: Faults,
    supervisor: Supervisor,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("coordinator", &self.coordinator).finish_non_exhaustive()
    }
}

impl Cluster {
    /// Starts an empty cluster, and returns when all its servers serve.
    ///
    /// # Errors
    /// [`Error::Unavailable`] says which part did not start, and why.
    pub async fn start() -> Result<Self, Error> {
        Self::builder().start().await
    }

    /// [`Cluster::start`] for a test without an async runtime.
    ///
    /// # Errors
    /// As [`Cluster::start`].
    pub fn start_blocking() -> Result<Self, Error> {
        Self::builder().start_blocking()
    }

    /// Returns a builder with the default settings.
    pub fn builder() -> ClusterBuilder {
        ClusterBuilder::default()
    }

    /// A connected client. Each call returns a clone of the same client.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// [`Cluster::client`] for a test without an async runtime.
    #[must_use]
    pub fn blocking_client(&self) -> BlockingClient {
        self.client().into()
    }

    /// The coordinators' addresses, for [`Client::connect`]. Joined with commas, they are the value
    /// of `RAMKEEP_COORDINATORS` for a child process.
    #[must_use]
    pub fn coordinators(&self) -> Vec<String> {
        vec![self.coordinator.clone()]
    }

    /// Adds an empty server, and crashes the oldest one that has a part of a table, or else the oldest.
    /// Returns at once after the crash, so the next operations meet the failover.
    ///
    /// A small table lies on one master, so one crash may hit only some of several tables. Three
    /// crashes hit all. [`Client::create_spread_table`] gives each server a part of a table.
    ///
    /// No acknowledged write is lost, however often this is called: it first waits until the
    /// cluster has repaired the previous crash.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the cluster is not repaired, or the new server does not start.
    pub async fn crash_server(&self) -> Result<(), Error> {
        self.supervisor.request(ClusterRequest::CrashServer).get().await
    }

    /// [`Cluster::crash_server`] for a test without an async runtime.
    ///
    /// # Errors
    /// As [`Cluster::crash_server`].
    pub fn crash_server_blocking(&self) -> Result<(), Error> {
        self.supervisor.request(ClusterRequest::CrashServer).get_blocking()
    }

    /// Begins an outage of all servers, which lasts until the result is dropped.
    ///
    /// Each operation on keys that begins meanwhile changes nothing, and fails at its deadline with
    /// [`Error::Timeout`]. Its `maybe_applied` is false, unless a retry of a change is under way at that moment.
    /// Watches report the outage, and a lock is lost if the outage outlasts its time to live. The coordinator
    /// still answers, so tables can be opened.
    pub fn begin_outage(&self) -> Fault {
        self.faults.outage.begin()
    }

    /// Loses the replies to all changes, until the result is dropped.
    ///
    /// A write or a commit that begins meanwhile is applied, once, and fails at its deadline with
    /// `Timeout { maybe_applied: true }`. Reads go on, so a transaction reaches its commit.
    pub fn lose_replies(&self) -> Fault {
        self.faults.lost_replies.begin()
    }

    /// Advances the clock by which objects and locks expire. An object whose time to live has ended by then is
    /// absent for each later call. The clock of the test's own code, and the deadlines of its calls, stay.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the cluster's thread has panicked.
    pub async fn advance_clock(&self, time: Duration) -> Result<(), Error> {
        self.supervisor.request(ClusterRequest::AdvanceClock(time)).get().await
    }

    /// [`Cluster::advance_clock`] for a test without an async runtime.
    ///
    /// # Errors
    /// As [`Cluster::advance_clock`].
    pub fn advance_clock_blocking(&self, time: Duration) -> Result<(), Error> {
        self.supervisor.request(ClusterRequest::AdvanceClock(time)).get_blocking()
    }
}

/// Configures and starts a [`Cluster`].
#[derive(Clone, Debug)]
#[must_use]
pub struct ClusterBuilder {
    memory: u64,
}

impl Default for ClusterBuilder {
    fn default() -> Self {
        let memory = DEFAULT_MEMORY;
        Self { memory }
    }
}

impl ClusterBuilder {
    /// The bytes that each of the three masters has for its log and index; 32 MiB unless set.
    pub fn memory(mut self, bytes: u64) -> Self {
        self.memory = bytes;
        self
    }

    /// As [`Cluster::start`].
    ///
    /// # Errors
    /// As [`Cluster::start`].
    pub async fn start(self) -> Result<Cluster, Error> {
        let faults = Faults::default();
        let (supervisor, started) = Supervisor::start(self.memory, faults.clone())?;
        let (client, coordinator) = started.get().await?;
        Ok(Cluster { client, coordinator, faults, supervisor })
    }

    /// As [`Cluster::start_blocking`].
    ///
    /// # Errors
    /// As [`Cluster::start`].
    pub fn start_blocking(self) -> Result<Cluster, Error> {
        let faults = Faults::default();
        let (supervisor, started) = Supervisor::start(self.memory, faults.clone())?;
        let (client, coordinator) = started.get_blocking()?;
        Ok(Cluster { client, coordinator, faults, supervisor })
    }
}
