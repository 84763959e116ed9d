//! A server process: its core, with a simulated network, memory and time around it.
//!
//! # Invariants
//! 1. Nothing is decided here: envelopes, bytes of frames and time go between the cores and the
//!    world.
//! 2. Replayers and the cleaner do a few steps for each input, at a pace drawn for the process. So
//!    they interleave with other work as real threads do.

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use ramkeep_backup::{Backup, BackupConnection, MemoryStore};
use ramkeep_master::core::Master;
use ramkeep_master::recovery::{RecoveryId, Replayer, ReplayerStatus};
use ramkeep_master::share::SlicePace;
use ramkeep_master::store::WallClock;
use ramkeep_rpc::outbound::{OutboundAction, OutboundEnd, OutboundId};
use ramkeep_rpc::{Batch, Identity, PeerPrincipal, Wake};
use ramkeep_server::core::{
    CONTROL_KINDS, DATA_KINDS, DataConnection, OutboundPurpose, ServerConfig, ServerCore,
    ServerEnd, ServerOutput,
};
use ramkeep_wire::coordinator::Roles;
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::stop::StopForecast;
use ramkeep_wire::{Micros, ProtocolVersion, ServerId};

use super::cleaning::Cleaning;
use super::frame_disk::DiskWork;
use super::standing_by::StandingBy;
use super::stopping::Stopping;
use super::{FrameDisk, Liar, Lie};
use crate::connections::{CarrierQueue, ConnectionEvent, Connections, OutboundCarrier};
use crate::context::{Context, delivered};
use crate::mirror_file::{MIRROR_SYNCS, MirrorFile};
use crate::network::{ConnectionId, NetEvent};
use crate::rng::Rng;
use crate::watch::ServerWatch;

/// Steps of one replayer for each input.
const STEPS: [usize; 4] = [1, 3, 3, 20];
/// Pauses between the turns of a replayer or the cleaner, in microseconds.
const STEP_DELAYS: [u64; 5] = [30, 300, 300, 2_000, 8_000];
/// The search for overdue objects is late by this many paces, so that clients meet some of them.
const EXPIRY_LAG: u32 = 100;
/// How long writes wait for others to join them, as during a busy round of a worker.
const GROUP_COMMIT: Duration = Duration::from_micros(200);
/// The maximum slices of a scan between two events.
const MAX_SCAN_SLICES: u64 = 16;
/// Scrubbing interval, in milliseconds.
const SCRUBS: [u64; 4] = [200, 1_000, 4_000, 10_000];
/// The steps and the pause of [`ServerPaces::Steady`].
const STEADY_STEPS: usize = 20;
const STEADY_DELAY: Duration = Duration::from_millis(1);

/// How fast a server's background work goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerPaces {
    /// Each pace is drawn from the server's seed, and may be extreme.
    Drawn,
    /// Replays and cleaning keep up with the network, and scrubbing is as configured.
    Steady,
}

/// The running replayers and their pace.
#[derive(Debug)]
struct ReplayThreads {
    replayers: Vec<(RecoveryId, Box<Replayer>)>,
    /// Whether the next replayer stalls before its first step.
    stalls_next: bool,
    stalled: Option<(RecoveryId, Box<Replayer>)>,
    steps: usize,
    pace: Duration,
    /// The time of their next turn.
    next: Micros,
}

/// A server process.
#[derive(Debug)]
pub struct ServerNode {
    address: String,
    /// The server itself.
    pub core: ServerCore<MemoryStore, OutboundCarrier>,
    connections: Connections,
    /// The connections of clients, each with its wake.
    clients: BTreeMap<ConnectionId, (DataConnection<OutboundCarrier>, Wake)>,
    /// For each connection that pauses for the cleaner: when it asks again, and the requests that wait.
    paused: BTreeMap<ConnectionId, (Micros, Vec<Vec<u8>>)>,
    /// When each connection was accepted.
    accepted: BTreeMap<ConnectionId, Micros>,
    copies: BTreeMap<ConnectionId, BackupConnection>,
    /// Set if the frames are on a disk.
    disk: Option<DiskWork>,
    mirror: MirrorFile,
    stopping: Stopping,
    pub(crate) standing_by: StandingBy,
    replays: ReplayThreads,
    cleaning: Cleaning,
    /// When the search for overdue objects goes on.
    expires_at: Micros,
    /// When the writes that wait for others are sent.
    sends_at: Option<Micros>,
    queued: CarrierQueue,
    stopped: bool,
    has_diverged: bool,
    /// Set if the backup lies.
    liar: Option<Liar>,
    /// The servers whose answers to probes are ignored.
    falsely_reported: Vec<ServerId>,
    /// Observations for the checkers.
    pub watch: ServerWatch,
}

/// How long a write of the mirror takes.
fn mirror_sync(seed: u64, paces: ServerPaces) -> Duration {
    Duration::from_micros(match paces {
        ServerPaces::Drawn => *Rng::new(seed).fork(10).choose(&MIRROR_SYNCS),
        ServerPaces::Steady => MIRROR_SYNCS[0],
    })
}

/// Work takes no simulated time, so some servers simply report that they are saturated.
fn busy_percent(seed: u64, paces: ServerPaces) -> u8 {
    match paces {
        ServerPaces::Drawn => *Rng::new(seed).fork(11).choose(&[0, 0, 100]),
        ServerPaces::Steady => 0,
    }
}

fn served_kinds(roles: Roles) -> Vec<Kind> {
    let of_backup = if roles.backup { ramkeep_backup::KINDS } else { &[] };
    [DATA_KINDS, CONTROL_KINDS, of_backup].concat()
}

impl ServerNode {
    /// A process that listens at `address`, with `frames` if it is a backup.
    #[must_use]
    pub fn new(
        address: String,
        mut config: ServerConfig,
        frames: Option<MemoryStore>,
        now: Micros,
        release: ProtocolVersion,
        paces: ServerPaces,
    ) -> Self {
        let mut rng = Rng::new(config.seed).fork(7);
        let mut replays = ReplayThreads {
            replayers: Vec::new(),
            stalls_next: false,
            stalled: None,
            steps: *rng.choose(&STEPS),
            pace: Duration::from_micros(*rng.choose(&STEP_DELAYS)),
            next: now,
        };
        // A separate stream, so that these draws do not shift the others.
        let mut rng_of_cleaner = Rng::new(config.seed).fork(8);
        let mut cleaning = Cleaning {
            free: *rng_of_cleaner.choose(&[None, Some(1_000), Some(1_000)]),
            steps: *rng_of_cleaner.choose(&STEPS),
            pace: Duration::from_micros(*rng_of_cleaner.choose(&STEP_DELAYS)),
            next: None,
            slices: None,
        };
        match paces {
            ServerPaces::Drawn => config.scrub_every = Duration::from_millis(*rng.choose(&SCRUBS)),
            ServerPaces::Steady => {
                replays.steps = STEADY_STEPS;
                replays.pace = STEADY_DELAY;
                cleaning.steps = STEADY_STEPS;
                cleaning.pace = STEADY_DELAY;
            }
        }
        let open = |store| Backup::open(store, config.boot, now).expect("formatted by the world");
        let backup = frames.map(|store| Arc::new(Mutex::new(open(store))));
        let serves = served_kinds(config.roles);
        let identity = Identity::new(None).speaking(release);
        let standing_by = StandingBy::new(Rng::new(config.seed).fork(9), paces);
        let mirror = MirrorFile::new(mirror_sync(config.seed, paces));
        let busy_percent = busy_percent(config.seed, paces);
        let mut core = ServerCore::new(config, identity.clone(), backup);
        core.set_busy_percent(busy_percent);
        Self {
            address,
            core,
            connections: Connections::new(identity, &serves),
            clients: BTreeMap::new(),
            paused: BTreeMap::new(),
            accepted: BTreeMap::new(),
            copies: BTreeMap::new(),
            disk: None,
            mirror,
            stopping: Stopping::default(),
            standing_by,
            replays,
            cleaning,
            expires_at: now,
            sends_at: None,
            queued: CarrierQueue::default(),
            stopped: false,
            has_diverged: false,
            liar: None,
            falsely_reported: Vec::new(),
            watch: ServerWatch::default(),
        }
    }

    /// Gives a new process the file of its mirror.
    #[must_use]
    pub fn with_mirror(mut self, file: Vec<u8>) -> Self {
        self.core = self.core.with_mirror(&file);
        self.mirror.synced = file;
        self
    }

    /// The file of its mirror that a kill leaves.
    #[must_use]
    pub fn mirror_file(&self) -> &[u8] {
        &self.mirror.synced
    }

    /// From now on no write of its mirror ends.
    pub fn hang_mirror_file(&mut self) {
        self.mirror.takes = Duration::from_secs(3_600);
    }

    /// Whether it has ended because a rescue has lost a decision that it knows.
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    /// Tells a new process that its frames are on this disk.
    pub fn use_disk(&mut self, disk: FrameDisk) {
        if let Some(backup) = self.core.backup() {
            backup.lock().set_disk_options(disk.options);
            self.disk = Some(DiskWork::new(disk));
        }
    }

    /// The disk behaves differently from now on.
    pub fn change_disk(&mut self, context: &mut Context<'_>, disk: FrameDisk) {
        if let Some(work) = &mut self.disk {
            work.change(context.now, disk);
        }
        self.work_disk(context);
    }

    /// The process gets SIGPWR, or an operator's request to stop: its backup begins to seal.
    pub fn seal(&mut self, context: &mut Context<'_>) {
        self.stop(context, false);
    }

    /// The process gets SIGTERM. It leaves and seals when its backups have answered.
    pub fn terminate(&mut self, context: &mut Context<'_>) {
        self.stop(context, true);
    }

    fn stop(&mut self, context: &mut Context<'_>, leaves: bool) {
        self.stopping.begin(context, &mut self.core, leaves);
        self.perform_all(context);
        self.work_disk(context);
    }

    /// `shutdown` asks what a stop would do.
    pub fn forecast(&mut self, context: &mut Context<'_>, anew: bool) -> Option<StopForecast> {
        let forecast = self.core.forecast_stop(context.now, anew);
        self.act(context);
        forecast
    }

    /// The process begins to leave the cluster. Returns false if it cannot.
    pub fn leave(&mut self, context: &mut Context<'_>) -> bool {
        if self.stopping.leave(context, &mut self.core) {
            self.act(context);
        }
        self.is_leaving()
    }

    /// Whether it has begun to leave.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.stopping.is_leaving
    }

    /// Whether its leaving is over.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.stopping.has_left()
    }

    /// Whether it was told to stop.
    #[must_use]
    pub fn is_sealing(&self) -> bool {
        self.stopping.is_sealing
    }

    /// Whether its seal is over: all is synced, or the disk has failed.
    #[must_use]
    pub fn has_sealed(&self) -> bool {
        self.stopping.has_sealed(&self.core)
    }

    /// Its identity; 0 until it is enlisted.
    #[must_use]
    pub fn server(&self) -> ServerId {
        self.core.me().unwrap_or_default()
    }

    #[must_use]
    pub fn master(&self) -> Option<&Master> {
        self.core.master().map(|master| &**master)
    }

    /// Its backup, to look into or to damage.
    #[must_use]
    pub fn backup(&self) -> Option<MutexGuard<'_, Backup<MemoryStore>>> {
        self.core.backup().map(|backup| backup.lock())
    }

    /// Whether it has ended by itself.
    #[must_use]
    pub fn stopped(&self) -> bool {
        self.stopped
    }

    /// The frames that a kill leaves.
    #[must_use]
    pub fn into_frames(self) -> Option<MemoryStore> {
        let backup = self.core.backup().cloned();
        drop(self.core);
        let backup = Arc::into_inner(backup?).expect("the core was dropped");
        Some(backup.into_inner().into_store())
    }

    pub(super) fn start(&mut self, context: &mut Context<'_>) {
        self.observe_frames(false);
        self.core.start(context.now, vec![self.address.clone()]);
        self.act(context);
    }

    pub(super) fn next_timeout(&self) -> Option<Micros> {
        let connections = self.connections.next_timeout();
        let replays = (!self.replays.replayers.is_empty()).then_some(self.replays.next);
        let threads =
            [replays, self.cleaning.next, self.standing_by.next, self.mirror.next_timeout()];
        let deferred =
            self.clients.values().filter_map(|(client, _)| client.session().deferred_until());
        let stop = self.stopping.next_timeout();
        let clients = deferred.chain(self.paused.values().map(|(resumes, _)| *resumes)).min();
        let all = [self.core.next_timeout(), connections, self.sends_at, clients, stop];
        let next = all.into_iter().chain(threads).flatten().min().filter(|_| !self.stopped);
        let disk = self.disk.as_ref().and_then(DiskWork::next_timeout);
        next.into_iter().chain(disk).min()
    }

    pub(crate) fn timer(&mut self, context: &mut Context<'_>) {
        if self.stopped && self.disk.is_some() {
            return self.work_disk(context);
        }
        let events = self.connections.handle_tick(context);
        events.into_iter().for_each(|event| self.handle_event(context, event));
        self.core.handle_tick(context.now);
        self.act(context);
    }

    pub(super) fn net(&mut self, context: &mut Context<'_>, event: &NetEvent) {
        if !self.stopped {
            let events = self.connections.handle(context, event);
            events.into_iter().for_each(|event| self.handle_event(context, event));
            self.act(context);
        }
    }

    fn handle_event(&mut self, context: &mut Context<'_>, event: ConnectionEvent) {
        let now = context.now;
        match event {
            ConnectionEvent::Up { outbound, local, peer, cluster } => {
                let carrier = || Some(self.queued.over(outbound));
                self.core.handle_up(now, outbound, local, peer, cluster, carrier);
            }
            ConnectionEvent::Received { outbound, bytes } => self.receive(now, outbound, &bytes),
            ConnectionEvent::Down { outbound, end } => self.core.handle_down(now, outbound, &end),
            ConnectionEvent::Accepted { inbound, .. } => {
                self.accepted.insert(inbound, now);
            }
            ConnectionEvent::Request { inbound, bytes } => self.request(context, inbound, &bytes),
            ConnectionEvent::Gone { inbound, .. } => self.gone(inbound),
        }
    }

    fn gone(&mut self, inbound: ConnectionId) {
        self.clients.remove(&inbound);
        self.paused.remove(&inbound);
        self.accepted.remove(&inbound);
        self.copies.remove(&inbound);
        self.watch.gone(inbound);
    }

    fn receive(&mut self, now: Micros, outbound: OutboundId, bytes: &[u8]) {
        let envelope = delivered(bytes);
        if envelope
            .header
            .from
            .as_server()
            .is_some_and(|peer| self.falsely_reported.contains(&peer))
            && OutboundPurpose::of(outbound) == Some(OutboundPurpose::Probes)
        {
            return;
        }
        match self.core.plane() {
            Some(plane) if OutboundPurpose::of(outbound) == Some(OutboundPurpose::Links) => {
                if plane.handle_received(now, outbound.number, &envelope) {
                    plane.drive_replication(now);
                }
            }
            _ => self.core.handle_received(now, outbound, &envelope),
        }
        self.observe_frames(true);
    }

    fn request(&mut self, context: &mut Context<'_>, inbound: ConnectionId, bytes: &[u8]) {
        let now = context.now;
        let envelope = delivered(bytes);
        let mut out = Vec::new();
        let kind = envelope.header.kind;
        let answered = if DATA_KINDS.contains(&kind) {
            if self.pause_client(now, inbound, bytes) {
                return;
            }
            self.watch.asked(inbound, &envelope);
            let answered = self.data(context, inbound, bytes, &mut out);
            self.watch.replied(inbound, &out);
            answered
        } else if CONTROL_KINDS.contains(&kind) {
            let mut batch = Batch::new(bytes);
            self.core.handle_requests(now, context.wall(), &mut batch, &mut out)
        } else {
            self.copy(now, inbound, &envelope, &mut out)
        };
        let backup = self.core.backup().map(|backup| backup.lock());
        self.watch.answered(&envelope, &out, backup.as_deref());
        drop(backup);
        self.observe_frames(kind == Kind::Order);
        self.connections.send_inbound(context, inbound, &out);
        if let Err(refusal) = answered {
            self.connections.refuse_inbound(context, inbound, &refusal);
            self.gone(inbound);
        }
    }

    /// Answers a request to the backup.
    fn copy(
        &mut self,
        now: Micros,
        inbound: ConnectionId,
        envelope: &Envelope<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        if let Some(lie) = self.liar.as_mut().and_then(|liar| liar.intercept(envelope)) {
            *out = lie;
            return Ok(());
        }
        let backup = self.core.backup().expect("nothing else is served");
        let open = || BackupConnection::new(inbound.0);
        let connection = self.copies.entry(inbound).or_insert_with(open);
        backup.lock().answer(now, connection, envelope, out, None)?;
        if let Some(liar) = &mut self.liar {
            *out = liar.answer(envelope, std::mem::take(out));
        }
        Ok(())
    }

    /// From now on its backup lies, in one way only if one is named.
    pub fn lie(&mut self, rng: Rng, only: Option<Lie>) {
        let backup = self.core.backup();
        self.liar = backup.map(|backup| Liar::new(rng, backup.lock().boot(), only));
    }

    /// Ends [`Self::lie`].
    pub fn stop_lying(&mut self) {
        self.liar = None;
    }

    /// From now on it tells the leader that just these servers are silent, although it works with
    /// them.
    pub fn report_as_silent(&mut self, servers: Vec<ServerId>) {
        self.falsely_reported = servers;
    }

    fn data(
        &mut self,
        context: &Context<'_>,
        inbound: ConnectionId,
        bytes: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let (client, _) = match self.clients.entry(inbound) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                // The world reads the next timeout after each event, so the timer needs no wake.
                let wake = Wake::new();
                let timer = Wake::new();
                let accepted = self.accepted[&inbound];
                let client = self.core.open_data(
                    &PeerPrincipal::Trusted,
                    "",
                    accepted,
                    wake.clone(),
                    timer,
                )?;
                new.insert((client, wake))
            }
        };
        let wall = WallClock(&|| context.wall());
        // An envelope with much work takes several turns.
        loop {
            let mut batch = Batch::new(bytes);
            client.handle(context.now, &mut batch, out, &|| context.now, wall)?;
            if !batch.is_next_begun() {
                return Ok(());
            }
        }
    }

    /// Runs background work, then performs the core's outputs until none are left.
    fn act(&mut self, context: &mut Context<'_>) {
        self.replay(context.now);
        if let Some(plane) = self.core.plane()
            && context.now >= self.expires_at
        {
            let next = plane.remove_overdue(context.now, context.wall());
            // Like the shell, a search that hurries does not pause.
            let lag = if next > context.now { EXPIRY_LAG } else { 1 };
            self.expires_at = next + self.cleaning.pace * lag;
        }
        if let Some(plane) = self.core.plane().filter(|_| !self.stopped) {
            self.cleaning.act(context.now, plane);
            self.standing_by.act(context.now, plane);
            self.resume_clients(context);
        } else {
            self.cleaning.next = None;
        }
        self.send_writes(context.now);
        self.stopping.advance(context, &mut self.core);
        loop {
            self.perform_all(context);
            let Some(action) = self.queued.pop() else {
                break;
            };
            if let OutboundAction::Close { connection: outbound } = action {
                let end = OutboundEnd::Closed("it was closed here".to_owned());
                self.core.handle_down(context.now, outbound, &end);
            }
            self.connections.perform(context, action);
        }
        self.mirror.act(context.now, &mut self.core);
        self.release(context);
        self.work_disk(context);
    }

    /// Lets the disk work, and sends the acknowledgements that waited for a sync.
    fn work_disk(&mut self, context: &mut Context<'_>) {
        let (Some(disk), Some(backup)) = (&mut self.disk, self.core.backup()) else {
            return;
        };
        let mut backup = backup.lock();
        if !disk.act(context, &mut backup) || self.stopped {
            return;
        }
        for (inbound, connection) in
            self.copies.iter_mut().filter(|(_, connection)| connection.holds())
        {
            let mut out = Vec::new();
            connection.release(&backup, &mut out);
            self.connections.send_inbound(context, *inbound, &out);
        }
    }

    fn send_writes(&mut self, now: Micros) {
        let Some(plane) = self.core.plane() else {
            return;
        };
        if plane.unsent().take() {
            self.sends_at.get_or_insert(now + GROUP_COMMIT);
        }
        if self.sends_at.take_if(|at| *at <= now).is_some() {
            plane.drive_replication(now);
        }
    }

    fn perform_all(&mut self, context: &mut Context<'_>) {
        while let Some(output) = self.core.poll_output() {
            match output {
                ServerOutput::Outbound(output) => self.connections.perform(context, output),
                ServerOutput::Foreign { ours, theirs } => {
                    context.log(format_args!("met {theirs} instead of {ours}"));
                }
                ServerOutput::Enlisted { server } => {
                    context.log(format_args!("enlisted as {server:?} at {}", self.address));
                }
                ServerOutput::StartReplay(id, replayer) => {
                    if std::mem::take(&mut self.replays.stalls_next) {
                        self.replays.stalled = Some((id, replayer));
                    } else {
                        self.replays.replayers.push((id, replayer));
                    }
                }
                // The file is looked after at the end of each input.
                ServerOutput::SaveMirror => {}
                ServerOutput::Left => self.stopping.is_answered = true,
                ServerOutput::DriveReplication => {
                    let plane = self.core.plane().expect("only a master replicates");
                    plane.drive_replication(context.now);
                }
                ServerOutput::End(end) => {
                    self.check_exit(context, &end);
                    context.log(format_args!("{:?} ends: {end}", self.server()));
                    self.stopping.handle_end(context, &mut self.core);
                    self.connections.stop(context);
                    self.stopped = true;
                    self.has_diverged = matches!(end, ServerEnd::Diverged);
                }
            }
        }
    }

    /// Checks that a server stops as crashed only if the coordinators decided so.
    fn check_exit(&self, context: &mut Context<'_>, end: &ServerEnd) {
        let state = context.group.state();
        let found = state.as_ref().and_then(|state| state.servers().by_id(self.server()));
        if matches!(end, ServerEnd::Crashed) && found.is_some_and(|found| !found.is_crashed()) {
            let server = self.server();
            context.group.find(format!("{server:?} stops as crashed without a decision"));
        }
    }

    /// A few steps of each replayer.
    fn replay(&mut self, now: Micros) {
        let Some(master) = self.core.master().cloned() else {
            return;
        };
        self.replays.next = now + self.replays.pace;
        let most = self.replays.steps;
        let watch = &mut self.watch;
        let mut has_reported = false;
        self.replays.replayers.retain_mut(|(id, replayer)| {
            for _ in 0..most {
                match replayer.drive(now, *id, master.store(), || master.recoveries()) {
                    ReplayerStatus::Worked => {}
                    ReplayerStatus::Reported => has_reported = true,
                    ReplayerStatus::WaitsForBackups
                    | ReplayerStatus::WaitsForCleaner
                    | ReplayerStatus::WaitsForSegments => {
                        return true;
                    }
                    ReplayerStatus::Ended => return false,
                    ReplayerStatus::Finished(end) => {
                        watch.replayed(end);
                        return false;
                    }
                }
            }
            true
        });
        if has_reported {
            self.core.handle_tick(now);
        }
    }

    /// The thread of the next replayer stalls before its first step.
    pub fn stall_next_replayer(&mut self) {
        self.replays.stalls_next = true;
    }

    /// The stalled thread goes on at once. Returns whether there was one.
    pub fn resume_replayer(&mut self, context: &mut Context<'_>) -> bool {
        let Some(stalled) = self.replays.stalled.take() else {
            return false;
        };
        self.replays.replayers.push(stalled);
        self.act(context);
        true
    }

    /// From now on the cleaner frees all that it can.
    pub fn clean_all(&mut self, now: Micros) {
        self.cleaning.free = Some(1_000);
        self.cleaning.next = Some(now);
    }

    /// From now on the cleaner works only when memory runs short.
    pub fn clean_little(&mut self) {
        self.cleaning.free = Some(1);
    }

    /// From now on the cleaner keeps to its share of time, as in the shell.
    pub fn clean_within_share(&mut self) {
        self.cleaning.slices = Some(SlicePace::default());
    }

    /// Runs the data requests that have waited, as far as their connections no longer pause for the cleaner.
    fn resume_clients(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        let due = Vec::from_iter(self.paused.extract_if(.., |_, (resumes, _)| *resumes <= now));
        for (inbound, (_, requests)) in due {
            for bytes in requests {
                // A refusal ends the connection.
                if self.clients.contains_key(&inbound) {
                    self.request(context, inbound, &bytes);
                }
            }
        }
    }

    /// Queues a data request if its connection pauses for the cleaner. Returns whether it does.
    fn pause_client(&mut self, now: Micros, inbound: ConnectionId, bytes: &[u8]) -> bool {
        let known = self.paused.get(&inbound).map(|(resumes, _)| *resumes);
        let resumes = known.or_else(|| self.clients.get_mut(&inbound)?.0.awaits_cleaner(now));
        if let Some(resumes) = resumes {
            self.paused.entry(inbound).or_insert((resumes, Vec::new())).1.push(bytes.to_vec());
        }
        resumes.is_some()
    }

    /// Releases held replies on the connections that were woken.
    fn release(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        for (inbound, (client, wake)) in &mut self.clients {
            let is_due = client.session().deferred_until().is_some_and(|until| until <= now);
            if !(wake.take() || is_due) || !client.session().has_pending_replies() {
                continue;
            }
            let mut out = Vec::new();
            // A scan takes a few slices, and its pauses may end its page early.
            for _ in 0..=now.0 % MAX_SCAN_SLICES {
                client.pause_scans(true);
                client.pause_scans(false);
                client.release(&mut out, &|| now, WallClock(&|| context.wall()));
                if !client.session().can_scan(out.len()) {
                    break;
                }
            }
            self.watch.replied(*inbound, &out);
            self.connections.send_inbound(context, *inbound, &out);
        }
        if let Some(master) = self.core.master() {
            let store = master.store();
            self.watch.durable(store.durability().position());
            self.watch.cleaned(store.writer().log().cleaner_steps());
        }
    }

    fn observe_frames(&mut self, may_be_a_list: bool) {
        if let Some(backup) = self.core.backup() {
            self.watch.freed(&backup.lock(), may_be_a_list);
        }
    }
}
