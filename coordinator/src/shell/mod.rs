//! The coordinator process: files, sockets and the clock around the gateway.
//!
//! One mutex holds the gateway. Each source of input (a session's worker, the journal thread, the
//! timer, an outbound connection's task) locks it, calls the gateway, and carries out the outputs.
//! A separate thread syncs the journal, so only answers that depend on the disk wait for it.
//!
//! # Invariants
//! 1. A record is reported to the gateway as persisted only after it is durable.
//! 2. After an error of the disk nothing is persisted or answered any more: the process ends.

mod error;
pub mod files;
mod hub;
mod journal_thread;
pub mod rescue;
mod service;

use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use paxos::limits::Timing;
use paxos::{Record, Snapshot, Stored};
use ramkeep_rpc::{Address, Identity, PollMode, Router, Serving, WorkerPool, clock};
use ramkeep_wire::coordinator::Settings;
use ramkeep_wire::ram::RamLimits;
use ramkeep_wire::report::GroupReport;
use ramkeep_wire::{Party, PeerId, postcards};
use tokio::sync::SetOnce;

use crate::core::{Config, Coordinator, RecoverError};
use crate::gateway::Gateway;
use files::{DirectoryContents, Files};
use hub::Hub;
use service::GatewayService;

pub use error::ShellError;

/// The time that connections get to finish when the process stops.
const STOP_GRACE: Duration = Duration::from_millis(500);

/// The configuration of a coordinator process.
#[derive(Clone, Debug)]
pub struct ShellConfig {
    /// The listen address. Port 0 selects a free port.
    pub listen: Address,
    /// The advertised address. Port 0 stands for the listen port.
    pub advertise: Address,
    /// The journal's directory, which belongs to this peer alone.
    pub directory: PathBuf,
    pub peer: PeerId,
    /// The founders of the group, including this peer. For a joining peer: the current members.
    /// Empty: a group of one.
    pub peers: Vec<(PeerId, Address)>,
    /// The timeouts of the Paxos group.
    pub timing: Timing,
    /// The process's credentials.
    pub identity: Identity,
    /// The cluster's settings, used only if this start creates the cluster.
    pub settings: Settings,
    /// Whether this start may create a cluster, if the directories of all peers are empty.
    pub new_cluster: bool,
    /// The size of a partition while this coordinator leads, if the operator has chosen one.
    pub partition_bytes: Option<u64>,
    /// Accept what a power failure cut off, without an operator.
    pub accepts_power_losses: bool,
    /// The fewest backups of a write, if this start creates the cluster. `None` means all k.
    pub min_replicas: Option<u8>,
}

pub struct Running {
    hub: Arc<Hub>,
    pool: WorkerPool,
    serving: Serving,
    journal: JoinHandle<()>,
}

impl Running {
    /// Recovers what the directory holds, listens, and takes part in the group.
    ///
    /// # Errors
    /// When the directory or the address is unusable, or a system call fails.
    pub fn start(config: &ShellConfig) -> Result<Self, ShellError> {
        let config = &with_port(config)?;
        let (core, files) = recover(config)?;
        let identity = config.identity.clone().with_party(Party::coordinator(config.peer));
        let pool = WorkerPool::start(1, PollMode::Adaptive)?.with_limits(RamLimits::COORDINATOR);
        let (hub, jobs) = Hub::new(Gateway::new(core), identity.clone(), &pool.first_worker());
        let router = Router::new().route(Gateway::KINDS, Arc::new(GatewayService(hub.clone())));
        let router = router.reporting(&identity);
        let journal = journal_thread::start(files, jobs, hub.clone())?;
        // Check before listening. Otherwise this process might answer its own check.
        let serving = hub.check_old_address().and_then(|()| {
            let serving = pool.serve(&config.listen, &identity, router);
            serving.map_err(ShellError::from)
        });
        let serving = match serving {
            Ok(serving) => serving,
            Err(error) => {
                hub.close_journal();
                pool.shutdown();
                return Err(error);
            }
        };
        hub.begin();
        hub.clone().start_timer(&pool.first_worker());
        tracing::info!(address = %serving.address(), "coordinator listens");
        Ok(Self { hub, pool, serving, journal })
    }

    /// The listen address.
    #[must_use]
    pub fn address(&self) -> &Address {
        self.serving.address()
    }

    /// The settings that the cluster was made with. Set when this coordinator learns them.
    #[must_use]
    pub fn settings(&self) -> Arc<SetOnce<Settings>> {
        self.hub.settings.clone()
    }

    /// Returns a function that reports this coordinator's role and counters, from any thread.
    pub fn reporter(&self) -> impl Fn() -> GroupReport + Send + use<> {
        let hub = self.hub.clone();
        move || {
            hub.input(|gateway, _| {
                let core = gateway.core();
                GroupReport {
                    leads: core.leads(),
                    applied: core.node().decided().0,
                    counters: core.counters(),
                    client_leases: core.state().clients().iter().count() as u64,
                }
            })
        }
    }

    /// Serves until `stop` is ready, then shuts down gracefully.
    ///
    /// # Errors
    /// When the journal can't be written any more; the process must end.
    pub async fn run_until(self, stop: impl Future<Output = ()>) -> Result<(), ShellError> {
        let outcome = self.serve_until(stop).await;
        self.stop().await;
        outcome
    }

    /// Waits until `stop` is ready. The coordinator serves on.
    ///
    /// # Errors
    /// As [`Self::run_until`].
    pub async fn serve_until(&self, stop: impl Future<Output = ()>) -> Result<(), ShellError> {
        tokio::select! {
            () = stop => Ok(()),
            error = self.hub.failed() => Err(error),
        }
    }

    /// Shuts down gracefully.
    pub async fn stop(self) {
        self.serving.stop(STOP_GRACE).await;
        self.hub.close_journal();
        self.pool.shutdown();
        if self.journal.join().is_err() {
            tracing::error!("the journal thread had panicked");
        }
    }
}

/// Replaces port 0 with a free port, because the group must know this peer's address.
fn with_port(config: &ShellConfig) -> Result<ShellConfig, ShellError> {
    let mut config = config.clone();
    if let Address::Tcp { host, port: 0 } = &config.listen {
        let free = std::net::TcpListener::bind((host.as_str(), 0))?.local_addr()?;
        config.listen = Address::Tcp { host: host.clone(), port: free.port() };
    }
    if let Address::Tcp { port: told @ 0, .. } = &mut config.advertise
        && let Address::Tcp { port, .. } = config.listen
    {
        *told = port;
    }
    if config.peers.is_empty() {
        config.peers = vec![(config.peer, config.advertise.clone())];
    }
    Ok(config)
}

/// Restores the core from the directory.
fn recover(config: &ShellConfig) -> Result<(Coordinator, Files), ShellError> {
    let (files, recovered) = Files::open(&config.directory, config.peer, random()?)?;
    let peers = config.peers.iter();
    let core_config = Config {
        peer: config.peer,
        incarnation: files.incarnation(),
        address: config.advertise.to_string(),
        peers: peers.map(|(id, at)| (*id, at.to_string())).collect(),
        settings: config.settings.clone(),
        timing: config.timing,
        founds: config.new_cluster,
        newest: config.identity.newest(),
        entropy: random()?,
    };
    let core = stored(&recovered)
        .and_then(|stored| Coordinator::new(clock::now(), core_config, stored))
        .map_err(|error| ShellError::Recover { directory: config.directory.clone(), error })?;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let core = core.partitioning_by(config.partition_bytes, cores);
    let core = core.with_min_replicas(config.min_replicas.unwrap_or(config.settings.replicas));
    Ok((core.accepting_power_losses(config.accepts_power_losses).balancing_by_default(true), files))
}

/// Decodes the files' contents for `paxos`.
fn stored(recovered: &DirectoryContents) -> Result<Stored, RecoverError> {
    fn read<T: serde::de::DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T, RecoverError> {
        postcards::decode(bytes)
            .map_err(|why| RecoverError::Unreadable { what: what.to_owned(), why: why.to_string() })
    }
    let image = recovered.image.as_ref();
    let image = image.map(|bytes| read::<Snapshot>("the snapshot", bytes));
    let records = recovered.records.iter();
    let records = records.map(|bytes| read::<Vec<Record>>("a record of the journal", bytes));
    let records = records.collect::<Result<Vec<_>, _>>()?;
    Ok(Stored { snapshot: image.transpose()?, records: records.into_iter().flatten().collect() })
}

fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}
