//! Validates requests: they must be well formed, and their sender must not impersonate another.

use ramkeep_rpc::PeerPrincipal;
use ramkeep_wire::coordinator::{Domain, Enlist, Refused, Replacement, Request};
use ramkeep_wire::indexes::check_index;
use ramkeep_wire::limits::{MAX_REPLICAS, is_table_name};
use ramkeep_wire::{Party, ServerId};

use crate::state::{
    State, check_change, check_directory, check_enlist, check_loss, check_name, check_ranges,
    check_renames,
};

/// Refuses oversized or malformed requests before they reach the journal.
pub(super) fn check_request(request: &Request) -> Result<(), Refused> {
    match request {
        Request::Enlist(enlist) => check_enlist(enlist),
        Request::CreateTable { name, .. }
        | Request::DropTable { name, .. }
        | Request::SetTogether { name, .. }
            if !is_table_name(name) =>
        {
            Err(Refused::TableName)
        }
        Request::AcceptLoss(accepted) => check_loss(&accepted.loss),
        Request::ChangeAccess { change, .. } => check_change(change),
        Request::SetIndex { name, by, .. } => {
            check_index(name, by.as_ref()).map_err(Refused::Index)
        }
        Request::RenameTables(names)
        | Request::ReplaceTables(names)
        | Request::Replace(Replacement { names, .. }) => check_renames(names),
        Request::BeginMove { ranges, .. } => check_ranges(ranges),
        Request::SetDomain { name, .. } => Domain::check_name(name).map_err(Refused::Invalid),
        Request::SetDirectory { path, .. } => check_directory(path),
        Request::Block { who, .. } => check_name(who.name()),
        Request::RecordEpoch { backups, .. } if backups.len() > MAX_REPLICAS => {
            Err(Refused::Invalid(format!("{} backups for a segment", backups.len())))
        }
        _ => Ok(()),
    }
}

/// Checks that a server sends requests only in its own name, as its certificate gives it. A
/// sender without a party id is checked by its certificate alone.
pub(crate) fn check_sender(
    state: &State,
    from: Party,
    proved: &PeerPrincipal,
    request: &Request,
) -> Result<(), Refused> {
    let sender = match request {
        Request::Heartbeat(report)
        | Request::HeartbeatWithAccount(report, _)
        | Request::HeartbeatWithPlan(report, ..) => report.server,
        Request::RecordEpoch { master, .. } => *master,
        Request::Suspect { by, .. }
        | Request::SilentPeers { by, .. }
        | Request::Standbys { by, .. } => *by,
        Request::SetDomain { server, .. }
        | Request::SetDirectory { server, .. }
        | Request::Leaving { server } => *server,
        Request::Enlist(enlist) | Request::EnlistAfter { request: enlist, .. } => {
            return may_enlist(state, proved, enlist);
        }
        _ => return Ok(()),
    };
    if from != Party::NONE && from != Party::server(sender) {
        return Err(Refused::Invalid(format!("only server {sender} may send this request")));
    }
    is_named(state, proved, sender)
}

/// A server must enlist under its own name, and may not replace a server with another name. It
/// may replace a server without a name: that server may have got its first certificate.
fn may_enlist(state: &State, proved: &PeerPrincipal, enlist: &Enlist) -> Result<(), Refused> {
    if !proved.is_named(enlist.name.as_deref()) {
        let name = enlist.name.as_deref().unwrap_or_default();
        return Err(Refused::Invalid(format!("{proved} enlists as {name:?}")));
    }
    let named = |old: &ServerId| {
        let old = state.servers().by_id(*old);
        old.is_some_and(|old| old.name.is_some())
    };
    match enlist.replaces.filter(named) {
        Some(old) => is_named(state, proved, old),
        None => Ok(()),
    }
}

/// Whether this cluster issued the request's client lease, if any, to the sender.
pub(super) fn is_lease_authentic(state: &State, proved: &PeerPrincipal, request: &Request) -> bool {
    let lease = match request {
        Request::RenewClientLease { lease } | Request::CloseClientLease { lease } => Some(*lease),
        Request::CreateTable { once, .. }
        | Request::DropTable { once, .. }
        | Request::SetIndex { once, .. }
        | Request::ChangeAccess { once, .. } => once.map(|once| once.lease),
        _ => None,
    };
    let constants = state.constants();
    let is_authentic =
        |lease| constants.is_some_and(|all| all.secrets.leases.has_sealed(lease, proved.user()));
    lease.is_none_or(is_authentic)
}

fn is_named(state: &State, proved: &PeerPrincipal, server: ServerId) -> Result<(), Refused> {
    let Some(known) = state.servers().by_id(server) else {
        return Ok(());
    };
    if proved.is_named(known.name.as_deref()) {
        return Ok(());
    }
    Err(Refused::Named { server, name: known.name.clone().unwrap_or_default() })
}
