//! The outcome of a request, and how mutations are numbered.

use ramkeep_wire::coordinator::{Request, Response};
use ramkeep_wire::{ClientLease, Micros};

/// How mutations, such as creating a table, get the rpc ids that make them run exactly once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sequencing {
    /// Requests keep the `once` that the caller has set, if any.
    #[default]
    AsGiven,
    /// The conversation assigns the ids, but has no client lease yet. Mutations wait for one.
    AwaitsLease,
    /// The conversation assigns the ids under this lease.
    Under(ClientLease),
}

/// A finished request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answered<O> {
    pub owner: O,
    /// The request as it was sent.
    pub request: Request,
    /// The time of the latest send. If the request was never sent, the time at which it was made.
    pub sent: Micros,
    /// The leader's answer, which may be a refusal.
    pub outcome: Result<Response, Unanswered>,
}

/// The error of a request that ended without an accepted answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no coordinator answers: {}", self.why())]
pub struct Unanswered {
    /// Whether the request may have been applied, or may still be.
    pub maybe_applied: bool,
    /// Why each coordinator failed that was tried since the leader last answered.
    pub reason: Option<String>,
}

impl Unanswered {
    /// The reason, for an error message.
    #[must_use]
    pub fn why(&self) -> &str {
        self.reason.as_deref().unwrap_or("none of them in time")
    }
}
