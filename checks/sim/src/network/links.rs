//! Links with bandwidth, queues and delay. Each host has one full-duplex link to a switch.
//!
//! A connection keeps one burst in the queues of its two links, and sends the next when that one has
//! left. So busy connections share a link evenly, as under TCP. A short message waits for one burst
//! of each other connection, and for everything that was sent before it on its own.
//!
//! # Invariants
//! 1. A link carries at most its bandwidth in each direction.
//! 2. A flow is in `flows` exactly while its next burst is scheduled.
//! 3. Processes on one host reach each other without a link, whatever is cut.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ramkeep_wire::Micros;

use super::{ConnectionId, Direction, NetEvent, Network, ProcessId};
use crate::events::Events;

/// How long a connect across a cut is tried, as by a real process.
pub(super) const CONNECT_DEADLINE: Duration = Duration::from_millis(700);
/// A connection breaks when it has been cut for this long, as a real socket does.
pub(super) const UNACKNOWLEDGED: Duration = Duration::from_secs(3);
/// The time until a burst that a cut has dropped is sent again.
const RETRANSMIT: Duration = Duration::from_millis(200);
/// The largest message that passes a wrong MTU.
const SMALL_MESSAGE: usize = 1_450;

/// What every host's link is like.
#[derive(Clone, Copy, Debug)]
pub struct LinkShape {
    /// The bandwidth of each direction, in Mbit/s.
    pub megabits: u64,
    /// The round trip between two hosts while the queues are empty.
    pub round_trip: Duration,
    /// The most bytes that one connection has in a queue.
    pub burst: usize,
}

impl LinkShape {
    /// A link that hardly delays anything.
    pub const FAST: Self = Self { megabits: 10_000, round_trip: Duration::ZERO, burst: 64 << 10 };

    /// How long this many bytes occupy the link.
    #[must_use]
    pub fn time_for(&self, bytes: usize) -> Duration {
        Duration::from_micros((bytes as u64 * 8).div_ceil(self.megabits))
    }
}

/// Packets that are dropped. A cut names machines, so it also holds for their later processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartialCut {
    /// Nothing arrives at this machine's port. The connections that it makes itself work.
    Firewall(usize),
    /// The first host hears only the second.
    HearsOnly(usize, usize),
    /// Nothing from the first host arrives at the second, and perhaps nothing the other way.
    Between(usize, usize, Direction),
    /// This host's link is down.
    Unplugged(usize),
    /// Messages over 1,450 bytes do not arrive at this host, and perhaps do not leave it.
    LargeMessages(usize, Direction),
    /// This host makes and accepts no new connection. Its old ones work.
    NewConnections(usize),
    /// This host cannot connect to the servers of these machines.
    NoWayTo(usize, [usize; 3]),
}

/// One direction of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Flow {
    pub(super) connection: ConnectionId,
    /// The sending side.
    pub(super) side: usize,
}

/// An envelope or a close that has not left its host completely.
#[derive(Debug)]
struct UnsentEvent {
    event: NetEvent,
    bytes_left: usize,
    /// Since when it has been dropped for its size.
    dropped_since: Option<Micros>,
}

#[derive(Debug)]
enum LinkTimer {
    Burst(Flow),
    /// The cut that began at this time breaks its connections, if it still holds.
    GiveUp(Micros),
}

/// The links of all hosts. A machine is its own host, unless it was put on another.
#[derive(Debug)]
pub struct HostLinks {
    /// What the links are like. A change applies to the next bursts.
    pub shape: LinkShape,
    machines: BTreeMap<ProcessId, usize>,
    hosts: BTreeMap<usize, usize>,
    /// When each host's outgoing queue is empty.
    sends_until: BTreeMap<usize, Micros>,
    /// When each host's incoming queue is empty.
    receives_until: BTreeMap<usize, Micros>,
    flows: BTreeMap<Flow, VecDeque<UnsentEvent>>,
    timers: Events<LinkTimer>,
    /// The cut, and when it began.
    cut: Option<(PartialCut, Micros)>,
}

impl HostLinks {
    /// Idle links of this shape.
    #[must_use]
    pub fn new(shape: LinkShape) -> Self {
        Self {
            shape,
            machines: BTreeMap::new(),
            hosts: BTreeMap::new(),
            sends_until: BTreeMap::new(),
            receives_until: BTreeMap::new(),
            flows: BTreeMap::new(),
            timers: Events::default(),
            cut: None,
        }
    }

    /// Records where a process runs. Call it before the process uses the network.
    pub fn place(&mut self, process: ProcessId, machine: usize) {
        self.machines.insert(process, machine);
    }

    /// Lets `machine` share the link of `host`.
    pub fn put_on(&mut self, machine: usize, host: usize) {
        self.hosts.insert(machine, host);
    }

    /// The machine whose link this machine uses.
    #[must_use]
    pub fn host(&self, machine: usize) -> usize {
        self.hosts.get(&machine).copied().unwrap_or(machine)
    }

    /// Begins a cut in the place of any other. It holds until [`Self::heal_cut`].
    pub fn cut(&mut self, now: Micros, cut: PartialCut) {
        self.cut = Some((cut, now));
        self.timers.at(now + UNACKNOWLEDGED, LinkTimer::GiveUp(now));
    }

    /// Ends the cut. Returns whether there was one.
    pub fn heal_cut(&mut self) -> bool {
        self.cut.take().is_some()
    }

    fn host_of(&self, process: ProcessId) -> usize {
        self.host(self.machines[&process])
    }

    pub(super) fn are_apart(&self, first: ProcessId, second: ProcessId) -> bool {
        self.host_of(first) != self.host_of(second)
    }

    /// Whether either direction between a connecting and a listening process is cut.
    fn is_cut(&self, ends: [ProcessId; 2]) -> bool {
        self.drops(ends, 0) || self.drops(ends, 1)
    }

    /// Whether the first process gets no new connection to the second.
    pub(super) fn drops_connects(&self, ends: [ProcessId; 2]) -> bool {
        let hosts = ends.map(|end| self.host_of(end));
        match self.cut {
            Some((PartialCut::NewConnections(host), _)) => {
                hosts[0] != hosts[1] && hosts.contains(&host)
            }
            _ => self.is_cut(ends),
        }
    }

    /// Whether the cut drops the large messages of this side.
    fn drops_large(&self, ends: [ProcessId; 2], side: usize) -> bool {
        matches!(self.cut, Some((PartialCut::LargeMessages(host, direction), _))
            if direction == Direction::Both && self.host_of(ends[side]) == host
                || self.host_of(ends[1 - side]) == host)
    }

    /// Whether TCP gives up a flow, because its next message has been dropped for too long.
    fn is_stalled(&self, flow: Flow) -> bool {
        let dropped_since = self.flows.get(&flow).and_then(|unsent| unsent.front()?.dropped_since);
        dropped_since.is_some_and(|since| self.timers.now().since(since) >= UNACKNOWLEDGED)
    }

    /// Whether the cut drops what this side sends.
    fn drops(&self, ends: [ProcessId; 2], side: usize) -> bool {
        let from = self.host_of(ends[side]);
        let to = self.host_of(ends[1 - side]);
        let Some((cut, _)) = self.cut.filter(|_| from != to) else {
            return false;
        };
        match cut {
            PartialCut::Firewall(machine) => side == 0 && self.machines[&ends[1]] == machine,
            PartialCut::HearsOnly(host, heard) => to == host && from != heard,
            PartialCut::Between(first, second, direction) => {
                [from, to] == [first, second]
                    || (direction == Direction::Both && [to, from] == [first, second])
            }
            PartialCut::Unplugged(host) => from == host || to == host,
            PartialCut::NoWayTo(host, servers) => {
                side == 0 && from == host && servers.contains(&self.machines[&ends[1]])
            }
            PartialCut::LargeMessages(..) | PartialCut::NewConnections(_) => false,
        }
    }

    /// Queues an event that takes this many bytes of a flow.
    pub(super) fn push(&mut self, now: Micros, flow: Flow, event: NetEvent, bytes: usize) {
        let unsent = match self.flows.entry(flow) {
            Entry::Occupied(busy) => busy.into_mut(),
            Entry::Vacant(idle) => {
                self.timers.at(now, LinkTimer::Burst(flow));
                idle.insert(VecDeque::new())
            }
        };
        unsent.push_back(UnsentEvent { event, bytes_left: bytes, dropped_since: None });
    }

    /// Sends a flow's next burst. Returns the events that it completes, each with the time at which
    /// it has passed both queues.
    fn burst(&mut self, flow: Flow, ends: [ProcessId; 2]) -> Vec<(Micros, NetEvent)> {
        let now = self.timers.now();
        let mut passed = Vec::new();
        let Some(mut unsent) = self.flows.remove(&flow).filter(|all| !all.is_empty()) else {
            return passed;
        };
        let mut room = if self.drops(ends, flow.side) { 0 } else { self.shape.burst };
        let mut next = now + RETRANSMIT;
        while room > 0
            && let Some(first) = unsent.front_mut()
        {
            if first.bytes_left > SMALL_MESSAGE && self.drops_large(ends, flow.side) {
                first.dropped_since.get_or_insert(now);
                break;
            }
            first.dropped_since = None;
            let bytes = first.bytes_left.min(room);
            room -= bytes;
            first.bytes_left -= bytes;
            next = self.occupy(ends[flow.side], ends[1 - flow.side], bytes);
            if first.bytes_left == 0 {
                passed.extend(unsent.pop_front().map(|whole| (next, whole.event)));
            }
        }
        self.flows.insert(flow, unsent);
        self.timers.at(next, LinkTimer::Burst(flow));
        passed
    }

    /// Adds bytes to the queues between two processes. Returns when they have passed both.
    fn occupy(&mut self, from: ProcessId, to: ProcessId, bytes: usize) -> Micros {
        let now = self.timers.now();
        let time = self.shape.time_for(bytes);
        let from = self.host_of(from);
        let to = self.host_of(to);
        let extend = |until: &mut Micros| {
            *until = now.max(*until) + time;
            *until
        };
        let sent = extend(self.sends_until.entry(from).or_default());
        let received = extend(self.receives_until.entry(to).or_default());
        sent.max(received)
    }
}

impl Network {
    /// Lets the links work up to the time of the next event. Call it before each event is taken.
    pub fn carry<E: From<NetEvent>>(&mut self, events: &mut Events<E>) {
        while let Some(links) = &mut self.links
            && let Some(now) = links.timers.next_at()
            && events.next_at().is_none_or(|next| now <= next)
            && let Some(timer) = links.timers.pop()
        {
            match timer {
                LinkTimer::Burst(flow) => self.send_burst(events, flow),
                LinkTimer::GiveUp(began) => self.break_cut_connections(events, began),
            }
        }
    }

    fn send_burst<E: From<NetEvent>>(&mut self, events: &mut Events<E>, flow: Flow) {
        let links = self.links.as_mut().expect("only links have bursts");
        let Some(ends) = self.connections.get(&flow.connection).map(|known| known.ends) else {
            links.flows.remove(&flow);
            return;
        };
        if links.is_stalled(flow) {
            links.flows.remove(&flow);
            let now = links.timers.now();
            self.connections.entry(flow.connection).and_modify(|known| known.broken = true);
            for at in ends {
                events.at(now, NetEvent::Broken { connection: flow.connection, at }.into());
            }
            return;
        }
        for (passed, event) in links.burst(flow, ends) {
            self.propagate(events, passed, flow, event);
        }
    }

    fn break_cut_connections<E: From<NetEvent>>(&self, events: &mut Events<E>, began: Micros) {
        let links = self.links.as_ref().expect("only links have partial cuts");
        if links.cut.is_none_or(|(_, since)| since != began) {
            return;
        }
        let crossing = self.connections.iter().filter(|(_, known)| links.is_cut(known.ends));
        for (&connection, known) in crossing {
            for at in known.ends {
                events.at(began + UNACKNOWLEDGED, NetEvent::Broken { connection, at }.into());
            }
        }
    }
}
