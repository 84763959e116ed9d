//! The audit log: who changed what in the cluster, and what came of it. For people, under a tracing target of its own.
//!
//! # Invariants
//! 1. Each act that a leader is asked for leaves one line, when it is answered: also one that is refused.
//! 2. Every kind of request says here whether it is an act.

use std::collections::BTreeMap;

use ramkeep_rpc::Proved;
use ramkeep_wire::access::{AccessChange, Scope};
use ramkeep_wire::coordinator::{Answer, Refused, Request};

use crate::state::State;

/// The acts without an answer yet, by token.
#[derive(Debug, Default)]
pub(super) struct Audit {
    acts: BTreeMap<u64, AuditedAct>,
}

#[derive(Debug)]
struct AuditedAct {
    who: String,
    what: String,
}

impl Audit {
    /// Somebody asks a leader for something.
    pub(super) fn begin(&mut self, token: u64, who: &Proved, request: &Request, state: &State) {
        if let Some(what) = act(request, state) {
            let who = match who {
                Proved::Trusted => "the servers' own user".to_owned(),
                Proved::Certified { role, name } => {
                    format!("{} {name}", format!("{role:?}").to_lowercase())
                }
            };
            self.acts.insert(token, AuditedAct { who, what });
        }
    }

    /// It is answered.
    pub(super) fn end(&mut self, token: u64, answer: &Answer) {
        let Some(AuditedAct { who, what }) = self.acts.remove(&token) else {
            return;
        };
        let outcome = match answer {
            Answer::Refused(Refused::NotLeader { .. }) => {
                "not known: another coordinator leads, and is asked again".to_owned()
            }
            Answer::Refused(why) => format!("refused: {why}"),
            _ => "done".to_owned(),
        };
        // As values they can't break the line, whatever names are in them.
        tracing::info!(target: "audit", who, what, outcome);
    }
}

/// What is done by that, if it is an act; what servers and clients ask for all the time is none.
fn act(request: &Request, state: &State) -> Option<String> {
    Some(match request {
        Request::ChangeAccess { change, .. } => access(change, state),
        Request::Block { who, blocked: true } => format!("block {who}"),
        Request::Block { who, .. } => format!("unblock {who}"),
        Request::DropTable { name, .. } => format!("drop table {name}"),
        Request::AcceptLoss(accepted) => {
            let (master, loss) = (accepted.master, &accepted.loss);
            format!("accept what is lost of server {master}'s log: {loss:?}")
        }
        Request::ReplaceCoordinator { lost, by } => {
            format!("put coordinator {by} in the place of {lost}")
        }
        Request::Enlist(_)
        | Request::Heartbeat(_)
        | Request::RecordEpoch { .. }
        | Request::Suspect { .. }
        | Request::OpenClientLease { .. }
        | Request::RenewClientLease { .. }
        | Request::CloseClientLease { .. }
        | Request::CreateTable { .. }
        | Request::Map { .. }
        | Request::Servers { .. }
        | Request::Status
        | Request::Counters => return None,
    })
}

fn access(change: &AccessChange, state: &State) -> String {
    let Scope { user, table } = &change.scope;
    let (verb, to) = match change.granted {
        true => ("grant", "to"),
        false => ("revoke", "from"),
    };
    let who = user
        .as_ref()
        .map_or("every client".to_owned(), |user| format!("client {user}"));
    let place = table.map_or("all tables".to_owned(), |id| match state.table(id) {
        Some(known) => format!("table {}", known.table.name),
        None => format!("table {id}, which is gone"),
    });
    format!("{verb} {} {to} {who} on {place}", change.rights)
}
