//! Finds the leader: chooses the coordinator to ask, and learns from its answer. Clients, servers
//! and the command line follow the same rules.
//!
//! # Invariants
//! 1. A coordinator keeps its number as long as it is listed, and no other ever gets that number.
//! 2. A leader's member list replaces the known list, unless that is of a later generation (SAFETY
//!    28). Configured addresses stay, but are tried only when no known member answers.
//! 3. An answer with a lower ballot than an accepted answer is rejected.
//! 4. The process rests after as many failed tries as it knows coordinators. So a redirect loop, or
//!    a group without a leader, causes requests at a bounded rate.
//! 5. A silent coordinator is asked again only after [`AVOID`], unless all others are avoided too.

use std::time::Duration;

use ramkeep_rpc::Identity;
use ramkeep_wire::coordinator::{Answer, GroupFacts, Refused, Response};
use ramkeep_wire::limits::MAX_COORDINATORS;
use ramkeep_wire::{Ballot, ClusterId, Micros, ProtocolVersion};

use crate::mutants;

/// A coordinator that owes an answer, or a connection, for this long is given up for the next.
pub const PATIENCE: Duration = Duration::from_millis(500);
/// A new process that has no connection after this time also tries the next coordinator. The first
/// attempt goes on, so a slow network loses nothing.
pub const HEAD_START: Duration = Duration::from_millis(50);
/// How long a silent coordinator is avoided, even if others name it as the leader. Together with
/// [`PATIENCE`] this outlasts an election. It is short, because the coordinator may only be slow.
pub const AVOID: Duration = Duration::from_millis(300);
/// The longest rest between rounds while some coordinators answer that they don't lead.
pub const ELECTION_REST: Duration = Duration::from_millis(20);
/// The rest after the first failed round. It doubles with each further round.
const FIRST_REST: Duration = Duration::from_millis(1);
/// Longest rest while none answers.
const LONGEST_REST: Duration = Duration::from_millis(128);
/// The rest while only coordinators of another cluster answer, which may last long.
const FOREIGN_REST: Duration = Duration::from_secs(1);
/// The doublings from [`FIRST_REST`] to [`LONGEST_REST`].
const MAX_DOUBLINGS: u32 = 7;

const _: () = assert!(FIRST_REST.as_millis() << MAX_DOUBLINGS == LONGEST_REST.as_millis());

#[derive(Debug, Default)]
struct KnownPeer {
    number: usize,
    address: String,
    /// This process was started with this address.
    configured: bool,
    /// The leader lists this coordinator.
    member: bool,
    /// The coordinator has failed to answer since the leader last answered.
    silent: bool,
    /// The cluster that the coordinator named in its handshake.
    cluster: ClusterId,
    /// The cluster version that it told on its connection.
    version: ProtocolVersion,
    /// Since when a connection is being opened.
    connecting: Option<Micros>,
    avoided_until: Micros,
    /// Why the last try failed. Cleared when the leader answers.
    last_error: Option<String>,
}

/// The coordinators that a process knows, and the one whose turn it is.
#[derive(Debug)]
pub struct Peers {
    identity: Identity,
    all: Vec<KnownPeer>,
    /// The number for the next new coordinator.
    numbers: usize,
    /// The group as the leader says.
    known: Option<GroupFacts>,
    /// Removed coordinators whose connections must be closed.
    gone: Vec<usize>,
    /// Another cluster found at a coordinator's address since the leader last answered.
    foreign: Option<ClusterId>,
    current: usize,
    /// The last coordinator chosen round-robin, not by a redirect.
    turn: usize,
    resting: Option<Micros>,
    /// When [`Peers::ready`] named the current one last.
    looked: Micros,
    /// Failed tries since the last rest.
    left: usize,
    rests: u32,
    /// A coordinator answered in this round that it does not lead: an election may be under way.
    answered: bool,
    /// The highest ballot of an accepted answer.
    ballot: Ballot,
    /// The highest version that a coordinator of this cluster told.
    cluster_version: ProtocolVersion,
    last_error: Option<String>,
}

impl Peers {
    /// At these addresses, for this process.
    #[must_use]
    pub fn new(identity: Identity, addresses: Vec<String>) -> Self {
        let mut peers = Self {
            identity,
            all: Vec::new(),
            numbers: 0,
            known: None,
            gone: Vec::new(),
            foreign: None,
            current: 0,
            turn: 0,
            resting: None,
            looked: Micros(0),
            left: 0,
            rests: 0,
            answered: false,
            ballot: Ballot::default(),
            cluster_version: ProtocolVersion::default(),
            last_error: None,
        };
        for address in addresses {
            peers.add(address).configured = true;
        }
        peers
    }

    fn add(&mut self, address: String) -> &mut KnownPeer {
        let number = self.numbers;
        self.numbers += 1;
        self.all.push(KnownPeer {
            number,
            address,
            ..KnownPeer::default()
        });
        self.all.last_mut().expect("it was just put there")
    }

    fn get(&self, number: usize) -> Option<&KnownPeer> {
        self.all.iter().find(|peer| peer.number == number)
    }

    fn get_mut(&mut self, number: usize) -> Option<&mut KnownPeer> {
        self.all.iter_mut().find(|peer| peer.number == number)
    }

    /// The coordinator that is asked now.
    #[must_use]
    pub fn current(&self) -> usize {
        self.current
    }

    /// The highest ballot under which an answer was taken.
    #[must_use]
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Where the coordinator of this number listens.
    #[must_use]
    pub fn address(&self, peer: usize) -> Option<&String> {
        self.get(peer).map(|peer| &peer.address)
    }

    /// Why each coordinator failed that was tried since the leader last answered.
    #[must_use]
    pub fn last_error(&self) -> Option<&str> {
        self.last_error.as_deref()
    }

    /// Records why the leader's answer was of no use.
    pub fn set_last_error(&mut self, last_error: String) {
        self.last_error = Some(last_error);
    }

    /// Whether a request can be sent to the current coordinator.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        let connecting = |peer: &KnownPeer| peer.connecting.is_some();
        self.resting.is_none() && !self.get(self.current).is_none_or(connecting)
    }

    /// The current coordinator, if a request can be sent to it.
    pub fn ready(&mut self, now: Micros) -> Option<usize> {
        self.looked = now;
        self.is_usable().then_some(self.current)
    }

    /// A connection is being opened. Its timeout counts from the last call of [`Peers::ready`].
    pub fn connecting(&mut self, peer: usize) {
        let looked = self.looked;
        if let Some(peer) = self.get_mut(peer) {
            peer.connecting = Some(looked);
        }
    }

    /// The connection that was being opened is up, to a process of this cluster.
    pub fn link_up(&mut self, peer: usize, cluster: ClusterId) {
        if let Some(peer) = self.get_mut(peer) {
            peer.connecting = None;
            peer.cluster = cluster;
            peer.version = ProtocolVersion::default();
        }
        if self.is_new() && self.connecting_since().is_some() && self.get(peer).is_some() {
            self.current = peer;
        }
        if peer == self.current {
            self.resting = None;
        }
    }

    /// The connection to `peer` broke or could not be opened. If `peer` is the current coordinator,
    /// moves on and returns true.
    pub fn link_down(&mut self, now: Micros, peer: usize, reason: &str) -> bool {
        self.link_closed(peer);
        self.mark_silent(peer);
        self.leave(now, peer, now + ELECTION_REST, reason)
    }

    /// Records that the process at a coordinator's address belongs to `cluster`.
    pub fn met(&mut self, cluster: ClusterId) {
        let known = [ClusterId::default(), self.identity.cluster()];
        if !known.contains(&cluster) {
            self.foreign = Some(cluster);
        }
    }

    /// Another cluster found at a coordinator's address since the leader last answered.
    #[must_use]
    pub fn foreign(&self) -> Option<ClusterId> {
        self.foreign
    }

    /// Whether every known coordinator has failed to answer since the leader last answered.
    #[must_use]
    pub fn are_all_silent(&self) -> bool {
        self.all.iter().all(|peer| peer.silent)
    }

    /// The next removed coordinator whose connection must be closed.
    pub fn pop_gone(&mut self) -> Option<usize> {
        self.gone.pop()
    }

    /// This process closed the connection to `peer`, or stopped opening it.
    pub fn link_closed(&mut self, peer: usize) {
        if let Some(peer) = self.get_mut(peer) {
            peer.connecting = None;
        }
    }

    fn mark_silent(&mut self, peer: usize) {
        if let Some(peer) = self.get_mut(peer) {
            peer.silent = true;
        }
    }

    /// Pauses sending until this time.
    pub fn rest(&mut self, until: Micros) {
        self.resting = Some(until);
    }

    /// Whether an answer comes from this process's cluster. Only a leader's answer makes the
    /// process join a cluster: any other coordinator at a known address may belong to another
    /// cluster.
    pub fn is_ours(&mut self, peer: usize, response: &Response) -> bool {
        let Some(cluster) = self.get(peer).map(|peer| peer.cluster) else {
            return false;
        };
        let ours = match response.answer {
            Answer::Refused(Refused::NotLeader { .. })
                if !mutants::JOIN_ON_ANY_WORD.is_planted() =>
            {
                self.identity.may_join(cluster)
            }
            _ => self.identity.join(cluster),
        };
        if !ours {
            self.met(cluster);
        }
        ours
    }

    /// Learns from an answer which coordinator leads. Returns whether the leader sent the answer.
    /// If not, the request must be repeated.
    pub fn judge(&mut self, now: Micros, peer: usize, response: &Response) -> bool {
        let older = response.ballot < self.ballot;
        let stale = older && !mutants::TAKE_OLD_BALLOT.is_planted();
        if let Some(peer) = self.get_mut(peer) {
            peer.silent = false;
        }
        match &response.answer {
            Answer::Refused(Refused::NotLeader {
                leader,
                coordinators,
                why,
            }) => {
                // Do not record a follower's ballot: it may belong to a failed election.
                let leader = leader.as_deref().filter(|_| !stale);
                for address in coordinators.iter().map(String::as_str).chain(leader) {
                    self.learn(address, MAX_COORDINATORS);
                }
                if peer == self.current {
                    self.redirect(now, leader, why.as_deref());
                }
                false
            }
            _ if stale => {
                self.leave(now, peer, now, "it follows a leader that was replaced");
                false
            }
            _ => {
                self.ballot = response.ballot;
                self.current = peer;
                self.clear_failures();
                if let Some(facts) = &response.group {
                    self.replace(facts);
                }
                true
            }
        }
    }

    /// Notes a cluster version that `peer` tells. It counts once the process has joined that
    /// cluster.
    pub fn hear_version(&mut self, peer: usize, response: &Response) {
        let ours = self.identity.cluster();
        let Some(peer) = self.get_mut(peer) else {
            return;
        };
        if let Answer::ClusterVersion(version) = response.answer {
            peer.version = version;
        }
        if peer.cluster == ours && ours != ClusterId::default() {
            let told = peer.version;
            self.cluster_version = self.cluster_version.max(told);
        }
    }

    /// The highest cluster version that was told.
    #[must_use]
    pub fn cluster_version(&self) -> ProtocolVersion {
        self.cluster_version
    }

    /// Takes the member list from an outdated answer, because the leader sends the list only once.
    pub fn hear_facts(&mut self, peer: usize, response: &Response) {
        let ours = |peer: &KnownPeer| peer.cluster == self.identity.cluster();
        let known = self.get(peer).is_some_and(ours);
        if let Some(facts) = &response.group
            && known
            && response.ballot >= self.ballot
        {
            self.replace(facts);
        }
    }

    /// Replaces the known coordinators with the leader's list. Configured addresses and the current
    /// coordinator stay.
    fn replace(&mut self, facts: &GroupFacts) {
        let older = |known: &GroupFacts| facts.generation < known.generation;
        if self.known.as_ref().is_some_and(older) {
            return;
        }
        let named = |peer: &KnownPeer| facts.coordinators.contains(&peer.address);
        let current = self.current;
        self.all
            .iter_mut()
            .for_each(|peer| peer.member = named(peer));
        if !mutants::ONLY_LEARN_COORDINATORS.is_planted() {
            let gone = self.all.extract_if(.., |peer| {
                !peer.member && !peer.configured && peer.number != current
            });
            self.gone.extend(gone.map(|peer| peer.number));
        }
        for address in facts.coordinators.iter().take(MAX_COORDINATORS) {
            self.learn(address, 2 * MAX_COORDINATORS);
            if let Some(peer) = self.number(address).and_then(|number| self.get_mut(number)) {
                peer.member = true;
            }
        }
        self.known = Some(facts.clone());
    }

    fn learn(&mut self, address: &str, most: usize) {
        let room = self.all.len() < most;
        if room && !address.is_empty() && self.number(address).is_none() {
            self.add(address.to_owned());
        }
    }

    fn number(&self, address: &str) -> Option<usize> {
        let found = self.all.iter().find(|peer| peer.address == address);
        found.map(|peer| peer.number)
    }

    /// The current coordinator does not lead. Moves to the leader that it names, or to the next.
    fn redirect(&mut self, now: Micros, leader: Option<&str>, why: Option<&str>) {
        self.answered = true;
        let named = leader.and_then(|address| self.number(address));
        let fit = |&number: &usize| {
            let rested = |peer: &KnownPeer| peer.avoided_until <= now;
            number != self.current && self.get(number).is_some_and(rested)
        };
        let named = named.filter(fit);
        match why {
            None => self.move_on(now, named, "it does not lead"),
            Some(why) => self.move_on(now, named, &format!("it does not lead: {why}")),
        }
    }

    /// Marks `peer` as silent. If it is the current coordinator, moves on and avoids it for a
    /// while.
    pub fn give_up(&mut self, now: Micros, peer: usize, reason: &str) {
        self.mark_silent(peer);
        self.leave(now, peer, now + AVOID, reason);
    }

    fn leave(&mut self, now: Micros, peer: usize, avoid: Micros, reason: &str) -> bool {
        let is_current = peer == self.current;
        if is_current {
            if let Some(peer) = self.get_mut(peer) {
                peer.avoided_until = peer.avoided_until.max(avoid);
            }
            self.move_on(now, None, reason);
        }
        is_current
    }

    fn move_on(&mut self, now: Micros, named: Option<usize>, reason: &str) {
        if let Some(peer) = self.get_mut(self.current) {
            peer.last_error = Some(reason.to_owned());
        }
        self.last_error = Some(self.describe_errors());
        self.current = match named {
            Some(peer) => peer,
            None => self.take_turn(now),
        };
        self.left += 1;
        let wide = self.none_answers();
        let in_turn = self.all.iter().filter(|peer| wide || self.counts(peer));
        if self.left >= in_turn.count() && !mutants::REDIRECT_WITHOUT_REST.is_planted() {
            self.left = 0;
            self.rests += 1;
            let longest = if self.answered {
                ELECTION_REST
            } else {
                LONGEST_REST
            };
            self.answered = false;
            let doubled = FIRST_REST * 2_u32.pow((self.rests - 1).min(MAX_DOUBLINGS));
            let alone = self.foreign.is_some() && doubled == LONGEST_REST;
            let rest = if alone {
                FOREIGN_REST
            } else {
                doubled.min(longest)
            };
            self.resting = Some(now + rest);
        }
    }

    fn take_turn(&mut self, now: Micros) -> usize {
        let (count, wide) = (self.all.len(), self.none_answers());
        let last = self.all.iter().position(|peer| peer.number == self.turn);
        let in_order = (1..=count).map(|step| &self.all[(last.unwrap_or(0) + step) % count]);
        let others = in_order.filter(|peer| peer.number != self.current);
        let others = || others.clone().filter(|peer| wide || self.counts(peer));
        let fit = others().find(|peer| peer.avoided_until <= now);
        let next = fit.or_else(|| others().next()).map(|peer| peer.number);
        self.turn = next.unwrap_or(self.current);
        self.turn
    }

    /// Whether `peer` is asked in normal rounds. Others are asked only if all of these are silent.
    fn counts(&self, peer: &KnownPeer) -> bool {
        self.known.is_none() || peer.member || !peer.configured
    }

    /// Whether all coordinators of the normal rounds are silent.
    fn none_answers(&self) -> bool {
        let mut counted = self.all.iter().filter(|peer| self.counts(peer));
        counted.all(|peer| peer.silent)
    }

    fn describe_errors(&self) -> String {
        let said = |peer: &KnownPeer| {
            let last_error = peer.last_error.as_ref()?;
            Some(format!("coordinator {}: {last_error}", peer.address))
        };
        let all: Vec<_> = self.all.iter().filter_map(said).collect();
        all.join("; ")
    }

    /// The current coordinator answered as the leader: forgets all failures.
    fn clear_failures(&mut self) {
        self.turn = self.current;
        self.foreign = None;
        if self.last_error.is_none() && self.left == 0 && self.rests == 0 {
            return;
        }
        (self.left, self.rests, self.answered) = (0, 0, false);
        self.last_error = None;
        for peer in &mut self.all {
            (peer.last_error, peer.silent) = (None, false);
        }
    }

    /// Handles timers. Returns whether it gave up the current coordinator for connecting too
    /// slowly.
    pub fn tick(&mut self, now: Micros) -> bool {
        if self.resting.is_some_and(|until| until <= now) {
            self.resting = None;
        }
        let late = self.connecting_until().is_some_and(|until| until <= now);
        if late {
            self.give_up(now, self.current, "no connection in time");
        } else if let Some((_, rival)) = self.rival().filter(|(from, _)| *from <= now) {
            (self.current, self.turn) = (rival, rival);
        }
        late
    }

    /// When [`Peers::tick`] has something to do.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        let rival = self.rival().map(|(from, _)| from);
        self.resting.or(rival).or_else(|| self.connecting_until())
    }

    /// Whether no leader has answered yet, so that one coordinator is as good as another.
    fn is_new(&self) -> bool {
        self.ballot == Ballot::default()
    }

    /// When the current coordinator's [`HEAD_START`] ends, and which coordinator is tried then.
    fn rival(&self) -> Option<(Micros, usize)> {
        let since = self.is_new().then(|| self.connecting_since())??;
        let is_untried = |peer: &&KnownPeer| {
            peer.connecting.is_none() && peer.last_error.is_none() && !peer.silent
        };
        Some((since + HEAD_START, self.all.iter().find(is_untried)?.number))
    }

    fn connecting_until(&self) -> Option<Micros> {
        Some(self.connecting_since()? + PATIENCE)
    }

    fn connecting_since(&self) -> Option<Micros> {
        if self.resting.is_some() {
            return None;
        }
        self.get(self.current)?.connecting
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ramkeep_wire::PeerId;

    const NOW: Micros = Micros(1_000_000);

    fn peers() -> Peers {
        Peers::new(
            Identity::new(None),
            ["a", "b", "c"].map(str::to_owned).to_vec(),
        )
    }

    fn under(round: u64, answer: Answer) -> Response {
        let peer = PeerId(1);
        let ballot = Ballot { round, peer };
        Response::new(ballot, answer)
    }

    fn led(round: u64) -> Response {
        under(round, Answer::Map(None))
    }

    fn elsewhere(round: u64, leader: Option<&str>) -> Response {
        let refused = Refused::NotLeader {
            leader: leader.map(str::to_owned),
            coordinators: Vec::new(),
            why: None,
        };
        under(round, Answer::Refused(refused))
    }

    #[test]
    fn an_old_leader_is_not_believed_neither_what_it_says_nor_whom_it_names() {
        let mut peers = peers();
        assert!(peers.judge(NOW, 2, &led(5)));
        assert_eq!(peers.current(), 2);
        assert!(!peers.judge(NOW, 2, &led(4)));
        assert_eq!(peers.current(), 0);
        assert!(!peers.judge(NOW, 0, &elsewhere(4, Some("c"))));
        assert_eq!(peers.current(), 1);
        assert!(peers.judge(NOW, 1, &led(6)));
    }

    #[test]
    fn a_ballot_that_nobody_leads_under_does_not_discredit_the_leader() {
        let mut peers = peers();
        assert!(!peers.judge(NOW, 0, &elsewhere(9, Some("b"))));
        assert_eq!(peers.current(), 1);
        assert!(peers.judge(NOW, 1, &led(5)));
    }

    #[test]
    fn an_answer_from_before_is_no_reason_to_leave_the_present_one() {
        let mut peers = peers();
        assert!(peers.link_down(NOW, 0, "broken"));
        assert!(!peers.judge(NOW, 0, &elsewhere(1, Some("c"))));
        peers.give_up(NOW, 0, "silent");
        assert!(!peers.link_down(NOW, 0, "broken"));
        assert_eq!(peers.current(), 1);
        // But the leader is the leader, however late it says so.
        assert!(peers.judge(NOW, 0, &led(1)));
        assert_eq!((peers.current(), peers.last_error()), (0, None));
    }

    #[test]
    fn a_new_process_asks_the_coordinator_that_is_connected_first() {
        for first in [0, 1] {
            let (mut peers, later) = (peers(), NOW + HEAD_START);
            assert_eq!(peers.ready(NOW), Some(0));
            peers.connecting(0);
            assert_eq!(peers.next_timeout(), Some(later));
            assert!(!peers.tick(later), "the first attempt goes on");
            assert_eq!(peers.ready(later), Some(1));
            peers.connecting(1);
            peers.link_up(first, ClusterId::default());
            peers.link_up(1 - first, ClusterId::default());
            assert_eq!(peers.ready(later), Some(first));
            // A known leader has more time.
            assert!(peers.judge(later, first, &led(1)));
            peers.connecting(first);
            assert_eq!(peers.next_timeout(), Some(later + PATIENCE));
        }
    }

    #[test]
    fn the_last_error_names_what_each_coordinator_said() {
        let mut peers = peers();
        peers.link_down(NOW, 0, "connection refused");
        peers.judge(NOW, 1, &elsewhere(1, None));
        peers.give_up(NOW, 2, "no answer");
        let last_error = peers.last_error().unwrap();
        let said = [
            "coordinator a: connection refused",
            "coordinator b: it does not lead",
            "coordinator c: no answer",
        ];
        assert_eq!(last_error, said.join("; "));
        assert_eq!((peers.ready(NOW), peers.is_usable()), (None, false));
    }

    #[test]
    fn rests_grow_while_none_answers_and_stay_short_while_some_do() {
        for (answers, longest) in [(false, LONGEST_REST), (true, ELECTION_REST)] {
            let (mut peers, mut now) = (peers(), NOW);
            let mut rests = Vec::new();
            while rests.len() < 12 {
                let current = peers.current();
                if answers {
                    peers.judge(now, current, &elsewhere(1, None));
                } else {
                    peers.link_down(now, current, "broken");
                }
                if let Some(until) = peers.next_timeout() {
                    rests.push(until.since(now));
                    now = until;
                    peers.tick(now);
                }
            }
            assert!(rests.is_sorted() && rests[0] == FIRST_REST, "{rests:?}");
            assert_eq!(rests.last(), Some(&longest));
        }
    }

    #[test]
    fn one_alone_is_asked_again_after_each_rest() {
        let mut peers = Peers::new(Identity::new(None), vec!["a".to_owned()]);
        peers.give_up(NOW, 0, "no answer");
        assert_eq!(peers.ready(NOW), None);
        let until = peers.next_timeout().unwrap();
        peers.tick(until);
        assert_eq!(peers.ready(until), Some(0));
        assert!(
            Peers::new(Identity::new(None), Vec::new())
                .ready(NOW)
                .is_none()
        );
    }
}
