//! Answers to requests: from the state under the lease, from a decision, or as a redirect.

use ramkeep_wire::coordinator::{Answer, GroupFacts, Refused, Response};
use ramkeep_wire::limits::MAX_COORDINATORS;
use ramkeep_wire::{Ballot, ListVersion, MapVersion, Micros};

use super::{Coordinator, CoreOutput};
use crate::consensus::peer;
use crate::mutants;

impl Coordinator {
    /// Answers from the state. The answer is valid while the leader lease runs.
    pub(super) fn reply(&mut self, token: u64, answer: Answer) {
        self.respond(token, Response::new(self.ballot(), answer), self.leased());
    }

    /// Answers with the tablet map. The answer is valid while the leader lease runs.
    pub(super) fn reply_map(&mut self, token: u64, known: MapVersion) {
        let until = self.leased();
        self.outputs.push_back(CoreOutput::ReplyMap { token, known, until });
    }

    /// The deadline of an answer from the state.
    fn leased(&self) -> Option<Micros> {
        let until = Some(self.consensus.lease_until());
        until.filter(|_| !mutants::ANSWER_WITHOUT_LEASE.is_planted())
    }

    /// The answer with the page of the tablet map that follows version `known`.
    #[must_use]
    pub fn map_response(&self, known: MapVersion) -> Response {
        let map = self.state.tablet_map(known);
        Response::new(self.ballot(), Answer::Map(Some(map)))
    }

    /// Changes whenever [`Coordinator::map_response`] changes.
    #[must_use]
    pub fn map_stamp(&self) -> (Ballot, ListVersion, MapVersion) {
        let state = &self.state;
        (self.ballot(), state.list_version(), state.map_version())
    }

    /// Answers with the result of a decided command, which needs no lease.
    pub(super) fn reply_decided(&mut self, token: u64, answer: Answer) {
        self.respond(token, Response::new(self.ballot(), answer), None);
    }

    fn respond(&mut self, token: u64, response: Response, until: Option<Micros>) {
        self.audit.end(token, &response.answer);
        self.outputs.push_back(CoreOutput::Reply { token, response, until });
    }

    pub(super) fn refuse(&mut self, token: u64, why: Refused) {
        self.reply(token, Answer::Refused(why));
    }

    /// The address of a coordinator, as told to callers.
    pub(super) fn address_of(&self, id: paxos::PeerId) -> Option<String> {
        if id == peer(self.config.peer) {
            return Some(self.config.address.clone());
        }
        let addresses = self.consensus.node().addresses_of(id);
        addresses.first().map(|address| (*address).to_owned())
    }

    /// The `NotLeader` answer, with the addresses to try instead.
    #[must_use]
    pub fn not_leader(&self) -> Response {
        let node = self.consensus.node();
        let members = node.group().into_iter().flat_map(|group| &group.members);
        let leader = node.leader().filter(|id| *id != peer(self.config.peer));
        let leader = leader.and_then(|id| self.address_of(id));
        let coordinators = members.filter_map(|member| self.address_of(member.id));
        let mut coordinators: Vec<String> = coordinators.collect();
        if coordinators.is_empty() {
            coordinators = self.config.peers.iter().map(|(_, at)| at.clone()).collect();
        }
        let refused = Refused::NotLeader { leader, coordinators, why: None };
        Response::new(self.ballot(), Answer::Refused(refused))
    }

    /// The addresses of all coordinators. `None` unless this peer leads.
    #[must_use]
    pub fn group_facts(&self) -> Option<GroupFacts> {
        let node = self.consensus.node();
        let group = node.group().filter(|_| self.leads())?;
        let own = self.config.address.as_str();
        let mut coordinators: Vec<String> = Vec::new();
        for member in &group.members {
            let addresses = match member.id == peer(self.config.peer) {
                true => vec![own],
                false => node.addresses_of(member.id),
            };
            for address in addresses {
                if !coordinators.iter().any(|known| known == address) {
                    coordinators.push(address.to_owned());
                }
            }
        }
        coordinators.truncate(MAX_COORDINATORS);
        Some(GroupFacts { generation: group.generation, coordinators })
    }

    /// Tells the caller to ask the leader.
    pub(super) fn redirect(&mut self, token: u64) {
        let response = self.not_leader();
        self.respond(token, response, None);
    }
}
