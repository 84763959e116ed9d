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

mod members;
mod supervisor;

use std::fmt;

use ramkeep_client::blocking::BlockingClient;
use ramkeep_client::{Client, Error};

use crate::supervisor::Supervisor;

/// The memory of each master, unless set.
const DEFAULT_MEMORY: u64 = 32 << 20;

/// A running cluster. Dropping it ends its threads, closes its ports and removes its files, so keep
/// it in a variable until the test ends.
#[must_use = "the cluster stops when it is dropped"]
pub struct Cluster {
    client: Client,
    coordinator: String,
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
        self.supervisor.crash_server().get().await
    }

    /// [`Cluster::crash_server`] for a test without an async runtime.
    ///
    /// # Errors
    /// As [`Cluster::crash_server`].
    pub fn crash_server_blocking(&self) -> Result<(), Error> {
        self.supervisor.crash_server().get_blocking()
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
        let (supervisor, started) = Supervisor::start(self.memory)?;
        let (client, coordinator) = started.get().await?;
        Ok(Cluster { client, coordinator, supervisor })
    }

    /// As [`Cluster::start_blocking`].
    ///
    /// # Errors
    /// As [`Cluster::start`].
    pub fn start_blocking(self) -> Result<Cluster, Error> {
        let (supervisor, started) = Supervisor::start(self.memory)?;
        let (client, coordinator) = started.get_blocking()?;
        Ok(Cluster { client, coordinator, supervisor })
    }
}
