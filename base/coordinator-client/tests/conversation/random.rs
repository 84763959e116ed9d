//! Random groups of coordinators, connections and leases: what must hold whatever they do.
//!
//! The group is a model: one leader at a time counts, requests under a lease run once, those who do
//! not lead say whatever they believe, and a leader that was replaced may go on answering
//! questions.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use proptest::prelude::*;
use ramkeep_coordinator_client::{Answered, Conversation, Sequencing, mutants};
use ramkeep_rpc::Identity;
use ramkeep_wire::coordinator::{Answer, MappedTable, Refused, Request, Response};
use ramkeep_wire::{
    Ballot, ClientId, ClientLease, ListVersion, Micros, PeerId, SplitMix64, TableId, postcards,
};

use super::bench::{CLUSTER, lease};

const STEPS: usize = 600;
const MAX_OUTSTANDING: usize = 6;
/// The most requests at one instant, however quickly the coordinators answer.
const MAX_BURST: usize = 100;

#[derive(Clone, Copy, PartialEq)]
enum ConnectionState {
    None,
    Connecting,
    Up,
}

/// What was sent on a connection.
struct Sent {
    peer: usize,
    /// The connection on which an answer could go back.
    generation: u64,
    correlation: u64,
    request: Request,
}

struct World {
    conversation: Conversation<u64>,
    now: Micros,
    random: SplitMix64,
    connections: Vec<(ConnectionState, u64)>,
    requests: VecDeque<Sent>,
    responses: VecDeque<(usize, u64, u64, Response)>,
    /// The round in which each one led last, and whom it names otherwise.
    led: Vec<u64>,
    named: Vec<usize>,
    leader: usize,
    round: u64,
    leases: Vec<ClientLease>,
    clients: u64,
    results: BTreeMap<(ClientId, u64), Answer>,
    /// How often the table of each ask was made.
    made: BTreeMap<u64, u32>,
    deadlines: BTreeMap<u64, Micros>,
    /// Asks that are over, with whether they may have been applied.
    over: BTreeMap<u64, bool>,
    next: u64,
    taken: Ballot,
}

/// Plays one seed; an error says what did not hold.
fn play(seed: u64) -> Result<(), String> {
    let mut world = World::new(seed);
    for _ in 0..STEPS {
        world.step()?;
    }
    world.end()
}

fn ballot(round: u64) -> Ballot {
    let peer = PeerId(1);
    Ballot { round, peer }
}

fn table_of(name: &str) -> Answer {
    Answer::Table(MappedTable { table: TableId(1), name: name.to_owned(), tablets: Vec::new() })
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            conversation: Conversation::new(
                Identity::new(None),
                Vec::new(),
                Sequencing::AwaitsLease,
            ),
            now: Micros(1_000),
            random: SplitMix64(seed),
            connections: Vec::new(),
            requests: VecDeque::new(),
            responses: VecDeque::new(),
            led: Vec::new(),
            named: Vec::new(),
            leader: 0,
            round: 1,
            leases: Vec::new(),
            clients: 0,
            results: BTreeMap::new(),
            made: BTreeMap::new(),
            deadlines: BTreeMap::new(),
            over: BTreeMap::new(),
            next: 0,
            taken: Ballot::default(),
        };
        let count = 1 + world.below(5);
        let known = 1 + world.below(count);
        let addresses = (0..known).map(|peer| format!("c:{peer}")).collect();
        world.conversation =
            Conversation::new(Identity::new(None), addresses, Sequencing::AwaitsLease);
        world.connections = vec![(ConnectionState::None, 0); count];
        world.led = vec![0; count];
        world.named = vec![0; count];
        world.elect();
        world
    }

    fn below(&mut self, end: usize) -> usize {
        self.random.below(end as u64) as usize
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn step(&mut self) -> Result<(), String> {
        match self.below(20) {
            0..=2 => self.ask(),
            3 if self.one_in(4) => self.cancel(),
            4..=8 => self.serve(),
            9..=12 => self.answer(),
            13 => self.connect(),
            14 if self.one_in(3) => self.cut(),
            15 if self.one_in(6) => self.elect(),
            16 if self.one_in(12) => self.forget(),
            17 => self.lease(),
            _ => {
                let most = [1_000, 30_000, 400_000][self.below(3)];
                let time = self.below(most);
                self.pass(Duration::from_micros(time as u64))?;
            }
        }
        self.drain()
    }

    fn ask(&mut self) {
        if self.conversation.open_requests() >= MAX_OUTSTANDING {
            return;
        }
        self.next += 1;
        let owner = self.next;
        let request = if self.one_in(3) {
            let known = ListVersion(owner);
            Request::Servers { known }
        } else {
            let name = owner.to_string();
            let once = None;
            Request::CreateTable { name, once }
        };
        let deadline = self.now + Duration::from_millis(1 + self.below(4_000) as u64);
        self.deadlines.insert(owner, deadline);
        let asked = self.conversation.ask(self.now, owner, request, Some(deadline));
        asked.expect("there is room for so few");
    }

    fn cancel(&mut self) {
        let Some(owner) = self.deadlines.keys().next().copied() else {
            return;
        };
        self.conversation.cancel(&owner);
        self.deadlines.remove(&owner);
    }

    /// Elects a leader, possibly the same one. Followers name a random coordinator as the leader.
    fn elect(&mut self) {
        self.round += 1;
        self.leader = self.below(self.led.len());
        self.led[self.leader] = self.round;
        for peer in 0..self.named.len() {
            self.named[peer] = self.below(self.led.len());
        }
    }

    fn forget(&mut self) {
        self.leases.clear();
    }

    /// The client is given a lease, if it waits for one.
    fn lease(&mut self) {
        if self.leases.is_empty() && self.one_in(4) {
            self.clients += 1;
            self.leases.push(lease(self.clients));
            let lease = lease(self.clients);
            self.conversation.set_sequencing(Sequencing::Under(lease));
        }
    }

    fn connect(&mut self) {
        for peer in 0..self.connections.len() {
            if self.connections[peer].0 != ConnectionState::Connecting {
                continue;
            }
            if self.one_in(4) {
                self.connections[peer].0 = ConnectionState::None;
                self.conversation.link_down(self.now, peer, "refused");
            } else {
                self.connections[peer].0 = ConnectionState::Up;
                self.conversation.link_up(peer, CLUSTER);
            }
        }
    }

    /// A connection breaks: answers on it are lost, what was sent may still arrive.
    fn cut(&mut self) {
        let peer = self.below(self.connections.len());
        if self.connections[peer].0 == ConnectionState::Up {
            self.connections[peer] = (ConnectionState::None, self.connections[peer].1 + 1);
            self.conversation.link_down(self.now, peer, "broken");
        }
    }

    /// A coordinator takes what was sent first, or some of it is lost.
    fn serve(&mut self) {
        let Some(sent) = self.requests.pop_front() else {
            return;
        };
        let broken = self.connections[sent.peer].1 != sent.generation;
        if broken && self.one_in(2) {
            return;
        }
        if self.one_in(8) {
            return self.requests.push_back(sent);
        }
        let response = self.respond(sent.peer, &sent.request);
        if !broken && !self.one_in(10) {
            let answer = (sent.peer, sent.generation, sent.correlation, response);
            self.responses.push_back(answer);
        }
    }

    fn respond(&mut self, peer: usize, request: &Request) -> Response {
        if peer == self.leader {
            let answer = self.run(request);
            // It stopped leading in the middle of it.
            if self.one_in(8) {
                self.elect();
                return self.redirect(peer);
            }
            let ballot = ballot(self.led[peer]);
            return Response::new(ballot, answer);
        }
        let question = matches!(request, Request::Servers { .. });
        if question && self.led[peer] > 0 && self.one_in(2) {
            let ballot = ballot(self.led[peer]);
            let answer = Answer::Servers(None);
            return Response::new(ballot, answer);
        }
        self.redirect(peer)
    }

    fn redirect(&mut self, peer: usize) -> Response {
        let named = self.named[peer];
        let refused = Refused::NotLeader {
            leader: Some(format!("c:{named}")),
            coordinators: (0..self.led.len()).map(|at| format!("c:{at}")).collect(),
            why: None,
        };
        let round = self.below(usize::try_from(self.round).unwrap() + 2);
        Response { ballot: ballot(round as u64), group: None, answer: Answer::Refused(refused) }
    }

    /// The leader runs a request, once.
    fn run(&mut self, request: &Request) -> Answer {
        let Request::CreateTable { name, once } = request else {
            return Answer::Servers(None);
        };
        let once = once.expect("it waits for a number");
        if !self.leases.contains(&once.lease) {
            return Answer::Refused(Refused::Unknown);
        }
        if let Some(result) = self.results.get(&(once.lease.client, once.sequence)) {
            return result.clone();
        }
        if self.one_in(6) {
            return Answer::Refused(Refused::NoMaster);
        }
        *self.made.entry(name.parse().unwrap()).or_default() += 1;
        let answer = table_of(name);
        self.results.insert((once.lease.client, once.sequence), answer.clone());
        answer
    }

    fn answer(&mut self) {
        let Some((peer, generation, correlation, response)) = self.responses.pop_front() else {
            return;
        };
        if self.connections[peer].1 == generation {
            self.conversation.handle_response(self.now, peer, correlation, response);
        }
    }

    /// Lets time pass, in the steps that are wanted.
    fn pass(&mut self, time: Duration) -> Result<(), String> {
        let end = self.now + time;
        loop {
            let next = self.conversation.next_timeout().map_or(end, |next| next.min(end));
            self.now = self.now.max(next);
            self.conversation.handle_tick(self.now);
            self.drain()?;
            if self.now == end {
                return Ok(());
            }
        }
    }

    fn drain(&mut self) -> Result<(), String> {
        while let Some(peer) = self.conversation.pop_closing() {
            self.connections[peer] = (ConnectionState::None, self.connections[peer].1 + 1);
            self.conversation.link_closed(peer);
        }
        while let Some(answered) = self.conversation.pop_answered() {
            self.check_answer(&answered)?;
        }
        while self.conversation.pop_rejected_lease().is_some() {}
        while let Some(peer) = self.conversation.ready(self.now) {
            if self.connections[peer].0 != ConnectionState::Up {
                self.connections[peer].0 = ConnectionState::Connecting;
                self.conversation.connecting(peer);
                continue;
            }
            self.send(peer)?;
        }
        self.check()
    }

    fn send(&mut self, peer: usize) -> Result<(), String> {
        let mut payload = Vec::new();
        let filled = self.conversation.fill(self.now, peer, &mut payload);
        let correlation = filled.ok_or("who is ready has something to say")?;
        self.requests.push_back(Sent {
            peer,
            generation: self.connections[peer].1,
            correlation,
            request: postcards::decode(&payload).unwrap(),
        });
        Ok(())
    }

    fn check_answer(&mut self, answered: &Answered<u64>) -> Result<(), String> {
        let owner = answered.owner;
        let known = self.deadlines.remove(&owner);
        let deadline = known.ok_or(format!("{owner} is answered, but does not ask"))?;
        let mutates = matches!(answered.request, Request::CreateTable { .. });
        let maybe = match &answered.outcome {
            Ok(response) if response.ballot < self.taken => {
                return Err(format!("{:?} after {:?}", response.ballot, self.taken));
            }
            Ok(response) => {
                self.taken = response.ballot;
                let right = match &answered.request {
                    Request::CreateTable { name, .. } => table_of(name),
                    _ => Answer::Servers(None),
                };
                if response.answer != right {
                    return Err(format!("{owner} is answered {:?}", response.answer));
                }
                if mutates && self.made.get(&owner) != Some(&1) {
                    return Err(format!("{owner} was not applied"));
                }
                true
            }
            Err(unanswered) => {
                let lost = unanswered.reason.as_deref().unwrap_or_default();
                if self.now < deadline && !lost.contains("lease") {
                    return Err(format!("{owner} is given up early: {lost}"));
                }
                unanswered.maybe_applied
            }
        };
        self.over.insert(owner, maybe);
        Ok(())
    }

    fn check(&mut self) -> Result<(), String> {
        if let Some((owner, _)) =
            self.deadlines.iter().find(|(_, at)| **at + Duration::from_millis(1) < self.now)
        {
            return Err(format!("{owner} is not over at its deadline"));
        }
        if let Some((owner, times)) = self.made.iter().find(|(_, times)| **times > 1) {
            return Err(format!("{owner} was applied {times} times"));
        }
        let wrong = |owner: &u64| self.over.get(owner) == Some(&false);
        if let Some(owner) = self.made.keys().find(|owner| wrong(owner)) {
            return Err(format!("{owner} was applied, and it was said that it was not"));
        }
        Ok(())
    }

    /// All that is on its way arrives, and what follows from it, while no time passes.
    fn settle(&mut self) -> Result<(), String> {
        for _ in 0..MAX_BURST {
            self.connect();
            self.serve();
            self.answer();
            self.drain()?;
            if self.requests.is_empty() && self.responses.is_empty() {
                return Ok(());
            }
        }
        Err("they are asked without a rest".to_owned())
    }

    /// All that is on its way arrives, and all deadlines pass.
    fn end(mut self) -> Result<(), String> {
        for _ in 0..40 {
            self.settle()?;
            self.pass(Duration::from_millis(200))?;
        }
        match self.deadlines.keys().next() {
            Some(owner) => Err(format!("{owner} never ends")),
            None => Ok(()),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if cfg!(debug_assertions) { 300 } else { 3_000 }))]

    #[test]
    fn every_ask_ends_in_time_and_mutations_are_applied_once(seed in any::<u64>()) {
        prop_assert_eq!(play(seed), Ok(()));
    }
}

planted::planting_test! {
    fn random_groups_find_every_fault() {
        for mutant in [
            mutants::REDIRECT_WITHOUT_REST,
            mutants::FORGET_EARLIER_SEND,
            mutants::TAKE_OLD_BALLOT,
            mutants::RESEND_AS_ANOTHER,
            mutants::TAKE_OLD_CORRELATION,
        ] {
            let seed = (0..500).find(|seed| planted::with(mutant, || play(*seed)).is_err());
            let seed = seed.unwrap_or_else(|| panic!("{mutant:?} is not caught"));
            assert_eq!(play(seed), Ok(()), "seed {seed}");
        }
    }
}
