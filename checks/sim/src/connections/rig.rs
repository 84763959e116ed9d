//! Small processes on a simulated network, driven by hand.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_rpc::Identity;
use ramkeep_rpc::outbound::{OutboundEnd, OutboundId};
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::{ClusterId, Micros, Party, ServerId};

use crate::check::group::GroupWatch;
use crate::clock::Clock;
use crate::connections::{ConnectionEvent, Connections};
use crate::context::Context;
use crate::events::Events;
use crate::history::History;
use crate::network::{ConnectionId, Delays, NetEvent, Network, ProcessId};
use crate::rng::Rng;
use crate::schedule::{DriverStep, Event};
use crate::strangers::{StrangerConfig, StrangerNode};
use crate::trace::{Lines, Trace};

pub(crate) const OURS: ClusterId = ClusterId([1; 16]);
pub(crate) const OTHER: ClusterId = ClusterId([2; 16]);

pub(crate) fn server(id: u64) -> Party {
    Party::server(ServerId(id))
}

/// A server of our cluster.
pub(crate) fn ours(id: u64) -> Identity {
    Identity::new(None).with_cluster(OURS).with_party(server(id))
}

pub(crate) fn enveloped(kind: Kind, to: Party, from: Party) -> Vec<u8> {
    let mut bytes = Vec::new();
    envelope::append(&mut bytes, Header::new(kind, 7, to, from), b"payload");
    bytes
}

pub(crate) struct RigProcess {
    pub(crate) connections: Connections,
    /// Events that the test has not taken yet.
    pub(crate) heard: Vec<ConnectionEvent>,
}

pub(crate) struct Rig {
    pub(crate) network: Network,
    pub(crate) events: Events<Event>,
    pub(crate) processes: BTreeMap<ProcessId, RigProcess>,
    pub(crate) strangers: BTreeMap<ProcessId, StrangerNode>,
    /// Events for processes that have no connection layer.
    pub(crate) raw: Vec<NetEvent>,
    rng: Rng,
    /// The clock and the chance of each process.
    bodies: BTreeMap<ProcessId, (Clock, Rng)>,
    listeners: BTreeMap<String, ProcessId>,
    others: UnusedContext,
}

/// The parts of a context that test processes do not use.
struct UnusedContext {
    history: History,
    group: GroupWatch,
    trace: Trace,
}

impl Rig {
    pub(crate) fn new(seed: u64) -> Self {
        let rng = Rng::new(seed);
        Self {
            network: Network::new(rng.fork(1), Delays::default()),
            events: Events::default(),
            processes: BTreeMap::new(),
            strangers: BTreeMap::new(),
            raw: Vec::new(),
            rng,
            bodies: BTreeMap::new(),
            listeners: BTreeMap::new(),
            others: UnusedContext {
                history: History::default(),
                group: GroupWatch::default(),
                trace: Trace::new(Lines::No),
            },
        }
    }

    /// A process that listens at its number, and serves orders.
    pub(crate) fn add(&mut self, number: u32, identity: Identity) -> ProcessId {
        let process = self.add_raw(number);
        let node = RigProcess {
            connections: Connections::new(identity, &[Kind::Order]),
            heard: Vec::new(),
        };
        self.processes.insert(process, node);
        process
    }

    /// A stranger that listens at its number.
    pub(crate) fn add_stranger(&mut self, config: StrangerConfig) -> ProcessId {
        let process = self.add_raw(config.number);
        self.strangers.insert(process, StrangerNode::new(config));
        self.with_stranger(process, StrangerNode::start);
        process
    }

    /// A process that listens at its number, and speaks bytes.
    pub(crate) fn add_raw(&mut self, number: u32) -> ProcessId {
        let process = ProcessId(number);
        self.listeners.insert(number.to_string(), process);
        let clock = Clock::random(&mut self.rng);
        let rng = self.rng.fork(u64::from(number) + 10);
        self.bodies.insert(process, (clock, rng));
        process
    }

    pub(crate) fn with<R>(
        &mut self,
        process: ProcessId,
        act: impl FnOnce(&mut Connections, &mut Context<'_>) -> R,
    ) -> R {
        let mut node = self.processes.remove(&process).expect("it is a test process");
        let result = act(&mut node.connections, &mut self.context(process));
        self.processes.insert(process, node);
        result
    }

    fn with_stranger(
        &mut self,
        process: ProcessId,
        act: impl FnOnce(&mut StrangerNode, &mut Context<'_>),
    ) {
        let mut node = self.strangers.remove(&process).expect("it is a stranger");
        act(&mut node, &mut self.context(process));
        self.strangers.insert(process, node);
    }

    fn context(&mut self, process: ProcessId) -> Context<'_> {
        let (clock, rng) = self.bodies.get_mut(&process).expect("it was added");
        Context {
            ledger: None,
            me: process,
            now: clock.shows(self.events.now()),
            clock: *clock,
            rng,
            history: &mut self.others.history,
            group: &mut self.others.group,
            listeners: &self.listeners,
            network: &mut self.network,
            events: &mut self.events,
            trace: &mut self.others.trace,
        }
    }

    /// Lets a process with bytes of its own connect to `to`.
    pub(crate) fn raw_connect(&mut self, from: ProcessId, to: ProcessId) -> ConnectionId {
        self.network.connect(&mut self.events, from, Some(to))
    }

    pub(crate) fn now(&self) -> Micros {
        self.events.now()
    }

    /// Lets everything happen that happens within `time`.
    pub(crate) fn pass(&mut self, time: Duration) {
        let until = self.now() + time;
        self.events.at(until, Event::Step(DriverStep::Wake));
        while self.step() {}
    }

    /// False once the step that ends a wait has come.
    fn step(&mut self) -> bool {
        self.set_timers();
        match self.events.pop() {
            Some(Event::Net(event)) => {
                if let Some(late) = self.network.postponed(self.now(), &event) {
                    self.events.at(late, Event::Net(event));
                } else if self.network.happens(&event) {
                    self.give(event);
                }
                true
            }
            Some(Event::Timer { process, .. }) => {
                self.tick(process);
                true
            }
            _ => false,
        }
    }

    fn tick(&mut self, process: ProcessId) {
        if self.strangers.contains_key(&process) {
            return self.with_stranger(process, StrangerNode::timer);
        }
        let news = self.with(process, |connections, context| connections.handle_tick(context));
        self.collect_events(process, news);
    }

    fn set_timers(&mut self) {
        let rig = self.processes.iter().map(|(p, node)| (p, node.connections.next_timeout()));
        let strangers = self.strangers.iter().map(|(p, node)| (p, node.next_timeout()));
        for (process, due) in rig.chain(strangers) {
            let due = due.map(|shown| self.bodies[process].0.when(shown));
            if let Some(due) = due.filter(|due| self.events.next_at().is_none_or(|at| *due < at)) {
                let timer = Event::Timer { process: *process, number: 0 };
                self.events.at(due, timer);
            }
        }
    }

    fn give(&mut self, event: NetEvent) {
        let at = event.at();
        if self.processes.contains_key(&at) {
            let news = self.with(at, |connections, context| connections.handle(context, &event));
            self.collect_events(at, news);
        } else if self.strangers.contains_key(&at) {
            self.with_stranger(at, |node, context| node.net(context, &event));
        } else {
            self.raw.push(event);
        }
    }

    fn collect_events(&mut self, process: ProcessId, events: Vec<ConnectionEvent>) {
        if let Some(node) = self.processes.get_mut(&process) {
            node.heard.extend(events);
        }
    }

    /// What a process has heard since this was asked last.
    pub(crate) fn heard(&mut self, process: ProcessId) -> Vec<ConnectionEvent> {
        let node = self.processes.get_mut(&process).expect("it is a test process");
        std::mem::take(&mut node.heard)
    }

    /// Has `from` make a connection to addresses, and lets time pass.
    pub(crate) fn connect(&mut self, from: ProcessId, addresses: &[u32], to: Party) -> OutboundId {
        let addresses = addresses.iter().map(u32::to_string).collect();
        let outbound =
            self.with(from, |connections, context| connections.connect(context, addresses, to));
        self.pass(Duration::from_millis(50));
        outbound
    }

    /// Returns why a connection to these addresses fails.
    pub(crate) fn end(&mut self, from: ProcessId, addresses: &[u32], to: Party) -> OutboundEnd {
        let outbound = self.connect(from, addresses, to);
        match &self.heard(from)[..] {
            [ConnectionEvent::Down { outbound: down, end }] if *down == outbound => end.clone(),
            other => panic!("expected its end, heard {other:?}"),
        }
    }

    /// A connection that is up, and its other end.
    pub(crate) fn joined(&mut self, from: ProcessId, to: ProcessId) -> (OutboundId, ConnectionId) {
        let party = self.processes[&to].connections.identity().party();
        let outbound = self.connect(from, &[to.0], party);
        let heard = self.heard(from);
        assert!(
            matches!(&heard[..], [ConnectionEvent::Up { outbound: up, .. }] if *up == outbound),
            "{heard:?}"
        );
        match &self.heard(to)[..] {
            [ConnectionEvent::Accepted { inbound, .. }] => (outbound, *inbound),
            other => panic!("expected a connection, heard {other:?}"),
        }
    }

    pub(crate) fn send(&mut self, from: ProcessId, outbound: OutboundId, bytes: &[u8]) {
        self.with(from, |connections, context| {
            connections.send(context, outbound, bytes);
        });
        self.pass(Duration::from_millis(20));
    }

    pub(crate) fn send_inbound(&mut self, from: ProcessId, inbound: ConnectionId, bytes: &[u8]) {
        self.with(from, |connections, context| {
            connections.send_inbound(context, inbound, bytes);
        });
        self.pass(Duration::from_millis(20));
    }
}
