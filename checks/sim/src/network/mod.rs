//! The network between simulated processes: connections that carry whole envelopes.
//!
//! A connection behaves as TCP does. Within it, what is sent in one direction arrives in order and
//! once. When it breaks, a prefix of what is under way in each direction may still arrive, each
//! side learns of it at a time of its own, and so bytes of an old connection may be taken after
//! those of a new one: that is where loss, repetition (by the sender's retries) and reordering come
//! from. A cut holds bytes back, as retransmission would, until it ends or the connection breaks.
//! Bandwidth is unlimited, unless the network has [`HostLinks`].
//!
//! # Invariants
//! 1. In one direction of one connection, envelopes arrive in the order sent, none twice.
//! 2. A side that has been told of the break gets nothing more from that connection.
//! 3. Every envelope is parsed as it leaves: nothing but valid envelopes travels.

mod faults;
mod links;

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::{Micros, envelope};

use self::links::{CONNECT_DEADLINE, Flow};
use crate::events::Events;
use crate::rng::Rng;

pub use faults::{CUT_BREAKS_AFTER, Direction};
pub use links::{HostLinks, LinkShape, PartialCut};

/// One life of a process: a restart is another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessId(pub u32);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// Why a connection could not be made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectFailure {
    /// The port refuses: no process listens there.
    PortRefuses,
    /// Nothing answered in time: there is a cut, or a backlog that is full.
    NoAnswer,
}

/// A network event for a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetEvent {
    /// The connection that `at` asked for is there.
    Opened {
        connection: ConnectionId,
        /// The connecting process.
        at: ProcessId,
    },
    /// The connection that `at` asked for could not be made.
    Failed {
        connection: ConnectionId,
        /// The connecting process.
        at: ProcessId,
        why: ConnectFailure,
    },
    /// A process has connected to `at`.
    Accepted {
        connection: ConnectionId,
        /// The listening process.
        at: ProcessId,
    },
    /// One envelope arrives.
    Deliver {
        /// On which connection.
        connection: ConnectionId,
        /// The receiver.
        at: ProcessId,
        /// Its number in its direction.
        number: u64,
        /// The envelope.
        bytes: Vec<u8>,
    },
    /// `at` learns that the connection is gone.
    Broken {
        connection: ConnectionId,
        /// The notified process.
        at: ProcessId,
    },
}

impl NetEvent {
    /// The process that gets the event.
    #[must_use]
    pub fn at(&self) -> ProcessId {
        match self {
            Self::Opened { at, .. }
            | Self::Failed { at, .. }
            | Self::Accepted { at, .. }
            | Self::Deliver { at, .. }
            | Self::Broken { at, .. } => *at,
        }
    }
}

/// Network delays, as ranges in microseconds.
#[derive(Clone, Copy, Debug)]
pub struct Delays {
    /// Usual delay of an envelope.
    pub usual: (u64, u64),
    /// Envelopes in a thousand that take longer.
    pub late_per_mille: u64,
    /// Their delay.
    pub late: (u64, u64),
}

impl Default for Delays {
    fn default() -> Self {
        Self { usual: (20, 120), late_per_mille: 20, late: (500, 5_000) }
    }
}

#[derive(Debug)]
struct Pipe {
    sent: u64,
    delivered: u64,
    last: Micros,
    /// Envelopes from this number on are lost.
    lost_from: u64,
    /// What survives a break arrives no earlier than this.
    late_until: Micros,
}

impl Pipe {
    fn new(now: Micros) -> Self {
        Self { sent: 0, delivered: 0, last: now, lost_from: u64::MAX, late_until: Micros(0) }
    }
}

#[derive(Debug)]
struct VirtualConnection {
    /// The connecting and the listening process.
    ends: [ProcessId; 2],
    /// What each end sends.
    pipes: [Pipe; 2],
    /// Whether each end has been told of the break.
    notified: [bool; 2],
    broken: bool,
}

impl VirtualConnection {
    fn side(&self, process: ProcessId) -> usize {
        usize::from(self.ends[0] != process)
    }
}

/// How long a connect is tried.
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub struct Network {
    rng: Rng,
    delays: Delays,
    connections: BTreeMap<ConnectionId, VirtualConnection>,
    next: u64,
    /// Directions that carry nothing until then.
    cuts: BTreeMap<(ProcessId, ProcessId), Micros>,
    /// Directions that are slower by a factor, until then.
    slow: BTreeMap<(ProcessId, ProcessId), (u64, Micros)>,
    /// Processes that take no more connections, until then.
    full: BTreeMap<ProcessId, Micros>,
    /// The links of the hosts. Set them before any process starts.
    pub links: Option<HostLinks>,
    /// Envelopes sent, for the report.
    pub envelopes: u64,
    /// The envelopes that each process has sent, and their bytes.
    pub sent: BTreeMap<ProcessId, (u64, u64)>,
}

impl Network {
    /// A network without connections.
    #[must_use]
    pub fn new(rng: Rng, delays: Delays) -> Self {
        Self {
            rng,
            delays,
            connections: BTreeMap::new(),
            next: 1,
            cuts: BTreeMap::new(),
            slow: BTreeMap::new(),
            full: BTreeMap::new(),
            links: None,
            envelopes: 0,
            sent: BTreeMap::new(),
        }
    }

    /// `from` asks for a connection to `to`, or to an address where nobody listens.
    pub fn connect<E: From<NetEvent>>(
        &mut self,
        events: &mut Events<E>,
        from: ProcessId,
        to: Option<ProcessId>,
    ) -> ConnectionId {
        let now = events.now();
        let connection = ConnectionId(self.next);
        self.next += 1;
        let failed = |why| NetEvent::Failed { connection, at: from, why };
        let Some(to) = to else {
            let delay = self.delay(now, from, from);
            events.at(now + delay, failed(ConnectFailure::PortRefuses).into());
            return connection;
        };
        if self.links.as_ref().is_some_and(|links| links.drops_connects([from, to])) {
            events.at(now + CONNECT_DEADLINE, failed(ConnectFailure::NoAnswer).into());
            return connection;
        }
        let there = self.arrival(now, from, to);
        let back = self.arrival(there, to, from);
        // A full backlog drops connection requests silently, as the kernel does.
        let is_full = self.full.get(&to).is_some_and(|until| *until > now);
        if is_full || back > now + CONNECT_TIMEOUT {
            events.at(now + CONNECT_TIMEOUT, failed(ConnectFailure::NoAnswer).into());
            return connection;
        }
        self.connections.insert(
            connection,
            VirtualConnection {
                ends: [from, to],
                pipes: [Pipe::new(there), Pipe::new(back)],
                notified: [false; 2],
                broken: false,
            },
        );
        events.at(there, NetEvent::Accepted { connection, at: to }.into());
        events.at(back, NetEvent::Opened { connection, at: from }.into());
        connection
    }

    /// `from` sends envelopes, one after another in `bytes`. What is sent on a broken connection is
    /// swallowed.
    pub fn send<E: From<NetEvent>>(
        &mut self,
        events: &mut Events<E>,
        connection: ConnectionId,
        from: ProcessId,
        mut bytes: &[u8],
    ) {
        while !bytes.is_empty() {
            let (_, len) = envelope::parse(bytes)
                .expect("cores send valid envelopes")
                .expect("cores send whole envelopes");
            self.send_one(events, connection, from, &bytes[..len]);
            bytes = &bytes[len..];
        }
    }

    fn send_one<E: From<NetEvent>>(
        &mut self,
        events: &mut Events<E>,
        connection: ConnectionId,
        from: ProcessId,
        bytes: &[u8],
    ) {
        self.envelopes += 1;
        let sent = self.sent.entry(from).or_default();
        *sent = (sent.0 + 1, sent.1 + bytes.len() as u64);
        let Some(known) = self.connections.get_mut(&connection) else {
            return;
        };
        let side = known.side(from);
        let to = known.ends[1 - side];
        if known.broken {
            return;
        }
        let number = known.pipes[side].sent;
        known.pipes[side].sent += 1;
        let now = events.now();
        let flow = Flow { connection, side };
        let event = NetEvent::Deliver { connection, at: to, number, bytes: bytes.to_vec() };
        match self.links_between(from, to) {
            Some(links) => links.push(now, flow, event, bytes.len()),
            None => self.propagate(events, now, flow, event),
        }
    }

    /// Schedules the arrival of an event that is on the wire from `since` on.
    fn propagate<E: From<NetEvent>>(
        &mut self,
        events: &mut Events<E>,
        since: Micros,
        flow: Flow,
        event: NetEvent,
    ) {
        let from = self.connections[&flow.connection].ends[flow.side];
        let arrival = self.arrival(since, from, event.at());
        let known = self.connections.get_mut(&flow.connection).expect("it was just found");
        let pipe = &mut known.pipes[flow.side];
        pipe.last = pipe.last.max(arrival);
        events.at(pipe.last, event.into());
    }

    /// The links, if these processes need them to reach each other.
    fn links_between(&mut self, first: ProcessId, second: ProcessId) -> Option<&mut HostLinks> {
        self.links.as_mut().filter(|links| links.are_apart(first, second))
    }

    /// Whether a due event still happens. Updates the state of its connection.
    pub fn happens(&mut self, event: &NetEvent) -> bool {
        match event {
            NetEvent::Failed { .. } => true,
            NetEvent::Opened { connection, at } | NetEvent::Accepted { connection, at } => self
                .connections
                .get(connection)
                .is_some_and(|known| !known.notified[known.side(*at)]),
            NetEvent::Deliver { connection, at, number, .. } => {
                self.arrives(*connection, *at, *number)
            }
            NetEvent::Broken { connection, at } => self.learns(*connection, *at),
        }
    }

    /// The new time of a due event, if it is postponed: a broken connection may deliver late.
    #[must_use]
    pub fn postponed(&self, now: Micros, event: &NetEvent) -> Option<Micros> {
        let NetEvent::Deliver { connection, at, number, .. } = event else {
            return None;
        };
        let known = self.connections.get(connection)?;
        let side = known.side(*at);
        let pipe = &known.pipes[1 - side];
        let late = pipe.late_until;
        // An envelope that is due at that very time must not overtake the postponed ones.
        let overtakes =
            !known.notified[side] && (pipe.delivered + 1..pipe.lost_from).contains(number);
        (late > now || (late == now && overtakes)).then_some(late)
    }

    fn arrives(&mut self, connection: ConnectionId, at: ProcessId, number: u64) -> bool {
        let Some(known) = self.connections.get_mut(&connection) else {
            return false;
        };
        let side = known.side(at);
        let pipe = &mut known.pipes[1 - side];
        if known.notified[side] || number >= pipe.lost_from {
            return false;
        }
        assert_eq!(pipe.delivered, number, "a connection keeps its order");
        pipe.delivered += 1;
        true
    }

    fn learns(&mut self, connection: ConnectionId, at: ProcessId) -> bool {
        let Some(known) = self.connections.get_mut(&connection) else {
            return false;
        };
        let side = known.side(at);
        let is_new = !known.notified[side];
        known.notified[side] = true;
        if known.notified == [true; 2] {
            self.connections.remove(&connection);
        }
        is_new
    }

    #[must_use]
    pub fn other_end(&self, connection: ConnectionId, of: ProcessId) -> Option<ProcessId> {
        let known = self.connections.get(&connection)?;
        Some(known.ends[1 - known.side(of)])
    }

    /// `by` closes its end and receives nothing more. Its earlier envelopes still arrive.
    pub fn close<E: From<NetEvent>>(
        &mut self,
        events: &mut Events<E>,
        connection: ConnectionId,
        by: ProcessId,
    ) {
        let Some(known) = self.connections.get_mut(&connection) else {
            return;
        };
        let side = known.side(by);
        known.notified[side] = true;
        known.broken = true;
        let at = known.ends[1 - side];
        let when = known.pipes[side].last;
        let event = NetEvent::Broken { connection, at };
        match self.links_between(by, at) {
            Some(links) => links.push(events.now(), Flow { connection, side }, event, 0),
            None => events.at(when, event.into()),
        }
    }

    /// The open connections with `process` at an end.
    #[must_use]
    pub fn connections_of(&self, process: ProcessId) -> Vec<ConnectionId> {
        self.connections
            .iter()
            .filter(|(_, known)| known.ends.contains(&process))
            .map(|(id, _)| *id)
            .collect()
    }

    /// The open connections between two processes.
    #[must_use]
    pub fn connections_between(&self, first: ProcessId, second: ProcessId) -> Vec<ConnectionId> {
        self.connections
            .iter()
            .filter(|(_, known)| {
                !known.broken && known.ends.contains(&first) && known.ends.contains(&second)
            })
            .map(|(id, _)| *id)
            .collect()
    }

    fn arrival(&mut self, now: Micros, from: ProcessId, to: ProcessId) -> Micros {
        let held = self.cuts.get(&(from, to)).copied().unwrap_or(now).max(now);
        let way = self.links_between(from, to).map(|links| links.shape.round_trip / 2);
        held + way.unwrap_or_default() + self.delay(now, from, to)
    }

    fn delay(&mut self, now: Micros, from: ProcessId, to: ProcessId) -> Duration {
        let is_late = self.rng.per_mille(self.delays.late_per_mille);
        let range = match is_late {
            true => self.delays.late,
            false => self.delays.usual,
        };
        let factor = match self.slow.get(&(from, to)) {
            Some((factor, until)) if *until > now => *factor,
            _ => 1,
        };
        self.rng.micros(range.0..range.1 + 1) * u32::try_from(factor).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests;
