//! The coordinator and the servers of a cluster, on threads of this process.
//!
//! # Invariants
//! 1. A server is declared crashed only when its port refuses connections, not for being slow.
//! 2. A server crashes only while every segment has all its replicas.

use std::collections::VecDeque;
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use paxos::limits::Timing;
use ramkeep_backup::shell::{BackupService, Stock};
use ramkeep_backup::{DiskOptions, Geometry};
use ramkeep_client::{Client, Error};
use ramkeep_cluster::ClusterDirectory;
use ramkeep_coordinator::shell::{Running, ShellConfig, ShellError};
use ramkeep_monitor::health::{Evidence, Expectations, evaluate};
use ramkeep_rpc::{Address, Identity, PollMode, Transport, WorkerPool, clock};
use ramkeep_server::core::SCRUB_INTERVAL;
use ramkeep_server::core::STANDBY_FROM;
use ramkeep_server::shell::{ServerOptions, ServerShell};
use ramkeep_wire::coordinator::{Roles, Settings};
use ramkeep_wire::{PeerId, ServerId};
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::faults::Faults;

const REPLICAS: u8 = 2;
const SERVERS: u64 = REPLICAS as u64 + 1;
const SETTINGS: Settings = Settings {
    replicas: REPLICAS,
    lease_us: 200_000,
    backup_wait_us: 10_000_000,
    heartbeat_us: 50_000,
    // An hour: a debugger or a busy machine may stop a thread for long.
    suspect_us: 3_600_000_000,
    segment_size: 2 << 20,
};
/// Backup frames for each segment of a master's memory, as in `ramkeep server`.
const FRAMES_PER_SEGMENT: u64 = 4;
const ELECTION_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum attempts to start the coordinator. It chooses its port before it listens there, so
/// another test may take the port.
const MAX_BIND_ATTEMPTS: u32 = 5;
/// The longest wait for a start or a repair.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Makes the error for a part of the cluster.
pub(crate) fn failed<E: Display>(part: &str) -> impl Fn(E) -> Error {
    move |why| Error::Unavailable { reason: format!("the test cluster failed in {part}: {why}") }
}

/// A cluster's members, and their files.
pub(crate) struct Members {
    /// The running servers, oldest first.
    servers: VecDeque<EmbeddedServer>,
    /// How many servers have been started.
    started: u64,
    crashed: Option<ServerId>,
    coordinator: Running,
    directory: ClusterDirectory,
    memory: u64,
    geometry: Geometry,
    faults: Faults,
    /// How far the cluster's clock is ahead.
    clock_advance: Duration,
}

impl Members {
    /// Starts the coordinator. Each master will have `memory` bytes.
    pub(crate) fn begin(memory: u64, faults: Faults) -> Result<Self, Error> {
        let mut files = getrlimit(Resource::Nofile);
        files.current = files.maximum;
        // The old limit may be enough.
        let _ = setrlimit(Resource::Nofile, files);
        let frames = memory.div_ceil(SETTINGS.segment_size.into()) * FRAMES_PER_SEGMENT;
        let geometry = Geometry::new(frames.try_into().unwrap_or(u32::MAX), SETTINGS.segment_size);
        let geometry = geometry.map_err(failed(&format!("its memory of {memory} bytes")))?;
        let directory = ClusterDirectory::open(None, SERVERS * geometry.file_len() as u64);
        let directory = directory.map_err(failed("its directory"))?;
        Ok(Self {
            servers: VecDeque::new(),
            started: 0,
            crashed: None,
            coordinator: start_coordinator(&directory)?,
            directory,
            memory,
            geometry,
            faults,
            clock_advance: Duration::ZERO,
        })
    }

    /// The coordinator's address.
    pub(crate) fn coordinator(&self) -> String {
        self.coordinator.address().to_string()
    }

    /// Starts the servers, and returns a client when they serve.
    pub(crate) async fn start_servers(&mut self) -> Result<Client, Error> {
        // Polling would take cores from the tests that run beside this one.
        let builder = Client::builder().poll_mode(PollMode::Never);
        let builder = builder.coordinators([self.coordinator()]);
        let client = builder.deadline(READY_TIMEOUT).connect().await?;
        for _ in 0..SERVERS {
            self.add_server().await?;
        }
        self.wait_until_healthy(&client).await?;
        Ok(client.with_deadline(ramkeep_client::limits::DEFAULT_DEADLINE))
    }

    /// Adds a server, then crashes the oldest one that has a tablet, without notifying the cluster.
    pub(crate) async fn crash_server(&mut self, client: &Client) -> Result<(), Error> {
        self.add_server().await?;
        // With a fourth server ready, each master still has two backups after the crash.
        let client = client.with_deadline(READY_TIMEOUT);
        self.wait_until_healthy(&client).await?;
        // A small table lies on one master, and the crash of another would cause no failover.
        let map = client.tablet_map().await?;
        let is_owner = |server: &EmbeddedServer| {
            map.iter().flat_map(|table| &table.tablets).any(|tablet| tablet.owner == server.id)
        };
        let at = self.servers.iter().position(is_owner).unwrap_or(0);
        // Dropping the server is its crash.
        let victim = self.servers.remove(at).expect("one was just added");
        self.crashed = Some(victim.id);
        Ok(())
    }

    pub(crate) fn advance_clock(&mut self, time: Duration) {
        self.clock_advance = self.clock_advance.saturating_add(time);
        self.servers.iter().for_each(|server| server.shell.set_clock_advance(self.clock_advance));
    }

    pub(crate) async fn stop(self) {
        drop(self.servers);
        // Its journal is removed anyway.
        drop(self.coordinator.run_until(async {}).await);
    }

    async fn add_server(&mut self) -> Result<(), Error> {
        self.started += 1;
        let directory = self.directory.directory(&format!("server-{}", self.started));
        let directory = directory.map_err(failed("its directory"))?;
        let options = ServerOptions {
            assumed: Default::default(),
            domain: None,
            roles: Roles::BOTH,
            coordinators: vec![self.coordinator()],
            memory: self.memory,
            prefault: false,
            scrub_every: SCRUB_INTERVAL,
            standby_from: Some(STANDBY_FROM),
            planned_log: None,
        };
        let server =
            EmbeddedServer::start(options, &directory, self.geometry, &self.faults).await?;
        server.shell.set_clock_advance(self.clock_advance);
        self.servers.push_back(server);
        Ok(())
    }

    async fn wait_until_healthy(&self, client: &Client) -> Result<(), Error> {
        let expected = Expectations {
            servers: Some(self.servers.len()),
            stopped: self.crashed.as_slice(),
            ..Expectations::default()
        };
        let begin = Instant::now();
        loop {
            let status = client.status().await?;
            let Some(missing) = evaluate(&Evidence::of_status(&status, expected)).unhealed() else {
                return Ok(());
            };
            if begin.elapsed() > READY_TIMEOUT {
                let why = format!("not all serve after {READY_TIMEOUT:?}: {missing}");
                return Err(failed("its servers")(why));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn any_port() -> Address {
    let host = "127.0.0.1".to_owned();
    Address::Tcp { host, port: 0 }
}

fn start_coordinator(files: &ClusterDirectory) -> Result<Running, Error> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let directory = files.directory(&format!("coordinator-{attempts}"));
        let config = ShellConfig {
            listen: any_port(),
            advertise: any_port(),
            directory: directory.map_err(failed("its directory"))?,
            peer: PeerId(1),
            peers: Vec::new(),
            timing: Timing::of_election(ELECTION_TIMEOUT),
            identity: Identity::new(None),
            settings: SETTINGS,
            new_cluster: true,
            partition_bytes: None,
            accepts_power_losses: false,
            min_replicas: Some(REPLICAS - 1),
        };
        match Running::start(&config) {
            Err(ShellError::Bind(_)) if attempts < MAX_BIND_ATTEMPTS => {}
            started => return started.map_err(failed("its coordinator")),
        }
    }
}

/// A server. Dropping it is a crash: its connections close without notice.
struct EmbeddedServer {
    id: ServerId,
    shell: Arc<ServerShell>,
    pool: Option<WorkerPool>,
}

impl EmbeddedServer {
    /// Returns when the server has enlisted.
    async fn start(
        options: ServerOptions,
        directory: &Path,
        geometry: Geometry,
        faults: &Faults,
    ) -> Result<Self, Error> {
        let identity = Identity::new(None).with_transport(Transport::Unix);
        let backup = BackupService::open(
            directory,
            geometry,
            clock::now(),
            Stock::Never,
            DiskOptions::default(),
        );
        let backup = Some(backup.map_err(failed("a server's frames"))?);
        let pool = WorkerPool::start(1, PollMode::Never).map_err(failed("a server's threads"))?;
        let shell = ServerShell::new(options, backup, identity.clone(), pool.first_worker());
        let shell = shell.map_err(failed("a server"))?;
        let serving = pool.serve(&any_port(), &identity, faults.inject(shell.router()));
        let serving = pool.offer_transports(serving.map_err(failed("a server's port"))?);
        let running = shell.clone().run(vec![serving.address().to_string()]);
        // Built before the wait, so that its `Drop` ends the threads if the wait fails.
        let mut server = Self { id: ServerId::default(), shell, pool: Some(pool) };
        // The workers keep the server running when this future is dropped.
        server.id = tokio::select! {
            id = server.shell.joined() => id,
            end = running => return Err(failed("a server")(end)),
            () = tokio::time::sleep(READY_TIMEOUT) => return Err(failed("a server")("it did not enlist")),
        };
        Ok(server)
    }
}

impl Drop for EmbeddedServer {
    fn drop(&mut self) {
        if let Some(pool) = self.pool.take() {
            pool.shutdown();
        }
        self.shell.stop_threads();
    }
}
