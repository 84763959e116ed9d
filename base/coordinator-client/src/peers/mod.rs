//! Finds the leader: chooses the coordinator to ask, and learns from its answer. Clients, servers
//! and the command line follow the same rules.
//!
//! # Invariants
//! 1. A coordinator keeps its number as long as it is listed, and no other ever gets that number.
//! 2. A leader's member list replaces the known list, unless that is of a later generation
//!    (rule `announce-coordinators`). Configured addresses stay, but are tried only when no known member
//!    answers.
//! 3. An answer with a lower ballot than an accepted answer is rejected.
//! 4. The process backs off after as many failed attempts as it knows coordinators. So a redirect
//!    loop, or a group without a leader, causes requests at a bounded rate.
//! 5. A silent coordinator is retried only after [`SILENT_PEER_COOLDOWN`], unless all others are
//!    avoided too.

mod rotation;

use std::time::Duration;

use ramkeep_rpc::Identity;
use ramkeep_wire::coordinator::{Answer, GroupFacts, Refused, Response};
use ramkeep_wire::limits::MAX_COORDINATORS;
use ramkeep_wire::{Ballot, ClusterId, Micros, ProtocolVersion};

/// Timeout for connecting to a coordinator, and for its response. The next one is then tried.
pub const COORDINATOR_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay after which a new process also connects to the next coordinator. The first attempt
/// continues, so a slow network loses nothing.
pub const CONNECT_ATTEMPT_DELAY: Duration = Duration::from_millis(50);
/// How long a silent coordinator is avoided, even if others name it as the leader. Together with
/// [`COORDINATOR_TIMEOUT`] this outlasts an election. It is short, because the coordinator may only be slow.
pub const SILENT_PEER_COOLDOWN: Duration = Duration::from_millis(300);
/// Maximum backoff between rounds while some coordinators answer that they do not lead.
pub const MAX_ELECTION_BACKOFF: Duration = Duration::from_millis(20);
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
    /// The cluster version that the coordinator reported on its current connection.
    version: ProtocolVersion,
    /// When the pending connection attempt began.
    connecting: Option<Micros>,
    avoided_until: Micros,
    /// Why the last attempt failed. Cleared when the leader answers.
    last_error: Option<String>,
}

/// The coordinators that a process knows, and which of them gets the next request.
#[derive(Debug)]
pub struct Peers {
    identity: Identity,
    all: Vec<KnownPeer>,
    /// The number for the next new coordinator.
    next_number: usize,
    /// The leader's latest member list.
    known: Option<GroupFacts>,
    /// Removed coordinators whose connections must be closed.
    removed: Vec<usize>,
    /// Another cluster found at a coordinator's address since the leader last answered.
    foreign: Option<ClusterId>,
    current: usize,
    /// The last coordinator chosen round-robin, not by a redirect.
    rotation_cursor: usize,
    paused_until: Option<Micros>,
    /// The time of the last call of [`Peers::ready`].
    ready_at: Micros,
    /// Failed attempts since the last backoff.
    failures_in_round: usize,
    backoffs: u32,
    /// A coordinator answered in this round that it does not lead: an election may be under way.
    answered: bool,
    /// The highest ballot of an accepted answer.
    ballot: Ballot,
    /// The highest version that a coordinator of this cluster has reported.
    cluster_version: ProtocolVersion,
    last_error: Option<String>,
}

impl Peers {
    /// Starts with the configured `addresses`.
    #[must_use]
    pub fn new(identity: Identity, addresses: Vec<String>) -> Self {
        let mut peers = Self {
            identity,
            all: Vec::new(),
            next_number: 0,
            known: None,
            removed: Vec::new(),
            foreign: None,
            current: 0,
            rotation_cursor: 0,
            paused_until: None,
            ready_at: Micros(0),
            failures_in_round: 0,
            backoffs: 0,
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
        let number = self.next_number;
        self.next_number += 1;
        self.all.push(KnownPeer { number, address, ..KnownPeer::default() });
        self.all.last_mut().expect("it was just put there")
    }

    fn get(&self, number: usize) -> Option<&KnownPeer> {
        self.all.iter().find(|peer| peer.number == number)
    }

    fn get_mut(&mut self, number: usize) -> Option<&mut KnownPeer> {
        self.all.iter_mut().find(|peer| peer.number == number)
    }

    /// The coordinator that gets the next request.
    #[must_use]
    pub fn current(&self) -> usize {
        self.current
    }

    /// The highest ballot of an accepted answer.
    #[must_use]
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Where the coordinator of this number listens.
    #[must_use]
    pub fn address(&self, peer: usize) -> Option<&String> {
        self.get(peer).map(|peer| &peer.address)
    }

    /// The number and address of each known coordinator. Removed ones leave gaps in the numbers.
    pub fn addresses(&self) -> impl Iterator<Item = (usize, &String)> {
        self.all.iter().map(|peer| (peer.number, &peer.address))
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
        self.paused_until.is_none() && !self.get(self.current).is_none_or(connecting)
    }

    /// The current coordinator, if a request can be sent to it.
    pub fn ready(&mut self, now: Micros) -> Option<usize> {
        self.ready_at = now;
        self.is_usable().then_some(self.current)
    }

    /// A connection is being opened. Its timeout counts from the last call of [`Peers::ready`].
    pub fn connecting(&mut self, peer: usize) {
        let ready_at = self.ready_at;
        if let Some(peer) = self.get_mut(peer) {
            peer.connecting = Some(ready_at);
        }
    }

    /// Records a completed handshake with `peer`, which belongs to `cluster`.
    pub fn link_up(&mut self, peer: usize, cluster: ClusterId) {
        if let Some(peer) = self.get_mut(peer) {
            peer.connecting = None;
            peer.cluster = cluster;
            peer.version = ProtocolVersion::default();
        }
        // A new process connects to several coordinators, and uses the first that is up.
        if self.is_new() && self.connecting_since().is_some() && self.get(peer).is_some() {
            self.current = peer;
        }
        if peer == self.current {
            self.paused_until = None;
        }
    }

    /// The connection to `peer` broke or could not be opened. If `peer` is the current coordinator,
    /// moves on and returns true.
    pub fn link_down(&mut self, now: Micros, peer: usize, reason: &str) -> bool {
        self.link_closed(peer);
        self.mark_silent(peer);
        self.fail_over(now, peer, now + MAX_ELECTION_BACKOFF, reason)
    }

    /// Records that the process at a coordinator's address belongs to `cluster`.
    pub fn record_cluster(&mut self, cluster: ClusterId) {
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

    /// Whether another cluster has taken the place of this process's own.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        self.foreign.is_some() && self.are_all_silent()
    }

    /// The addresses of the group's members, once a leader has named them.
    #[must_use]
    pub fn members(&self) -> &[String] {
        self.known.as_ref().map_or(&[], |facts| &facts.coordinators)
    }

    /// Whether every known coordinator has failed to answer since the leader last answered.
    #[must_use]
    pub fn are_all_silent(&self) -> bool {
        self.all.iter().all(|peer| peer.silent)
    }

    /// The next removed coordinator whose connection must be closed.
    pub fn pop_removed(&mut self) -> Option<usize> {
        self.removed.pop()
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
    pub fn pause(&mut self, until: Micros) {
        self.paused_until = Some(until);
    }

    /// Whether an answer comes from this process's cluster. Only a leader's answer makes the
    /// process join a cluster: any other coordinator at a known address may belong to another
    /// cluster.
    pub fn is_ours(&mut self, peer: usize, response: &Response) -> bool {
        let Some(cluster) = self.get(peer).map(|peer| peer.cluster) else {
            return false;
        };
        planted::hook!(JOIN_ON_ANY_WORD => _ = self.identity.join(cluster));
        let ours = match response.answer {
            Answer::Refused(Refused::NotLeader { .. }) => self.identity.may_join(cluster),
            _ => self.identity.join(cluster),
        };
        if !ours {
            self.record_cluster(cluster);
        }
        ours
    }

    /// Learns from an answer which coordinator leads. Returns whether the leader sent the answer.
    /// If not, the request must be repeated.
    pub fn evaluate_response(&mut self, now: Micros, peer: usize, response: &Response) -> bool {
        let older = response.ballot < self.ballot;
        let stale = older;
        planted::hook!(TAKE_OLD_BALLOT => let stale = false);
        if let Some(peer) = self.get_mut(peer) {
            peer.silent = false;
        }
        match &response.answer {
            Answer::Refused(Refused::NotLeader { leader, coordinators, why }) => {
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
                self.fail_over(now, peer, now, "it follows a leader that was replaced");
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

    /// Records a cluster version that `peer` reports. It counts once the process has joined that
    /// cluster.
    pub fn record_version(&mut self, peer: usize, response: &Response) {
        let ours = self.identity.cluster();
        let Some(peer) = self.get_mut(peer) else {
            return;
        };
        if let Answer::ClusterVersion(version) = response.answer {
            peer.version = version;
        }
        if peer.cluster == ours && ours != ClusterId::default() {
            let reported = peer.version;
            self.cluster_version = self.cluster_version.max(reported);
        }
    }

    /// The highest cluster version that was reported.
    #[must_use]
    #[inline]
    pub fn cluster_version(&self) -> ProtocolVersion {
        self.cluster_version
    }

    /// Takes the member list from an outdated answer, because the leader sends the list only once.
    pub fn record_members(&mut self, peer: usize, response: &Response) {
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
        for left in self.all.iter().filter(|peer| peer.configured && peer.member && !named(peer)) {
            tracing::warn!(
                "the coordinator at {} has left its group: start this process with the coordinators {} next time",
                left.address,
                facts.coordinators.join(",")
            );
        }
        let current = self.current;
        self.all.iter_mut().for_each(|peer| peer.member = named(peer));
        let removed = self.all.extract_if(.., |peer| {
            planted::hook!(ONLY_LEARN_COORDINATORS => return false);
            !peer.member && !peer.configured && peer.number != current
        });
        self.removed.extend(removed.map(|peer| peer.number));
        for address in facts.coordinators.iter().take(MAX_COORDINATORS) {
            self.learn(address, 2 * MAX_COORDINATORS);
            if let Some(peer) = self.number(address).and_then(|number| self.get_mut(number)) {
                peer.member = true;
            }
        }
        self.known = Some(facts.clone());
    }

    fn learn(&mut self, address: &str, limit: usize) {
        let is_below_limit = self.all.len() < limit;
        if is_below_limit && !address.is_empty() && self.number(address).is_none() {
            self.add(address.to_owned());
        }
    }

    fn number(&self, address: &str) -> Option<usize> {
        let found = self.all.iter().find(|peer| peer.address == address);
        found.map(|peer| peer.number)
    }

    /// Handles timers. Returns whether connecting to the current coordinator has timed out.
    pub fn tick(&mut self, now: Micros) -> bool {
        if self.paused_until.is_some_and(|until| until <= now) {
            self.paused_until = None;
        }
        let late = self.connecting_until().is_some_and(|until| until <= now);
        if late {
            self.give_up(now, self.current, "no connection in time");
        } else if let Some((_, next_candidate)) =
            self.next_candidate().filter(|(from, _)| *from <= now)
        {
            self.current = next_candidate;
            self.rotation_cursor = next_candidate;
        }
        late
    }

    /// When [`Peers::tick`] is next due.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        let next_candidate = self.next_candidate().map(|(from, _)| from);
        self.paused_until.or(next_candidate).or_else(|| self.connecting_until())
    }

    /// Whether no leader has answered yet, so that one coordinator is as good as another.
    fn is_new(&self) -> bool {
        self.ballot == Ballot::default()
    }

    /// When the [`CONNECT_ATTEMPT_DELAY`] ends, and which coordinator is tried then.
    fn next_candidate(&self) -> Option<(Micros, usize)> {
        let since = self.is_new().then(|| self.connecting_since())??;
        let is_untried = |peer: &&KnownPeer| {
            peer.connecting.is_none() && peer.last_error.is_none() && !peer.silent
        };
        Some((since + CONNECT_ATTEMPT_DELAY, self.all.iter().find(is_untried)?.number))
    }

    fn connecting_until(&self) -> Option<Micros> {
        Some(self.connecting_since()? + COORDINATOR_TIMEOUT)
    }

    fn connecting_since(&self) -> Option<Micros> {
        if self.paused_until.is_some() {
            return None;
        }
        self.get(self.current)?.connecting
    }
}

#[cfg(test)]
mod tests;
