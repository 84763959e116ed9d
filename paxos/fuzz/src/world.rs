//! The world: peers, a network, clients and faults in virtual time.
//!
//! # Invariants
//! 1. A seed makes one run, always the same.
//! 2. No fault beyond the model: see the crate's documentation.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use paxos::{Envelope, Incarnation, Node, PeerId, Setup};

use crate::check::{Check, Counts, FailedCheck, Truth};
use crate::clients::Proposer;
use crate::dice::Dice;
use crate::machine::{KEYS, ToyMachine};
use crate::peer::SimulatedPeer;
use crate::plan::{MILLI, Micros, SeedPlan};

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

struct Queued(Micros, u64, GroupEvent);

impl PartialEq for Queued {
    fn eq(&self, other: &Self) -> bool {
        (self.0, self.1) == (other.0, other.1)
    }
}
impl Eq for Queued {}
impl PartialOrd for Queued {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Queued {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.0, self.1).cmp(&(other.0, other.1))
    }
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
    queue: BinaryHeap<Reverse<Queued>>,
    order: u64,
}

impl GroupWorld {
    pub(crate) fn new(seed: u64, trace: bool) -> Self {
        let mut dice = Dice::new(seed);
        let plan = SeedPlan::new(&mut dice);
        Self::with_plan(plan, dice, trace)
    }

    pub(crate) fn with_plan(plan: SeedPlan, dice: Dice, trace: bool) -> Self {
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
            queue: BinaryHeap::new(),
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
            self.clients.push(Proposer::new(number));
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
            let Some(Reverse(Queued(at, _, event))) = self.queue.pop() else {
                return self.fail(Check::Progress, "nothing is left to happen".to_owned());
            };
            self.now = at;
            self.event(event);
            self.check_leases();
        }
    }

    pub(crate) fn after(&mut self, delay: Micros, event: GroupEvent) {
        self.order += 1;
        let queued = Queued(self.now + delay, self.order, event);
        self.queue.push(Reverse(queued));
    }

    pub(crate) fn trace(&self, line: impl FnOnce(&Self) -> String) {
        if self.trace {
            let (seconds, micros) = (self.now / 1_000_000, self.now % 1_000_000);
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
                if self
                    .peers
                    .get(&id)
                    .is_some_and(|peer| peer.paused_until <= self.now)
                {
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
        let now = self.now;
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        let time = peer.clock(now);
        let Some(node) = &mut peer.node else { return };
        let before = node.stats().elections;
        input(node, time);
        self.counts.elections += node.stats().elections - before;
        self.carry_out(id);
    }

    /// The peer, if it can take an input now; else when it can.
    fn ready(&self, id: PeerId, life: Option<u32>) -> Result<(), Option<Micros>> {
        let peer = self.peers.get(&id).ok_or(None)?;
        if !peer.is_up() || life.is_some_and(|life| life != peer.life) {
            return Err(None);
        }
        if peer.paused_until > self.now {
            return Err(Some(peer.paused_until - self.now));
        }
        Ok(())
    }

    fn deliver(&mut self, envelope: Envelope) {
        match self.ready(envelope.to, None) {
            Ok(()) => {
                self.trace(|_| {
                    let Envelope { from, to, body, .. } = &envelope;
                    format!("{from} -> {to} {}", crate::acts::brief(body))
                });
                let id = envelope.to;
                self.input(id, |node, now| node.handle_message(now, envelope));
            }
            Err(Some(later)) => {
                let jitter = self.dice.between(0, 500);
                self.after(later + jitter, GroupEvent::Deliver(Box::new(envelope)));
            }
            Err(None) => self.counts.lost += 1,
        }
    }

    fn tick(&mut self, id: PeerId, life: u32) {
        match self.ready(id, Some(life)) {
            Ok(()) => {
                let now = self.now;
                let Some(peer) = self.peers.get_mut(&id) else {
                    return;
                };
                if peer.tick_at != Some(now) {
                    return;
                }
                peer.tick_at = None;
                self.input(id, |node, now| node.handle_timeout(now));
            }
            Err(Some(_)) => {
                // The peer handles the timeout when it resumes.
                if let Some(peer) = self.peers.get_mut(&id) {
                    peer.tick_at = None;
                }
            }
            Err(None) => {}
        }
    }

    pub(crate) fn schedule_tick(&mut self, id: PeerId) {
        let now = self.now;
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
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
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if peer.is_up() || peer.gone {
            return;
        }
        peer.life += 1;
        peer.new_clock(&mut self.dice);
        peer.machine = ToyMachine::default();
        peer.snapshot_at = 0;
        (peer.tick_at, peer.disk_busy, peer.dies_after) = (None, false, None);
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
        let (promised, known) = (peer.disk.view.promised, peer.disk.view.known());
        let stored = peer.disk.stored();
        let node = Node::with_sizes(peer.clock(self.now), setup, self.plan.sizes, stored);
        self.trace(|_| format!("{id} starts"));
        match node {
            Ok(node) => {
                let kept = node.promised() >= promised;
                let decided = node.decided() >= known;
                if let Some(peer) = self.peers.get_mut(&id) {
                    peer.node = Some(node);
                }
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
        let mut holders = self
            .peers
            .values()
            .filter(|peer| peer.holds_lease(self.now));
        if let (Some(one), Some(other)) = (holders.next(), holders.next()) {
            let detail = format!("peers {} and {} hold a lease", one.id, other.id);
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
            Some(why) if self.now > self.plan.calm_at + self.plan.patience => {
                self.fail(Check::Progress, why);
            }
            Some(_) => self.after(100 * MILLI, GroupEvent::Judge),
        }
    }

    /// Why the group has not converged yet; `None` if it has.
    fn unrest(&self) -> Option<String> {
        let leaders = self
            .peers
            .values()
            .filter(|peer| peer.holds_lease(self.now));
        let Some(leader) = leaders.last() else {
            return Some("nobody leads".to_owned());
        };
        if let Some(client) = self.clients.iter().find(|client| !client.rests()) {
            return Some(format!("client {} waits", client.number));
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
