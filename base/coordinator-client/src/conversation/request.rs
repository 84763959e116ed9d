//! One request to the coordinators: when it is due, when it times out, and whether it may have been
//! applied.

use ramkeep_wire::coordinator::{Answer, Once, Refused, Request};
use ramkeep_wire::{ClientLease, Micros, RpcId};

use super::outcome::{Answered, Sequencing, Unanswered};
use crate::limits::SLOW_RESEND_INTERVAL;
use crate::peers::COORDINATOR_TIMEOUT;

/// Why a table is not dropped.
const TABLET_IS_DOWN: &str = "a tablet of the table is down, so a drop could tear transactions that have also \
                              changed other tables";

/// The origin of a request.
#[derive(Debug, PartialEq)]
pub(super) enum Requester<O> {
    Owner(O),
    /// The conversation itself, to check that a coordinator is alive during a slow request.
    Probe,
}

/// The latest send of a request. Only its answer is accepted.
#[derive(Clone, Copy, Debug)]
pub(super) struct LatestSend {
    pub(super) peer: usize,
    pub(super) correlation: u64,
    pub(super) at: Micros,
}

/// An unfinished request.
#[derive(Debug)]
pub(super) struct OpenRequest<O> {
    pub(super) requester: Requester<O>,
    pub(super) request: Request,
    pub(super) deadline: Option<Micros>,
    /// The send that awaits its answer. `None` if the request must be sent or resent.
    pub(super) sent: Option<LatestSend>,
    /// The time of the latest send; before the first send, the time of the request.
    pub(super) latest: Micros,
    /// Number of sends that may have been applied.
    pub(super) sends_in_doubt: u32,
    pub(super) not_before: Micros,
    pub(super) attempts: u32,
    /// The lease and rpc id that make the request run once. Assigned at the first send.
    pub(super) once: Option<(ClientLease, RpcId)>,
}

impl<O: PartialEq> OpenRequest<O> {
    pub(super) fn new(
        now: Micros,
        requester: Requester<O>,
        request: Request,
        deadline: Option<Micros>,
    ) -> Self {
        Self {
            requester,
            request,
            deadline,
            sent: None,
            latest: now,
            sends_in_doubt: 0,
            not_before: Micros(0),
            attempts: 0,
            once: None,
        }
    }

    pub(super) fn is_due(&self, now: Micros, sequencing: Sequencing, has_capacity: bool) -> bool {
        let held_back = self.once.is_none()
            && is_mutation(&self.request)
            && match sequencing {
                Sequencing::AsGiven => false,
                Sequencing::AwaitsLease => true,
                Sequencing::Under(_) => !has_capacity,
            };
        let is_late = self.deadline.is_some_and(|deadline| deadline <= now);
        self.sent.is_none() && self.not_before <= now && !held_back && !is_late
    }

    pub(super) fn is_of(&self, owner: &O) -> bool {
        matches!(&self.requester, Requester::Owner(own) if own == owner)
    }

    pub(super) fn is_slow(&self) -> bool {
        is_slow(&self.request)
    }

    /// When the latest send times out. `None` for a slow request.
    pub(super) fn silent_at(&self) -> Option<Micros> {
        let sent = self.sent.filter(|_| !self.is_slow())?;
        Some(sent.at + COORDINATOR_TIMEOUT)
    }

    /// When a slow request is sent again to the same coordinator.
    pub(super) fn resend_at(&self) -> Option<Micros> {
        let sent = self.sent.filter(|_| self.is_slow())?;
        Some(sent.at + SLOW_RESEND_INTERVAL)
    }

    /// Records the leader's answer that the latest send had no effect.
    pub(super) fn record_no_effect(&mut self) {
        self.sent = None;
        self.sends_in_doubt = self.sends_in_doubt.saturating_sub(1);
    }

    /// The reason to repeat the request later, if the answer gives one.
    pub(super) fn retry_reason(&self, answer: &Answer) -> Option<String> {
        match answer {
            Answer::Refused(refused @ Refused::NoMaster) => Some(match self.request {
                Request::DropTable { .. } | Request::ReplaceTables(_) | Request::Replace(_) => {
                    TABLET_IS_DOWN.to_owned()
                }
                _ => refused.to_string(),
            }),
            Answer::Map(_) => None,
            _ if matches!(self.request, Request::Map { .. }) => {
                Some("no map in its answer".to_owned())
            }
            _ => None,
        }
    }

    /// The outcome of the request if it ends without an answer.
    pub(super) fn unanswered(&self, reason: Option<String>) -> Unanswered {
        Unanswered {
            maybe_applied: self.sends_in_doubt > 0 && !is_read_only(&self.request),
            reason,
        }
    }

    /// The result for the owner. `None` for a probe.
    pub(super) fn end(
        self,
        outcome: Result<ramkeep_wire::coordinator::Response, Unanswered>,
    ) -> Option<Answered<O>> {
        let Requester::Owner(owner) = self.requester else {
            return None;
        };
        Some(Answered { owner, request: self.request, sent: self.latest, outcome })
    }
}

/// Whether a request runs once, with a client lease.
#[must_use]
pub fn is_mutation(request: &Request) -> bool {
    matches!(
        request,
        Request::CreateTable { .. }
            | Request::DropTable { .. }
            | Request::ChangeAccess { .. }
            | Request::SetIndex { .. }
    )
}

/// Whether the leader may have to wait for other processes before it answers.
#[must_use]
pub fn is_slow(request: &Request) -> bool {
    is_mutation(request)
        || matches!(
            request,
            Request::ReplaceCoordinator { .. }
                | Request::AcceptLoss(_)
                | Request::Block { .. }
                | Request::SetQuota { .. } | Request::SetEviction { .. }
                | Request::ReplaceTables(_)
                | Request::ForceDrop(_)
                | Request::Replace(_)
                | Request::EnlistAfter { .. }
        )
        // The leader first checks whether the directory's previous server still runs.
        || matches!(request, Request::Enlist(enlist) if enlist.replaces.is_some())
}

fn is_read_only(request: &Request) -> bool {
    matches!(
        request,
        Request::Map { .. }
            | Request::Servers { .. }
            | Request::Status
            | Request::Counters
            | Request::PowerLosses
            | Request::LossRecords
            | Request::Directories
            | Request::Domains
            | Request::Copies
            | Request::Redundancy
            | Request::Checkups
            | Request::Recheck
            | Request::Together
            | Request::Placements
            | Request::Successor(_)
            | Request::Headroom
            | Request::Failures
            | Request::Moves
            | Request::Indexes
    )
}

pub(super) fn once_of(request: &mut Request) -> Option<&mut Option<Once>> {
    match request {
        Request::CreateTable { once, .. }
        | Request::DropTable { once, .. }
        | Request::SetIndex { once, .. }
        | Request::ChangeAccess { once, .. } => Some(once),
        _ => None,
    }
}
