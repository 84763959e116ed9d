//! A coordinator process: its gateway, its disk and its connections, and what goes between them.
//!
//! # Invariants
//! 1. The gateway hears that something is persisted only once it is synced.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ramkeep_coordinator::{Config, Coordinator, Gateway, GatewayOutput, SessionId};
use ramkeep_rpc::{Identity, PeerPrincipal};
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::{ClusterId, Micros, Party, postcards};

use crate::connections::{ConnectionEvent, Connections};
use crate::context::{Context, delivered};
use crate::crash_points::{CrashPoint, EndsSeen};
use crate::disk::CoordinatorDisk;
use crate::network::{ConnectionId, NetEvent};
use crate::schedule::Event;

/// What a coordinator process starts with.
#[derive(Clone, Debug)]
pub struct CoordinatorConfig {
    /// The core's configuration. Incarnation and entropy are set at each start.
    pub core: Config,
    /// Bytes of a crashed master's log for one recovery master.
    pub partition_bytes: u64,
    /// Bytes of commands after which a snapshot is taken.
    pub image_after: usize,
    /// `--accept-power-loss`.
    pub accepts_power_losses: bool,
    /// Whether balancing is on unless an operator says otherwise.
    pub balances: bool,
    /// The fewest backups of a write, in a cluster that this coordinator creates.
    pub min_replicas: u8,
}

/// A coordinator process.
#[derive(Debug)]
pub struct CoordinatorNode {
    gateway: Gateway,
    disk: CoordinatorDisk,
    connections: Connections,
    /// Received requests that the gateway has not taken yet.
    left: BTreeMap<SessionId, VecDeque<Vec<u8>>>,
    ended: bool,
    ends: EndsSeen,
}

impl CoordinatorNode {
    /// A process that starts with what is on the disk.
    #[must_use]
    pub fn new(
        now: Micros,
        config: &CoordinatorConfig,
        disk: CoordinatorDisk,
        entropy: [u8; 32],
    ) -> Self {
        let identity = Identity::new(None)
            .speaking(config.core.newest)
            .with_party(Party::coordinator(config.core.peer));
        let setup = Config { incarnation: disk.incarnation, entropy, ..config.core.clone() };
        let core = Coordinator::new(now, setup, disk.stored())
            .expect("a coordinator reads its disk")
            .partitioning_by(Some(config.partition_bytes), 1)
            .with_images_after(config.image_after)
            .accepting_power_losses(config.accepts_power_losses)
            .with_min_replicas(config.min_replicas)
            .balancing_by_default(config.balances);
        Self {
            gateway: Gateway::new(core),
            connections: Connections::new(identity, Gateway::KINDS),
            disk,
            left: BTreeMap::new(),
            ended: false,
            ends: EndsSeen::default(),
        }
    }

    #[must_use]
    pub fn core(&self) -> &Coordinator {
        self.gateway.core()
    }

    #[must_use]
    pub fn disk(&self) -> &CoordinatorDisk {
        &self.disk
    }

    /// Whether the process ends by itself.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// The disk that a killed process leaves.
    #[must_use]
    pub fn into_disk(self) -> CoordinatorDisk {
        self.disk
    }

    /// The crash points reached since the last call.
    pub fn take_points(&mut self) -> Vec<CrashPoint> {
        self.ends.observe(self.gateway.core()).into_iter().collect()
    }

    /// The disk, to be tampered with.
    pub fn disk_mut(&mut self) -> &mut CoordinatorDisk {
        &mut self.disk
    }

    /// Restores the disk's normal speed, also for the running sync.
    pub fn repair_disk(&mut self, context: &mut Context<'_>) {
        let in_flight = self.disk.repair(context.rng);
        await_sync(context, in_flight);
    }

    pub(super) fn start(&mut self, context: &mut Context<'_>) {
        self.act(context);
    }

    pub(super) fn timer(&mut self, context: &mut Context<'_>) {
        let events = self.connections.handle_tick(context);
        self.handle_events(context, events);
        self.gateway.handle_tick(context.now);
        self.act(context);
    }

    pub(super) fn next_timeout(&self) -> Option<Micros> {
        let due = [self.gateway.next_timeout(), self.connections.next_timeout()];
        due.into_iter().flatten().min()
    }

    /// Submits an operator's request and ignores the answer.
    pub fn ask(&mut self, context: &mut Context<'_>, request: &Request) {
        let session = SessionId(u64::MAX);
        let me = Party::NONE;
        let payload = postcards::encode(request);
        let header = Header::new(Kind::CoordinatorRequest, 1, me, me);
        let mut bytes = Vec::new();
        envelope::append(&mut bytes, header, &payload);
        self.gateway.open_session(
            session,
            me,
            PeerPrincipal::Trusted,
            ClusterId::default(),
            self.connections.identity().newest(),
        );
        let taken = self.gateway.handle_envelope(context.now, session, &delivered(&bytes));
        if let Err(refusal) = taken {
            context.log(format_args!("refuses an operator: {refusal}"));
        }
        self.act(context);
    }

    /// The disk has synced everything up to `seq`.
    pub fn persisted(&mut self, context: &mut Context<'_>, seq: u64) {
        if self.disk.sync(seq) {
            self.gateway.handle_persisted(context.now, seq);
            self.begin_sync(context);
            self.act(context);
        }
    }

    pub(super) fn net(&mut self, context: &mut Context<'_>, event: &NetEvent) {
        let events = self.connections.handle(context, event);
        self.handle_events(context, events);
        self.act(context);
    }

    fn handle_events(&mut self, context: &mut Context<'_>, events: Vec<ConnectionEvent>) {
        for event in events {
            match event {
                ConnectionEvent::Up { outbound, local, peer, .. } => {
                    self.gateway.handle_outbound_up(outbound, local, peer);
                }
                ConnectionEvent::Received { outbound, bytes } => {
                    let envelope = delivered(&bytes);
                    self.gateway.handle_received(context.now, outbound, &envelope);
                }
                ConnectionEvent::Down { outbound, end } => {
                    self.gateway.handle_outbound_down(context.now, outbound, &end);
                }
                ConnectionEvent::Accepted { inbound, peer, cluster, version } => {
                    let session = SessionId(inbound.0);
                    self.gateway.open_session(
                        session,
                        peer,
                        PeerPrincipal::Trusted,
                        cluster,
                        version,
                    );
                }
                ConnectionEvent::Request { inbound, bytes } => {
                    let left = self.left.entry(SessionId(inbound.0)).or_default();
                    left.push_back(bytes);
                }
                ConnectionEvent::Gone { inbound, .. } => self.close(context, SessionId(inbound.0)),
            }
        }
    }

    fn close(&mut self, context: &Context<'_>, session: SessionId) {
        self.left.remove(&session);
        self.gateway.close_session(context.now, session);
    }

    fn act(&mut self, context: &mut Context<'_>) {
        self.perform(context);
        while let Some((session, bytes)) = self.next_request() {
            let now = context.now;
            let taken = self.gateway.handle_envelope(now, session, &delivered(&bytes));
            self.perform(context);
            if let Err(refusal) = taken {
                let inbound = ConnectionId(session.0);
                self.connections.refuse_inbound(context, inbound, &refusal);
                self.close(context, session);
            }
        }
        let now = context.events.now();
        let core = self.gateway.core();
        context.group.acted(now, context.clock, context.me, core);
    }

    /// The next request that the gateway can take. The simulated network accepts answers at once,
    /// so no session has unsent bytes.
    fn next_request(&mut self) -> Option<(SessionId, Vec<u8>)> {
        let takes = |session: &&SessionId| self.gateway.takes(**session, 0);
        let session = *self.left.keys().find(takes)?;
        let left = self.left.get_mut(&session)?;
        let bytes = left.pop_front();
        if left.is_empty() {
            self.left.remove(&session);
        }
        Some((session, bytes?))
    }

    fn perform(&mut self, context: &mut Context<'_>) {
        while let Some(output) = self.gateway.poll_output(|| context.clock_now()) {
            match output {
                GatewayOutput::Persist(job) => {
                    self.disk.queue_write(job);
                    self.begin_sync(context);
                }
                GatewayOutput::Outbound(output) => self.connections.perform(context, output),
                GatewayOutput::Reply { session, bytes } => {
                    let inbound = ConnectionId(session.0);
                    context.group.answers(&delivered(&bytes));
                    self.connections.send_inbound(context, inbound, &bytes);
                }
                GatewayOutput::SetCluster(cluster) => {
                    self.connections.identity().join(cluster);
                }
                GatewayOutput::SetServers(servers, blocked) => {
                    self.connections.identity().set_known_servers(servers);
                    self.connections.identity().block(blocked);
                }
                GatewayOutput::End(why) => {
                    context.log(format_args!("ends: {why}"));
                    context.group.ended(&why);
                    self.ended = true;
                }
            }
        }
    }

    fn begin_sync(&mut self, context: &mut Context<'_>) {
        let begun = self.disk.begin_sync(context.rng);
        await_sync(context, begun);
    }
}

/// Schedules the completion of a sync that has begun.
fn await_sync(context: &mut Context<'_>, begun: Option<(u64, Duration)>) {
    if let Some((index, delay)) = begun {
        let process = context.me;
        let event = Event::Persisted { process, index };
        context.events.at(context.events.now() + delay, event);
    }
}
