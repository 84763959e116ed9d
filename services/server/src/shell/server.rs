//! The process around the core: passes events to the core, and performs its outputs.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_backup::MappedStore;
use ramkeep_backup::shell::{BackupService, boot_id};
use ramkeep_rpc::outbound::{OutboundEnd, OutboundId};
use ramkeep_rpc::{
    Identity, Link, OutboundDriver, OutboundHandler, Peer, ProcessHealth, Wake, WorkerHandle, clock,
};
use ramkeep_wire::coordinator::Roles;
use ramkeep_wire::envelope::Envelope;
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::limits::MAX_DIRECTORY_PATH;
use ramkeep_wire::order::ServerStatus;
use ramkeep_wire::report::{StallCause, WorkerReport};
use ramkeep_wire::{ClusterId, Micros, Party, ServerId};
use tokio::sync::{SetOnce, mpsc};

use super::busy::BusyMeter;
use super::pauses::PausedConnections;
use super::stalls::Stalls;
use super::threads::{Background, ParkedThreads};
use super::{cleaning, memory, mirroring, populating, standing_by};
use crate::core::{
    AssumedSettings, DataConnection, DataPlane, LastHoldings, LinkCarrier, OutboundPurpose,
    RECONNECT_DELAY, ServerConfig, ServerCore, ServerEnd, ServerOutput,
};

/// How often the resident memory and the load of the workers are measured.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// Master, backup, or both.
    pub roles: Roles,
    /// Where the coordinators listen.
    pub coordinators: Vec<String>,
    /// Bytes for log and index.
    pub memory: u64,
    /// The failure domain. With `None`, the machine is the domain.
    pub domain: Option<String>,
    /// Make all memory resident at start, instead of shortly before its use.
    pub prefault: bool,
    /// The time of one pass of scrubbing over all replicas. Zero turns it off.
    pub scrub_every: Duration,
    /// As in [`ServerConfig`].
    pub standby_from: Option<u64>,
    /// As in [`ServerConfig`].
    pub planned_log: Option<u64>,
    /// What the server checks of its cluster before it enlists.
    pub assumed: AssumedSettings,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The system has no boot id.
    #[error("this machine has no boot id: {0}")]
    Boot(io::Error),
    /// The system has no random bytes.
    #[error("the operating system gave no random bytes: {0}")]
    Random(getrandom::Error),
}

/// A server process, shared by its workers, its connections and its timer.
pub struct ServerShell {
    me: Weak<Self>,
    pub(super) core: Mutex<ServerCore<MappedStore, Link>>,
    /// Set at enlistment, if the server has a master.
    plane: OnceLock<Arc<DataPlane<Link>>>,
    pub(super) backup: Option<BackupService>,
    pub(super) identity: Identity,
    driver: OutboundDriver,
    worker: WorkerHandle,
    pub(super) background: Background,
    pub(super) threads: Arc<ParkedThreads>,
    /// The threads that sleep while the master is idle.
    idle_threads: Arc<ParkedThreads>,
    /// The thread that makes memory resident.
    pub(super) populating: Arc<ParkedThreads>,
    /// The thread of a standby.
    standing_by: Arc<ParkedThreads>,
    /// The thread that saves the mirror.
    pub(super) mirroring: Arc<ParkedThreads>,
    pub(super) paused: Arc<PausedConnections>,
    pub(super) stalls: Stalls,
    prefault: bool,
    /// Wakes the timer early.
    pub(super) timer: Wake,
    /// When the timer will wake; 0 while it is awake.
    sleeps_until: AtomicU64,
    /// Whether acknowledgements have arrived that still need a replication pass.
    acknowledged: AtomicBool,
    joined: SetOnce<ServerId>,
    /// Set once the server has left, or has ended.
    left: SetOnce<()>,
    ended: Mutex<Option<ServerEnd>>,
}

impl LinkCarrier for Link {
    fn send(&self, build: impl FnOnce(&mut Vec<u8>)) -> bool {
        Self::send(self, build).is_ok()
    }

    fn send_parts(&self, prefix: &[u8], rest: &[u8]) -> bool {
        Self::send_parts(self, prefix, rest).is_ok()
    }

    fn close(&self) {
        Self::close(self);
    }
}

impl ServerShell {
    /// Lets the master's objects expire as if the clocks were `advance` ahead. The server must have enlisted.
    pub fn set_clock_advance(&self, advance: Duration) {
        if let Some(plane) = self.plane() {
            plane.time().set_advance(advance);
            self.idle_threads.unpark();
        }
    }

    /// A server that has opened its frames, if it has some. Its timer and its connections to others
    /// run on `worker`.
    ///
    /// # Errors
    /// If the system gives no boot id or no random bytes.
    pub fn new(
        options: ServerOptions,
        backup: Option<BackupService>,
        identity: Identity,
        worker: WorkerHandle,
    ) -> Result<Arc<Self>, StartError> {
        let config = ServerConfig {
            roles: options.roles,
            coordinators: options.coordinators,
            memory: options.memory,
            boot: boot_id().map_err(StartError::Boot)?,
            domain: options.domain,
            nonce: random()?,
            seed: u64::from_le_bytes(random()?),
            reconnect: RECONNECT_DELAY,
            scrub_every: options.scrub_every,
            standby_from: options.standby_from,
            planned_log: options.planned_log,
            restart_grace: ramkeep_wire::standby::RESTART_GRACE,
        };
        let shared = backup.as_ref().map(BackupService::core);
        let mirror = backup.as_ref().map(|backup| mirroring::read(backup.directory()));
        let directory = backup.as_ref().and_then(|it| std::path::absolute(it.directory()).ok());
        let directory = directory.map(|path| path.display().to_string());
        let core = ServerCore::new(config, identity.clone(), shared)
            .with_assumed(options.assumed)
            .with_directory(directory.filter(|path| path.len() <= MAX_DIRECTORY_PATH))
            .with_mirror(&mirror.unwrap_or_default());
        Ok(Arc::new_cyclic(|me| Self {
            me: me.clone(),
            core: Mutex::new(core),
            plane: OnceLock::new(),
            backup,
            driver: OutboundDriver::on_worker(identity.clone(), &worker),
            paused: PausedConnections::start(&worker),
            stalls: Stalls::default(),
            worker,
            identity,
            background: Background::default(),
            threads: Arc::default(),
            idle_threads: Arc::default(),
            populating: Arc::default(),
            standing_by: Arc::default(),
            mirroring: Arc::default(),
            prefault: options.prefault,
            timer: Wake::new(),
            sleeps_until: AtomicU64::new(0),
            acknowledged: AtomicBool::new(false),
            joined: SetOnce::new(),
            left: SetOnce::new(),
            ended: Mutex::new(None),
        }))
    }

    /// Joins the cluster and serves at `addresses` until the server must end.
    pub async fn run(self: Arc<Self>, addresses: Vec<String>) -> ServerEnd {
        self.with_core(|core, now| core.start(now, addresses));
        let shell = self.clone();
        let mut next_measurement = Micros(0);
        let mut busy = BusyMeter::default();
        let (ends, mut ended) = mpsc::channel(1);
        self.worker.repeat(self.timer.clone(), move || {
            let due = shell
                .measure(StallCause::Control, |_| shell.tick(&mut next_measurement, &mut busy));
            let Some(end) = shell.ended.lock().take() else {
                return Some(due);
            };
            // The caller may have stopped waiting.
            drop(ends.try_send(end));
            None
        });
        match ended.recv().await {
            Some(end) => end,
            // The workers were shut down.
            None => std::future::pending().await,
        }
    }

    /// Ends the server's own threads and waits for them, for a process that outlives its server.
    /// Shut the workers down first.
    pub fn stop_threads(&self) {
        self.background.stop();
    }

    /// Ticks the core, and returns when the next tick is due.
    fn tick(&self, next_measurement: &mut Micros, busy: &mut BusyMeter) -> Micros {
        self.sleeps_until.store(0, Ordering::Release);
        let due = self.with_core(|core, now| {
            if now >= *next_measurement {
                *next_measurement = now + MEASURE_INTERVAL;
                core.set_resident(memory::memory_of(std::process::id(), "VmRSS").unwrap_or(0));
                let percent =
                    busy.measure(now, self.worker.busy_us_of_pool(), self.stalls.bulk_us());
                core.set_busy_percent(percent);
                ProcessHealth::report_busy_percent(percent);
            }
            core.handle_tick(now);
            let due = core.next_timeout().unwrap_or(Micros::NEVER);
            // Stored under the core's lock, so a caller that moves the timeout forward sees it.
            self.sleeps_until.store(due.0, Ordering::Release);
            due
        });
        if self.plane().is_some_and(|plane| !plane.master().is_quiescent()) {
            self.idle_threads.unpark();
        }
        if self.plane().is_some_and(|plane| plane.master().has_standby_work()) {
            self.standing_by.unpark();
        }
        due
    }

    /// Waits until [`ServerCore::prepare_stop`] is done.
    pub async fn prepare_stop(&self) {
        const POLL_INTERVAL: Duration = Duration::from_millis(1);
        while !self.with_core(ServerCore::prepare_stop) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// As [`ServerCore::begin_stop`], after [`Self::prepare_stop`].
    pub async fn begin_stop(&self) -> Option<LastHoldings<MappedStore>> {
        self.prepare_stop().await;
        self.with_core(ServerCore::begin_stop)
    }

    /// Stops serving permanently, so that the cluster takes over at once. Returns false if the
    /// cluster does not support that.
    pub fn leave(&self) -> bool {
        self.with_core(ServerCore::leave)
    }

    /// After [`Self::leave`], waits until the leader is notified, or cannot be reached.
    pub async fn until_left(&self) {
        self.left.wait().await;
    }

    /// Waits until the server is enlisted, and returns its id.
    pub async fn joined(&self) -> ServerId {
        *self.joined.wait().await
    }

    /// The server's status, once it is enlisted.
    #[must_use]
    pub fn status(&self) -> Option<ServerStatus> {
        self.core.lock().status()
    }

    /// The addresses of the coordinators, as their leader has named them last.
    #[must_use]
    pub fn coordinators(&self) -> Vec<String> {
        self.core.lock().coordinators().to_vec()
    }

    /// The data plane, once the server is enlisted and if it has a master.
    #[must_use]
    pub fn plane(&self) -> Option<&Arc<DataPlane<Link>>> {
        self.plane.get()
    }

    /// The delays of the workers. Do not call it on a worker, because it reads files.
    #[must_use]
    pub fn worker_report(&self) -> WorkerReport {
        self.stalls.report()
    }

    /// Calls `act` with the time, and records for how long it has held up its worker.
    #[inline]
    pub(super) fn measure<R>(&self, cause: StallCause, act: impl FnOnce(Micros) -> R) -> R {
        let began = clock::now();
        let result = act(began);
        self.stalls.record(cause, clock::now().since(began));
        result
    }

    pub(super) fn open_data(
        &self,
        peer: &Peer,
        wake: Wake,
    ) -> Result<DataConnection<Link>, Refusal> {
        let timer = self.timer.clone();
        self.core.lock().open_data(&peer.principal, &peer.address, peer.accepted, wake, timer)
    }

    /// Calls `act` under the core's lock, then performs the core's outputs.
    pub(super) fn with_core<R>(
        &self,
        act: impl FnOnce(&mut ServerCore<MappedStore, Link>, Micros) -> R,
    ) -> R {
        let mut needs_pass = false;
        let result = {
            let mut core = self.core.lock();
            let result = act(&mut core, clock::now());
            while let Some(output) = core.poll_output() {
                needs_pass |= self.perform(&core, output);
            }
            let due = core.next_timeout();
            if due.is_some_and(|due| due.0 < self.sleeps_until.load(Ordering::Acquire)) {
                self.timer.wake();
            }
            result
        };
        // Outside the core's lock, because a replication pass hashes and sends.
        if needs_pass && let Some(plane) = self.plane.get() {
            plane.drive_replication(clock::now());
        }
        // There may be something to replay.
        self.threads.unpark();
        result
    }

    /// Performs one output. Returns whether the master needs a replication pass.
    fn perform(&self, core: &ServerCore<MappedStore, Link>, output: ServerOutput) -> bool {
        let Some(me) = self.me.upgrade() else {
            return false;
        };
        match output {
            ServerOutput::Outbound(output) => self.driver.perform(output, &me),
            ServerOutput::Foreign { ours, theirs } => tracing::error!(
                "the coordinators of this server's cluster {ours} are not there: those at their \
                 addresses are of cluster {theirs}. This server takes no part in that one and waits for \
                 its own. Start the coordinators of {ours} again with their directories; if most of them \
                 are lost, `ramkeep coordinator rescue` goes on from one. To give up what this server \
                 holds and have it join {theirs}, stop it and start it with an empty --data directory. \
                 If a ramkeep from before the first release wrote that directory, keep it: \
                 docs/upgrading.md says how to move its data"
            ),
            ServerOutput::Enlisted { server } => {
                if let Some(plane) = core.plane() {
                    self.begin(plane);
                }
                me.start_mirroring();
                // The core emits `Enlisted` only once.
                drop(self.joined.set(server));
            }
            ServerOutput::StartReplay(id, replayer) => me.start_replay(id, *replayer),
            ServerOutput::DriveReplication => return true,
            ServerOutput::SaveMirror => self.mirroring.unpark(),
            ServerOutput::Left => drop(self.left.set(())),
            ServerOutput::End(end) => {
                drop(self.left.set(()));
                *self.ended.lock() = Some(end);
                self.timer.wake();
            }
        }
        false
    }

    fn begin(&self, plane: &Arc<DataPlane<Link>>) {
        plane.wake_on_durable(Waker::from(self.threads.clone()));
        // Group commit: this runs after the connections that were ready before its wake.
        let weak = Arc::downgrade(plane);
        let shell = self.me.clone();
        self.worker.repeat(plane.unsent().clone(), move || {
            let plane = weak.upgrade()?;
            shell.upgrade()?.measure(StallCause::Replication, |now| plane.drive_replication(now));
            Some(Micros::NEVER)
        });
        populating::populate_ahead(
            &self.background,
            plane,
            self.prefault,
            self.idle_threads.clone(),
            self.populating.clone(),
        );
        standing_by::stand_by(&self.background, plane, self.standing_by.clone());
        cleaning::clean(&self.background, plane, self.threads.clone(), self.idle_threads.clone());
        // The core emits `Enlisted` only once.
        drop(self.plane.set(plane.clone()));
    }
}

impl OutboundHandler for ServerShell {
    fn up(&self, connection: OutboundId, local: Party, peer: Party, cluster: ClusterId) {
        let carrier = || self.driver.link(connection);
        self.with_core(|core, now| {
            core.handle_up(now, connection, local, peer, cluster, carrier);
        });
    }

    fn received(&self, connection: OutboundId, envelope: &Envelope<'_>) {
        let to_core =
            |_| self.with_core(|core, now| core.handle_received(now, connection, envelope));
        match OutboundPurpose::of(connection) {
            Some(OutboundPurpose::Links) => {}
            Some(OutboundPurpose::Pulls) => return self.measure(StallCause::Move, to_core),
            _ => return self.measure(StallCause::Control, to_core),
        }
        if let Some(plane) = self.plane.get()
            && plane.handle_received(clock::now(), connection.number, envelope)
        {
            // One replication pass in `received_all` serves all acknowledgements that have arrived together.
            self.acknowledged.store(true, Ordering::Relaxed);
        }
    }

    fn received_all(&self) {
        if self.acknowledged.swap(false, Ordering::Relaxed)
            && let Some(plane) = self.plane.get()
        {
            self.measure(StallCause::Replication, |now| plane.drive_replication(now));
        }
    }

    fn down(&self, connection: OutboundId, end: OutboundEnd) {
        self.with_core(|core, now| core.handle_down(now, connection, &end));
    }
}

fn random<const N: usize>() -> Result<[u8; N], StartError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(StartError::Random)?;
    Ok(bytes)
}
