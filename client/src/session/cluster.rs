//! What a client gets from the coordinators: the map, its lease, and the answers to its callers'
//! requests.
//!
//! # Invariants
//! 1. A caller that wants a fresh map is never satisfied by a request that was sent earlier.
//! 2. At most one request for the map is pending, and at most one about the lease.
//! 3. A refresh counts as answered only with the last page of the map.

use std::collections::BTreeSet;

use ramkeep_coordinator_client::{Conversation, Sequencing, Unanswered, is_mutation};
use ramkeep_rpc::Identity;
use ramkeep_wire::coordinator::{Answer, Refused, Request, TabletMap};
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::{ClientLease, ClusterId, Micros, Party, ProtocolVersion};

use super::calls::OpenCalls;
use super::lease::Lease;
use super::map::Routes;
use super::{DEADLINE_EXCEEDED, NotStarted, OpId};
use crate::error::Error;
use crate::limits::MAX_CONTROL;
use crate::types::Outcome;

/// The part of the client that made a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AnswerOwner {
    Caller(OpId),
    Map,
    Lease,
}

/// The refreshes of the map, which are numbered from 1.
#[derive(Debug, Default)]
struct MapRefreshes {
    /// The number of the latest refresh that has begun.
    latest: u64,
    /// The number of the latest refresh that was answered.
    answered: u64,
    /// Whether another refresh must follow the one in flight.
    is_queued: bool,
}

/// Passed as the time of every request. The client never reads that time back.
const UNUSED_TIMESTAMP: Micros = Micros(0);

/// An answer of the coordinators that pending operations may wait for.
#[derive(Debug)]
pub(super) enum ClusterUpdate {
    /// A client lease was granted.
    Lease,
    /// A request for the map was answered. The first map also brings the hash seed.
    Map { is_first: bool },
}

/// The client's view of the cluster, and the conversation that keeps it current.
#[derive(Debug)]
pub(super) struct KnownCluster {
    conversation: Conversation<AnswerOwner>,
    identity: Identity,
    routes: Routes,
    refreshes: MapRefreshes,
    lease: Lease,
    /// The cluster version that another session of the same client has learned.
    shared_version: ProtocolVersion,
    /// The coordinators that refused this client permanently. Cleared when one accepts it.
    refused: BTreeSet<usize>,
    /// Set if waiting is useless: all coordinators refuse this client, or another cluster has replaced
    /// theirs.
    fatal_error: Option<Error>,
}

impl KnownCluster {
    pub(super) fn new(identity: Identity, addresses: Vec<String>, nonce: [u8; 16]) -> Self {
        Self {
            conversation: Conversation::new(identity.clone(), addresses, Sequencing::AwaitsLease),
            identity,
            routes: Routes::default(),
            refreshes: MapRefreshes::default(),
            lease: Lease::new(nonce),
            shared_version: ProtocolVersion::default(),
            refused: BTreeSet::new(),
            fatal_error: None,
        }
    }

    pub(super) fn conversation(&self) -> &Conversation<AnswerOwner> {
        &self.conversation
    }

    /// The exchange of requests with the coordinators, for events that affect neither the map nor the lease.
    pub(super) fn conversation_mut(&mut self) -> &mut Conversation<AnswerOwner> {
        &mut self.conversation
    }

    #[inline]
    pub(super) fn routes(&self) -> &Routes {
        &self.routes
    }

    pub(super) fn map_number(&self) -> u64 {
        self.refreshes.answered
    }

    /// Requests a fresh map. Returns the number of the first refresh that is new enough.
    pub(super) fn request_map(&mut self) -> u64 {
        // A request that is already sent will not do: the leader may have answered it before the change that
        // this caller must see. So queue another refresh. A request that is not sent yet can be shared.
        if self.conversation.is_sent(&AnswerOwner::Map) {
            self.refreshes.is_queued = true;
            return self.refreshes.latest + 1;
        }
        if !self.is_requested(AnswerOwner::Map) {
            self.refreshes.latest += 1;
            let known = self.routes.version();
            self.enqueue(AnswerOwner::Map, Request::Map { known }, None);
        }
        self.refreshes.latest
    }

    /// Whether a map has brought the hash seed. A commit needs the seed, because its prepares name
    /// each other by the hashes of their keys.
    pub(super) fn has_hash_seed(&self) -> bool {
        self.map_number() > 0 || !self.routes.tables().is_empty()
    }

    /// The highest cluster version that the client has heard of.
    #[inline]
    pub(super) fn version(&self) -> ProtocolVersion {
        self.shared_version.max(self.conversation.peers().cluster_version())
    }

    /// Copies the cluster version of `other`, and its map if that is newer. Returns whether the map was
    /// copied.
    #[cfg(feature = "shell")]
    pub(super) fn learn_from(&mut self, other: &Self) -> bool {
        self.shared_version = self.version().max(other.version());
        let is_newer = other.routes.version() > self.routes.version();
        if is_newer {
            self.routes = other.routes.clone();
        }
        is_newer
    }

    /// The lease under which mutations are sent; `NONE` until one is granted.
    #[inline]
    pub(super) fn lease(&self) -> ClientLease {
        self.lease.held()
    }

    /// Makes the client request a lease at the next tick, and renew it from then on. Returns true the first
    /// time.
    #[inline]
    pub(super) fn want_lease(&mut self) -> bool {
        self.lease.want()
    }

    /// Requests or renews the lease if that is due. Returns whether it was due.
    pub(super) fn renew_lease(&mut self, now: Micros) -> bool {
        let Some(request) = self.lease.due(now) else {
            return false;
        };
        if !self.is_requested(AnswerOwner::Lease) {
            self.enqueue(AnswerOwner::Lease, request, None);
        }
        true
    }

    /// Drops a lease that the cluster has rejected. Returns whether the client still held it.
    pub(super) fn drop_lease(&mut self, now: Micros, rejected: ClientLease) -> bool {
        let is_held = rejected == self.lease.held();
        if is_held {
            self.lease.lost(now);
        }
        is_held
    }

    /// Queues a caller's request, if there is capacity.
    pub(super) fn ask(
        &mut self,
        op: OpId,
        request: Request,
        deadline: Micros,
    ) -> Result<(), NotStarted> {
        if is_mutation(&request) {
            self.lease.want();
        }
        if self.conversation.open_requests() >= MAX_CONTROL {
            return Err(NotStarted::Full);
        }
        self.enqueue(AnswerOwner::Caller(op), request, Some(deadline));
        Ok(())
    }

    /// The coordinator for which there is something to send.
    #[inline]
    pub(super) fn next_ready(&mut self, now: Micros) -> Option<usize> {
        self.update_sequencing();
        self.conversation.ready(now)
    }

    /// The header of the next request.
    pub(super) fn header(&self) -> Header {
        let correlation = self.conversation.next_correlation();
        Header::new(Kind::CoordinatorRequest, correlation, Party::NONE, Party::NONE)
    }

    /// Appends one envelope. Returns false if there is nothing to send now.
    pub(super) fn fill(&mut self, now: Micros, peer: usize, out: &mut Vec<u8>) -> bool {
        let start = envelope::begin(out, self.header());
        self.update_sequencing();
        if self.conversation.fill(now, peer, out).is_none() {
            out.truncate(start);
            return false;
        }
        envelope::seal(out, start);
        true
    }

    pub(super) fn link_up(&mut self, peer: usize, cluster: ClusterId) {
        self.refused.clear();
        self.fatal_error = None;
        self.conversation.link_up(peer, cluster);
    }

    pub(super) fn link_down(&mut self, now: Micros, peer: usize, reason: &str) {
        self.conversation.link_down(now, peer, reason);
        if self.conversation.peers().is_replaced() {
            self.fatal_error = Some(Error::ClusterReplaced);
        }
    }

    /// Records that a coordinator refuses this client permanently.
    pub(super) fn record_refusal(&mut self, peer: usize, reason: &str) {
        self.refused.insert(peer);
        if self.conversation.peers().addresses().all(|(peer, _)| self.refused.contains(&peer)) {
            self.fatal_error = Some(Error::Unavailable { reason: reason.to_owned() });
        }
    }

    #[inline]
    pub(super) fn fatal_error(&self) -> Option<&Error> {
        self.fatal_error.as_ref()
    }

    /// Replaces an error that only reports a missing answer by the fatal error, if there is one.
    pub(super) fn explain(&self, result: Result<Outcome, Error>) -> Result<Outcome, Error> {
        match (&result, &self.fatal_error) {
            (Err(DEADLINE_EXCEEDED | Error::Unavailable { .. }), Some(fatal)) => Err(fatal.clone()),
            _ => result,
        }
    }

    pub(super) fn handle_tick(&mut self, now: Micros) {
        if self.fatal_error.is_some() {
            self.conversation.stop_waiting();
        }
        self.conversation.handle_tick(now);
    }

    pub(super) fn next_timeout(&self) -> Option<Micros> {
        self.conversation.next_timeout().into_iter().chain(self.lease.next_timeout()).min()
    }

    /// Handles the coordinators' answers and the timeouts of requests. Stops at the first new map or lease,
    /// and returns it, because pending operations may wait for it.
    pub(super) fn poll_update(
        &mut self,
        now: Micros,
        calls: &mut OpenCalls,
    ) -> Option<ClusterUpdate> {
        loop {
            while let Some(rejected) = self.conversation.pop_rejected_lease() {
                self.drop_lease(now, rejected);
            }
            let answered = self.conversation.pop_answered()?;
            let answer = answered.outcome.map(|response| response.answer);
            match (answered.owner, answer) {
                (AnswerOwner::Caller(op), answer) => {
                    calls.finish_request(op, self.explain(result(&answered.request, answer)));
                }
                (AnswerOwner::Lease, Ok(Answer::ClientLease { lease, lease_us })) => {
                    self.lease.opened(now, lease, lease_us);
                    return Some(ClusterUpdate::Lease);
                }
                (AnswerOwner::Lease, answer) => self.handle_lease_answer(now, answer.ok()),
                (AnswerOwner::Map, Ok(Answer::Map(page))) => return Some(self.handle_map(page)),
                (AnswerOwner::Map, other) => {
                    unreachable!("a map is asked for until there is one, not {other:?}")
                }
            }
        }
    }

    /// Installs a page of the map, and starts the next refresh if one is queued. `page` is `None` if the map
    /// has not changed.
    fn handle_map(&mut self, page: Option<TabletMap>) -> ClusterUpdate {
        if page.as_ref().is_some_and(|page| page.more) {
            self.refreshes.is_queued = true;
        } else {
            self.refreshes.answered = self.refreshes.latest;
        }
        let mut is_first = false;
        if let Some(page) = page {
            is_first = self.routes.learn_hasher(page.hash_seed);
            let names =
                Vec::from_iter(page.owners.iter().map(|owner| (owner.server, owner.name.clone())));
            if self.routes.install(page) {
                self.identity.set_known_servers(names);
            }
        }
        if std::mem::take(&mut self.refreshes.is_queued) {
            self.request_map();
        }
        ClusterUpdate::Map { is_first }
    }

    /// Handles an answer that grants no new lease.
    fn handle_lease_answer(&mut self, now: Micros, answer: Option<Answer>) {
        let why = match answer {
            // The lease is renewed.
            Some(Answer::Noted) => return,
            Some(Answer::Refused(Refused::Unknown)) => return self.lease.lost(now),
            Some(Answer::Refused(refused)) => refused.to_string(),
            _ => "the coordinator's answer has none".to_owned(),
        };
        self.conversation.set_last_error(format!("no client lease: {why}"));
        self.lease.refused(now);
    }

    fn enqueue(&mut self, owner: AnswerOwner, request: Request, deadline: Option<Micros>) {
        debug_assert!(!self.is_requested(owner), "an owner has one request at most");
        let queued = self.conversation.ask(UNUSED_TIMESTAMP, owner, request, deadline);
        queued.expect("callers leave capacity for the map and the lease");
    }

    fn is_requested(&self, owner: AnswerOwner) -> bool {
        self.conversation.requests_of(&owner).next().is_some()
    }

    /// Tells the conversation under which lease it sends mutations.
    #[inline]
    fn update_sequencing(&mut self) {
        let lease = self.lease.held();
        self.conversation.set_sequencing(if lease.is_some() {
            Sequencing::Under(lease)
        } else {
            Sequencing::AwaitsLease
        });
    }
}

/// Converts the outcome of a request into the caller's result.
fn result(request: &Request, answer: Result<Answer, Unanswered>) -> Result<Outcome, Error> {
    match answer {
        Ok(Answer::Refused(refused)) => Err(refusal(refused)),
        Ok(answer) => matches_request(request, answer),
        Err(Unanswered { maybe_applied: false, reason: Some(reason) }) => {
            Err(Error::Unavailable { reason })
        }
        Err(Unanswered { maybe_applied, .. }) => Err(Error::Timeout { maybe_applied }),
    }
}

/// Converts a refusal into the caller's error.
fn refusal(refused: Refused) -> Error {
    match refused {
        Refused::NoSuchTable => Error::TableNotFound,
        Refused::TableName => Error::InvalidTableName,
        Refused::Denied { .. } | Refused::Role(_) => Error::Denied,
        Refused::Limit(limit) => Error::LimitReached(limit),
        Refused::NoSuchIndex => Error::IndexNotFound,
        Refused::Index(why) => Error::InvalidIndex(why),
        other => Error::Protocol(format!("the coordinator refused: {other}")),
    }
}

/// Checks that the kind of answer matches the request.
fn matches_request(request: &Request, answer: Answer) -> Result<Outcome, Error> {
    let matches_request = matches!(
        (request, &answer),
        (Request::CreateTable { .. }, Answer::Table(_))
            | (Request::DropTable { .. }, Answer::Dropped)
            | (Request::Replace(_), Answer::Dropped | Answer::Noted)
            | (Request::ChangeAccess { .. }, Answer::Rights(_))
            | (Request::Servers { .. }, Answer::Servers(_))
            | (
                Request::SetIndex { .. }
                    | Request::SetEviction { .. }
                    | Request::SetTogether { .. },
                Answer::Noted
            )
            | (Request::Indexes, Answer::Indexes(_))
            | (Request::Successor(_), Answer::Successor(_))
            | (Request::Headroom, Answer::Headroom(_))
            | (Request::Status, Answer::Status(_))
            | (Request::ReplaceCoordinator { .. }, Answer::Noted)
    );
    if matches_request {
        Ok(Outcome::Answer(Box::new(answer)))
    } else {
        Err(Error::Protocol("the coordinator's answer does not match the request".to_owned()))
    }
}
