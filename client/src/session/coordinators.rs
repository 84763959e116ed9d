//! A client's requests to the coordinators: for the map, for a lease, and on behalf of callers.
//!
//! # Invariants
//! 1. A caller that wants a fresh map is never satisfied by a request that was sent earlier.
//! 2. There is one request for the map at most, and one about the lease.
//! 3. A refresh counts as answered only with the last page of the map.

use ramkeep_control::{Answered, Conversation, Sequencing, Unanswered};
use ramkeep_rpc::Identity;
use ramkeep_wire::coordinator::{Answer, Refused, Request, Response, TabletMap};
use ramkeep_wire::{ClientLease, MapVersion, Micros};

use crate::core::slots::OpId;
use crate::error::Error;
use crate::limits::MAX_CONTROL;

/// The part of the client that made a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AnswerOwner {
    Caller(OpId),
    Map,
    Lease,
}

/// What an answer means for the rest of the core.
#[derive(Debug)]
pub(crate) enum ControlEvent {
    /// The number of the last answered refresh, and a page. `None`: the cached map is current.
    Map(u64, Option<TabletMap>),
    /// A client lease and its length, microseconds.
    Lease(ClientLease, u64),
    /// The lease was renewed.
    Renewed,
    /// The client lease is not known any more.
    LeaseLost,
    /// The coordinators grant no client lease now.
    LeaseRefused,
    /// The leader refused a mutation because it does not know this lease.
    Forgotten(ClientLease),
    /// A caller's request is over.
    Done(OpId, Result<Box<Answer>, Error>),
}

/// Passed as the time of every request. The client never reads that time back.
const ASKED: Micros = Micros(0);

/// The client's conversation.
#[derive(Debug)]
pub(crate) struct ClientControl {
    /// The core passes connection events and time to it directly, but makes no requests on it.
    pub(super) conversation: Conversation<AnswerOwner>,
    next_op: u64,
    /// The map that is installed.
    known: MapVersion,
    /// Number of the refresh under way, or of the last.
    refresh: u64,
    /// Number of the latest refresh that was answered.
    answered: u64,
    /// Another refresh must follow the one under way.
    refresh_again: bool,
}

impl ClientControl {
    pub(crate) fn new(identity: Identity, peers: Vec<String>) -> Self {
        Self {
            conversation: Conversation::new(identity, peers, Sequencing::AwaitsLease),
            next_op: 1,
            known: MapVersion(0),
            refresh: 0,
            answered: 0,
            refresh_again: false,
        }
    }

    pub(crate) fn answered_refresh(&self) -> u64 {
        self.answered
    }

    /// Asks on behalf of a caller. `None`: too many are under way.
    pub(crate) fn start(&mut self, request: Request, deadline: Micros) -> Option<OpId> {
        if self.conversation.len() >= MAX_CONTROL {
            return None;
        }
        let op = OpId::control(self.next_op);
        self.next_op += 1;
        self.ask(AnswerOwner::Caller(op), request, Some(deadline));
        Some(op)
    }

    /// How many more requests callers may start.
    #[cfg(feature = "shell")]
    pub(crate) fn room(&self) -> usize {
        MAX_CONTROL.saturating_sub(self.conversation.len())
    }

    fn ask(&mut self, owner: AnswerOwner, request: Request, deadline: Option<Micros>) {
        let asked = self.conversation.ask(ASKED, owner, request, deadline);
        asked.expect("callers leave room for the map and the lease");
    }

    fn is_asked(&self, owner: AnswerOwner) -> bool {
        self.conversation.asked(&owner).next().is_some()
    }

    /// Requests a fresh map. Returns the number of the first refresh that is new enough.
    pub(crate) fn refresh(&mut self) -> u64 {
        if self.conversation.is_sent(&AnswerOwner::Map) {
            self.refresh_again = true;
            return self.refresh + 1;
        }
        if !self.is_asked(AnswerOwner::Map) {
            self.refresh += 1;
            let known = self.known;
            self.ask(AnswerOwner::Map, Request::Map { known }, None);
        }
        self.refresh
    }

    /// Records the version of the installed map, and starts the next refresh if one is wanted.
    pub(crate) fn installed(&mut self, version: MapVersion) {
        self.known = version;
        if std::mem::take(&mut self.refresh_again) {
            self.refresh();
        }
    }

    /// Asks about the client lease, unless that is under way.
    pub(crate) fn ask_lease(&mut self, request: Request) {
        if !self.is_asked(AnswerOwner::Lease) {
            self.ask(AnswerOwner::Lease, request, None);
        }
    }

    /// A caller wants no answer any more.
    pub(crate) fn cancel(&mut self, op: OpId) {
        self.conversation.cancel(&AnswerOwner::Caller(op));
    }

    /// The coordinator for which a request is due. Mutations use `lease`.
    pub(crate) fn ready(&mut self, now: Micros, lease: ClientLease) -> Option<usize> {
        self.number_for(lease);
        self.conversation.ready(now)
    }

    /// Appends the payload of the next request, if there is one for this coordinator.
    pub(crate) fn fill(
        &mut self,
        now: Micros,
        peer: usize,
        lease: ClientLease,
        payload: &mut Vec<u8>,
    ) -> bool {
        self.number_for(lease);
        self.conversation.fill(now, peer, payload).is_some()
    }

    fn number_for(&mut self, lease: ClientLease) {
        self.conversation.set_sequencing(if lease.is_some() {
            Sequencing::Under(lease)
        } else {
            Sequencing::AwaitsLease
        });
    }

    /// The next event caused by an answer or a timeout.
    pub(crate) fn poll_event(&mut self) -> Option<ControlEvent> {
        if let Some(lease) = self.conversation.pop_forgotten() {
            return Some(ControlEvent::Forgotten(lease));
        }
        let answered = self.conversation.pop_answered()?;
        Some(self.conclude(answered))
    }

    fn conclude(&mut self, answered: Answered<AnswerOwner>) -> ControlEvent {
        let (request, outcome) = (answered.request, answered.outcome);
        match answered.owner {
            AnswerOwner::Caller(op) => ControlEvent::Done(op, result(&request, outcome)),
            AnswerOwner::Map => {
                let page = match outcome.map(|response| response.answer) {
                    Ok(Answer::Map(page)) => page,
                    other => unreachable!("a map is asked for until there is one, not {other:?}"),
                };
                match page.as_ref().is_some_and(|page| page.more) {
                    true => self.refresh_again = true,
                    false => self.answered = self.refresh,
                }
                ControlEvent::Map(self.answered, page)
            }
            AnswerOwner::Lease => match outcome.map(|response| response.answer) {
                Ok(Answer::ClientLease { lease, lease_us }) => ControlEvent::Lease(lease, lease_us),
                Ok(Answer::Noted) => ControlEvent::Renewed,
                Ok(Answer::Refused(Refused::Unknown)) => ControlEvent::LeaseLost,
                other => {
                    let why = match other {
                        Ok(Answer::Refused(refused)) => refused.to_string(),
                        _ => "no lease in its answer".to_owned(),
                    };
                    let trouble = format!("no client lease: {why}");
                    self.conversation.set_trouble(trouble);
                    ControlEvent::LeaseRefused
                }
            },
        }
    }
}

/// Converts the outcome of a request into the caller's result.
fn result(request: &Request, outcome: Result<Response, Unanswered>) -> Result<Box<Answer>, Error> {
    match outcome {
        Ok(response) => match response.answer {
            Answer::Refused(refused) => Err(refusal(refused)),
            answer => fits(request, answer),
        },
        Err(Unanswered {
            maybe_applied: false,
            reason: Some(reason),
        }) => Err(Error::Unavailable { reason }),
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
        other => Error::Protocol(format!("the coordinator refused: {other}")),
    }
}

/// Checks that the kind of answer matches the request.
fn fits(request: &Request, answer: Answer) -> Result<Box<Answer>, Error> {
    let fits = matches!(
        (request, &answer),
        (Request::CreateTable { .. }, Answer::Table(_))
            | (Request::DropTable { .. }, Answer::Dropped)
            | (Request::ChangeAccess { .. }, Answer::Rights(_))
            | (Request::Servers { .. }, Answer::Servers(_))
            | (Request::Status, Answer::Status(_))
            | (Request::ReplaceCoordinator { .. }, Answer::Noted)
    );
    if fits {
        Ok(Box::new(answer))
    } else {
        Err(Error::Protocol(
            "the coordinator's answer does not match the request".to_owned(),
        ))
    }
}
