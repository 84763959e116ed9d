//! The world: peers, a network, clients and faults in virtual time.
//!
//! # Invariants
//! 1. A seed makes one run, always the same.
//! 2. No fault beyond the model: see the crate's documentation.

use std::collections::{BTreeMap, BTreeSet};

use paxos::{Body, Envelope, Incarnation, Node, PeerId, Setup};

use crate::check::{Check, Counts, FailedCheck, Truth};
use crate::dice::Dice;
use crate::machine::{KEYS, ToyMachine};
use crate::peer::SimulatedPeer;
use crate::plan::{MILLI, Micros, SeedPlan};
use crate::proposer::Proposer;

/// A peer's invariants are checked after about one input in this many.
const CHECK_INTERVAL: u64 = 16;

#[derive(Debug)]
pub(crate) enum GroupEvent {
    Deliver(Box<Envelope>),
    Tick(PeerId, u32),
    Sync(PeerId, u32),
    /// A sync is reported.
    Synced(PeerId, u32, u64),
    Start(PeerId),
    Resume(PeerId),
    Client(u32),
    /// A result reaches a client: sequence, register, version.
    Done(u32, u64, u32, u64),
    Read,
    Fault,
    /// The operator continues a replacement.
    Operate,
    Calm,
    Judge,
}

pub(crate) struct GroupWorld {
    pub(crate) now: Micros,
    pub(crate) dice: Dice,
    pub(crate) plan: SeedPlan,
    pub(crate) peers: BTreeMap<PeerId, SimulatedPeer>,
    pub(crate) clients: Vec<Proposer>,
    pub(crate) truth: Truth,
    pub(crate) counts: Counts,
    pub(crate) finding: Option<FailedCheck>,
    /// Pairs of sender and receiver whose messages are dropped.
    pub(crate) cuts: BTreeSet<(PeerId, PeerId)>,
    pub(crate) slow_until: Micros,
    pub(crate) calm: bool,
    /// For each register, the highest version that was acknowledged.
    pub(crate) completed: [u64; KEYS],
    pub(crate) attempts: u64,
    /// Attempts that were reported as definitely lost.
    pub(crate) never: BTreeSet<u64>,
    /// The member that is being replaced, and its replacement.
    pub(crate) replacing: Option<(PeerId, PeerId)>,
    /// The replacement's first incarnation.
    pub(crate) replacing_by: Incarnation,
    /// Checks that are skipped, so that another check can catch the fault.
    pub(crate) ignored: &'static [Check],
    converged: bool,
    trace: bool,
    /// Future events, by time and then in the order in which they were scheduled.
    queue: BTreeMap<(Micros, u64), GroupEvent>,
    order: u64,
}

impl GroupWorld {
    pub(crate) fn new(seed: u64, trace: bool) -> Self {
        let mut dice = Dice::new(seed);
        let plan = SeedPlan::new(&mut dice);
        let mut world = Self {
            now: 0,
            dice,
            peers: BTreeMap::new(),
            clients: Vec::new(),
            truth: Truth::default(),
            counts: Counts::default(),
            finding: None,
            cuts: BTreeSet::new(),
            slow_until: 0,
            calm: false,
            completed: [0; KEYS],
            attempts: 0,
            never: BTreeSet::new(),
            replacing: None,
            replacing_by: Incarnation::default(),
            ignored: &[],
            converged: false,
            trace,
            queue: BTreeMap::new(),
            order: 0,
            plan,
        };
        world.trace(|world| format!("{:?}", world.plan));
        world.begin();
        world
    }

    fn begin(&mut self) {
        let ids = (1..=self.plan.peers).map(PeerId);
        let named: Vec<_> = ids.map(|id| (id, SimulatedPeer::address(id))).collect();
        for (id, _) in &named {
            let peer = SimulatedPeer::new(*id, named.clone(), &mut self.dice);
            self.peers.insert(*id, peer);
            let at = self.dice.between(0, 50 * MILLI);
            self.after(at, GroupEvent::Start(*id));
        }
        for number in 0..self.plan.clients {
            self.clients.push(Proposer::default());
            let at = self.dice.between(0, 300 * MILLI);
            self.after(at, GroupEvent::Client(number));
        }
        self.after(100 * MILLI, GroupEvent::Read);
        self.after(200 * MILLI, GroupEvent::Fault);
        self.after(300 * MILLI, GroupEvent::Operate);
        self.after(self.plan.calm_at, GroupEvent::Calm);
    }

    /// Runs to the end, or to the first finding.
    pub(crate) fn run(&mut self) {
        while self.finding.is_none() && !self.converged {
            let Some(((at, _), event)) = self.queue.pop_first() else {
                return self.fail(Check::Progress, "nothing is left to happen".to_owned());
            };
            self.now = at;
            self.event(event);
            self.check_leases();
        }
    }

    pub(crate) fn peer(&mut self, id: PeerId) -> &mut SimulatedPeer {
        self.peers.get_mut(&id).expect("peers are never removed")
    }

    pub(crate) fn after(&mut self, delay: Micros, event: GroupEvent) {
        self.order += 1;
        self.queue.insert((self.now + delay, self.order), event);
    }

    pub(crate) fn trace(&self, line: impl FnOnce(&Self) -> String) {
        if self.trace {
            let seconds = self.now / 1_000_000;
            let micros = self.now % 1_000_000;
            println!("{seconds}.{micros:06} {}", line(self));
        }
    }

    pub(crate) fn fail(&mut self, check: Check, detail: String) {
        if self.finding.is_none() && !self.ignored.contains(&check) {
            let at = self.now;
            self.finding = Some(FailedCheck { check, detail, at });
        }
    }

    fn event(&mut self, event: GroupEvent) {
        match event {
            GroupEvent::Deliver(envelope) => self.deliver(*envelope),
            GroupEvent::Tick(id, life) => self.tick(id, life),
            GroupEvent::Sync(id, life) => self.sync(id, life),
            GroupEvent::Synced(id, life, seq) => self.synced(id, life, seq),
            GroupEvent::Start(id) => self.start(id),
            GroupEvent::Resume(id) => {
                if self.peers[&id].paused_until <= self.now {
                    self.input(id, |node, now| node.handle_timeout(now));
                }
            }
            GroupEvent::Client(client) => self.client(client),
            GroupEvent::Done(client, sequence, key, version) => {
                self.done(client, sequence, key, version);
            }
            GroupEvent::Read => self.read(),
            GroupEvent::Fault => self.fault(),
            GroupEvent::Operate => self.operate(),
            GroupEvent::Calm => self.calm_down(),
            GroupEvent::Judge => self.judge(),
        }
    }

    /// Gives a peer an input, and performs the resulting actions.
    pub(crate) fn input(&mut self, id: PeerId, input: impl FnOnce(&mut Node, paxos::Time)) {
        // A planted fault tests the check that is named for it, which an assert would forestall.
        let is_checked = self.order.is_multiple_of(CHECK_INTERVAL) && !planted::is_any_planted();
        let now = self.now;
        let peer = self.peer(id);
        let time = peer.clock(now);
        let Some(node) = &mut peer.node else { return };
        let before = node.stats().elections;
        input(node, time);
        if is_checked {
            node.check_invariants();
        }
        self.counts.elections += node.stats().elections - before;
        self.carry_out(id);
    }

    fn deliver(&mut self, envelope: Envelope) {
        let from = envelope.from;
        let to = envelope.to;
        let peer = &self.peers[&to];
        if !peer.is_up() {
            self.counts.lost += 1;
        } else if peer.paused_until > self.now {
            let later = peer.paused_until - self.now + self.dice.between(0, 500);
            self.after(later, GroupEvent::Deliver(Box::new(envelope)));
        } else {
            self.trace(|_| format!("{from} -> {to} {}", brief(&envelope.body)));
            self.input(to, |node, now| node.handle_message(now, envelope));
        }
    }

    fn tick(&mut self, id: PeerId, life: u32) {
        let now = self.now;
        let peer = self.peer(id);
        if !peer.is_up() || peer.life != life {
            return;
        }
        if peer.paused_until > now {
            // The peer handles the timeout when it resumes.
            peer.tick_at = None;
        } else if peer.tick_at == Some(now) {
            peer.tick_at = None;
            self.input(id, |node, now| node.handle_timeout(now));
        }
    }

    pub(crate) fn schedule_tick(&mut self, id: PeerId) {
        let now = self.now;
        let peer = self.peer(id);
        let due = peer.node.as_ref().and_then(Node::next_timeout);
        let Some(due) = due else { return };
        let at = peer.when(due).max(now + 1);
        if peer.tick_at.is_none_or(|known| at < known) {
            peer.tick_at = Some(at);
            let life = peer.life;
            self.after(at - now, GroupEvent::Tick(id, life));
        }
    }

    /// Starts a peer's process from its disk.
    fn start(&mut self, id: PeerId) {
        let peer = self.peers.get_mut(&id).expect("peers are never removed");
        if peer.is_up() || peer.gone {
            return;
        }
        peer.life += 1;
        peer.new_clock(&mut self.dice);
        peer.machine = ToyMachine::default();
        peer.snapshot_at = 0;
        peer.tick_at = None;
        peer.disk_busy = false;
        peer.dies_after = None;
        peer.paused_until = 0;
        peer.proposals.clear();
        peer.written = peer.disk.view.promised;
        let setup = Setup {
            me: id,
            incarnation: peer.incarnation,
            address: SimulatedPeer::address(id),
            peers: peer.named.clone(),
            timing: self.plan.timing,
            founds: true,
            seed: self.dice.bytes(),
        };
        let promised = peer.disk.view.promised;
        let known = peer.disk.view.known();
        let stored = peer.disk.stored();
        let node = Node::with_sizes(peer.clock(self.now), setup, self.plan.sizes, stored);
        self.trace(|_| format!("{id} starts"));
        match node {
            Ok(node) => {
                let kept = node.promised() >= promised;
                let decided = node.decided() >= known;
                self.peer(id).node = Some(node);
                if !kept {
                    let detail = format!("peer {id} restarts without its promise {promised}");
                    self.fail(Check::PromiseKept, detail);
                }
                if !decided {
                    let detail = format!("peer {id} restarts without decided slot {known}");
                    self.fail(Check::Restorable, detail);
                }
                self.carry_out(id);
            }
            Err(error) => self.fail(Check::Restorable, format!("peer {id}: {error}")),
        }
    }

    fn check_leases(&mut self) {
        let mut holders = self.peers.values().filter(|peer| peer.holds_lease(self.now));
        if let (Some(holder), Some(other)) = (holders.next(), holders.next()) {
            let detail = format!("peers {} and {} hold a lease", holder.id, other.id);
            self.fail(Check::LeaseExclusive, detail);
        }
    }

    /// Ends the run if the group has converged, and fails it if that takes too long.
    fn judge(&mut self) {
        let unrest = self.unrest();
        if let Some(leader) = self.leader().filter(|_| unrest.is_none()) {
            self.check_durability(leader);
        }
        match unrest {
            None => self.converged = true,
            Some(why) if self.now > self.plan.calm_at + self.plan.liveness_timeout => {
                self.fail(Check::Progress, why);
            }
            Some(_) => self.after(100 * MILLI, GroupEvent::Judge),
        }
    }

    /// Why the group has not converged yet; `None` if it has.
    fn unrest(&self) -> Option<String> {
        let Some(leader) = self.peers.values().rfind(|peer| peer.holds_lease(self.now)) else {
            return Some("no leader".to_owned());
        };
        if let Some(client) = self.clients.iter().position(|client| !client.rests()) {
            return Some(format!("client {client} waits"));
        }
        if self.replacing.is_some() {
            return Some("a member is not replaced".to_owned());
        }
        let group = leader.node.as_ref().and_then(Node::group)?;
        for member in &group.members {
            let peer = self.peers.get(&member.id)?;
            if peer.incarnation != member.incarnation {
                return Some(format!("member {} has another disk", member.id));
            }
            if !peer.is_up() {
                return Some(format!("member {} does not run", member.id));
            }
            if !peer.node.as_ref().is_some_and(Node::is_member) {
                return Some(format!("member {} does not know that it is", member.id));
            }
            if peer.machine.history != leader.machine.history {
                return Some(format!(
                    "member {} is at slot {}, the leader at {}",
                    member.id, peer.machine.slot, leader.machine.slot
                ));
            }
        }
        None
    }
}

/// A message in a line of a trace.
pub(crate) fn brief(body: &Body) -> String {
    let mut text = format!("{body:?}");
    if let Some((at, _)) = text.char_indices().nth(300) {
        text.truncate(at);
    }
    text
}
