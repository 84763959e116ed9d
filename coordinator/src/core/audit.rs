//! The audit log: administrative requests, their senders and their outcomes. It uses the tracing
//! target `audit`.
//!
//! # Invariants
//! 1. The leader logs one line when it answers an audited request, even if it refuses the request.
//! 2. `describe` lists every kind of request, as audited or not.

use std::collections::BTreeMap;

use ramkeep_rpc::PeerPrincipal;
use ramkeep_wire::TableId;
use ramkeep_wire::access::{AccessChange, Scope};
use ramkeep_wire::coordinator::{
    AcceptedLoss, Answer, Loss, MAX_RENAMED, Refused, Replacement, Request,
};
use ramkeep_wire::indexes::{SortedBy, dotted};
use ramkeep_wire::plural::count;

use crate::state::State;

/// The audited requests that have no answer yet, by token.
#[derive(Debug, Default)]
pub(super) struct Audit {
    pending: BTreeMap<u64, AuditEntry>,
}

#[derive(Debug)]
struct AuditEntry {
    who: String,
    what: String,
}

impl Audit {
    /// Remembers a request, if its kind is audited.
    pub(super) fn begin(
        &mut self,
        token: u64,
        who: &PeerPrincipal,
        request: &Request,
        state: &State,
    ) {
        if let Some(what) = describe(request, state) {
            let who = match who {
                PeerPrincipal::Trusted => "the servers' own user".to_owned(),
                PeerPrincipal::Certified { role, name } => {
                    format!("{role} {name}")
                }
            };
            self.pending.insert(token, AuditEntry { who, what });
        }
    }

    /// Logs an audited request with its answer.
    pub(super) fn end(&mut self, token: u64, answer: &Answer) {
        let Some(AuditEntry { who, what }) = self.pending.remove(&token) else {
            return;
        };
        let outcome = match answer {
            Answer::Refused(Refused::NotLeader { .. }) => {
                "not known: another coordinator leads, and is asked again".to_owned()
            }
            Answer::Refused(why) => format!("refused: {why}"),
            _ => "done".to_owned(),
        };
        // Field values are escaped, so no name can break the line.
        tracing::info!(target: "audit", who, what, outcome);
    }
}

/// Describes an audited request. Returns `None` for routine requests.
fn describe(request: &Request, state: &State) -> Option<String> {
    Some(match request {
        Request::ChangeAccess { change, .. } => access(change, state),
        Request::Block { who, blocked: true } => format!("block {who}"),
        Request::Block { who, .. } => format!("unblock {who}"),
        Request::SetQuota { table, bytes } => quota(*bytes, &table_name(*table, state)),
        Request::SetEviction { table, policy } => {
            format!("set the eviction of {} to {policy}", table_name(*table, state))
        }
        Request::SetIndex { table, name, by, .. } => {
            index(name, by.as_ref(), &table_name(*table, state))
        }
        Request::DropTable { .. }
        | Request::ForceDrop(_)
        | Request::RenameTables(_)
        | Request::ReplaceTables(_)
        | Request::Replace(_) => drop_or_rename(request, state),
        Request::AcceptLoss(AcceptedLoss { master, loss }) => {
            format!("accept what is lost of server {master}'s log: {}", describe_loss(loss))
        }
        Request::ReplaceCoordinator { lost, by } => {
            format!("put coordinator {by} in the place of {lost}")
        }
        Request::RaiseVersion(version) => format!("raise the cluster version to {version}"),
        Request::HoldCrashes => "declare no crashes while the cluster stops".to_owned(),
        Request::SetMinReplicas(backups) => format!("set the minimum of replicas to {backups}"),
        Request::BeginMove { .. }
        | Request::SetDraining { .. }
        | Request::SetBalancing(_)
        | Request::SetTogether { .. }
        | Request::BalanceOnce => placement(request),
        Request::Enlist(_)
        | Request::EnlistAfter { .. }
        | Request::Moves
        | Request::Indexes
        | Request::Heartbeat(_)
        | Request::HeartbeatWithAccount(..)
        | Request::HeartbeatWithPlan(..)
        | Request::RecordEpoch { .. }
        | Request::Suspect { .. }
        | Request::OpenClientLease { .. }
        | Request::RenewClientLease { .. }
        | Request::CloseClientLease { .. }
        | Request::CreateTable { .. }
        | Request::Map { .. }
        | Request::Servers { .. }
        | Request::Status
        | Request::PowerLosses
        | Request::LossRecords
        | Request::Directories
        | Request::SetDirectory { .. }
        | Request::Domains
        | Request::Copies
        | Request::Redundancy
        | Request::Checkups
        | Request::Recheck
        | Request::Together
        | Request::Placements
        | Request::Successor(_)
        | Request::Headroom
        | Request::SilentPeers { .. }
        | Request::Standbys { .. }
        | Request::Leaving { .. }
        | Request::Failures
        | Request::SetDomain { .. }
        | Request::Counters => return None,
    })
}

fn drop_or_rename(request: &Request, state: &State) -> String {
    match request {
        Request::DropTable { name, .. } => format!("drop table {name}"),
        Request::RenameTables(names) if names.is_empty() => "take or restore a snapshot".to_owned(),
        Request::RenameTables(names) => renames(names, state),
        Request::ReplaceTables(names) => {
            renames(names, state) + ", and drop the tables that have those names"
        }
        Request::ForceDrop(table) => {
            format!("drop {}, and accept torn transactions", table_name(*table, state))
        }
        Request::Replace(Replacement { names, is_forced, .. }) => {
            let accepted = if *is_forced { ", accepting torn transactions" } else { "" };
            renames(names, state) + ", and drop the tables that have those names" + accepted
        }
        _ => unreachable!("this request neither drops nor renames"),
    }
}

fn placement(request: &Request) -> String {
    match request {
        Request::BeginMove { ranges, from, to } => {
            format!("move {} from server {from} to server {to}", count(ranges.len(), "range"))
        }
        Request::SetDraining { server, drains: true } => format!("drain server {server}"),
        Request::SetDraining { server, .. } => format!("undrain server {server}"),
        Request::SetBalancing(true) => "turn balancing on".to_owned(),
        Request::SetTogether { name, is_together: true } => format!("keep table {name:?} together"),
        Request::SetTogether { name, .. } => format!("spread table {name:?}"),
        Request::BalanceOnce => "balance once".to_owned(),
        Request::SetBalancing(false) => "turn balancing off".to_owned(),
        _ => unreachable!("this request moves no data"),
    }
}

fn quota(bytes: Option<u64>, table: &str) -> String {
    let quota = bytes.map_or("none".to_owned(), |bytes| format!("{bytes} bytes"));
    format!("set the quota of {table} to {quota}")
}

fn access(change: &AccessChange, state: &State) -> String {
    let Scope { user, table } = &change.scope;
    let (verb, to) = if change.granted { ("grant", "to") } else { ("revoke", "from") };
    let who = user.as_ref().map_or("every client".to_owned(), |user| format!("client {user}"));
    let tables = table.map_or("all tables".to_owned(), |id| table_name(id, state));
    format!("{verb} {} {to} {who} on {tables}", change.rights)
}

pub(super) fn describe_loss(loss: &Loss) -> String {
    let segments = loss.segments.iter().map(|segment| format!("segment {segment}"));
    let tail = loss.tail.map(|at| format!("all after {}+{}", at.segment(), at.offset()));
    let dead = loss.dead.iter().map(|server| format!("server {server} is dead"));
    Vec::from_iter(segments.chain(tail).chain(dead)).join(", ")
}

fn renames(names: &[(TableId, String)], state: &State) -> String {
    let each = names.iter().take(MAX_RENAMED);
    let each = each.map(|(table, name)| format!("{} to {name}", table_name(*table, state)));
    format!("rename {}", each.collect::<Vec<_>>().join(", "))
}

fn table_name(id: TableId, state: &State) -> String {
    match state.table(id) {
        Some(known) => format!("table {}", known.table.name),
        None => format!("table {id}, which is gone"),
    }
}

fn index(name: &str, by: Option<&SortedBy>, table: &str) -> String {
    match by {
        Some(SortedBy::Key) => format!("order {table}"),
        Some(SortedBy::Field { name: field, .. }) => {
            format!("index {table} by {} as {name}", dotted(field))
        }
        None => format!("drop index {name} of {table}"),
    }
}
