//! The checks that a request must pass: it is well formed, and its sender speaks for itself.

use ramkeep_rpc::Proved;
use ramkeep_wire::coordinator::{Domain, Enlist, Refused, Request};
use ramkeep_wire::indexes::check_index;
use ramkeep_wire::limits::{MAX_REPLICAS, is_table_name};
use ramkeep_wire::{Party, ServerId};

use super::Coordinator;
use crate::state::{
    check_change, check_enlist, check_loss, check_name, check_ranges, check_renames,
};

/// Refuses oversized or malformed requests before they reach the journal.
pub(super) fn fits(request: &Request) -> Result<(), Refused> {
    match request {
        Request::Enlist(enlist) => check_enlist(enlist),
        Request::CreateTable { name, .. } | Request::DropTable { name, .. }
            if !is_table_name(name) =>
        {
            Err(Refused::TableName)
        }
        Request::AcceptLoss(accepted) => check_loss(&accepted.loss),
        Request::ChangeAccess { change, .. } => check_change(change),
        Request::SetIndex { name, by, .. } => {
            check_index(name, by.as_ref()).map_err(Refused::Index)
        }
        Request::RenameTables(names) | Request::ReplaceTables(names) => check_renames(names),
        Request::BeginMove { ranges, .. } => check_ranges(ranges),
        Request::SetDomain { name, .. } => Domain::check_name(name).map_err(Refused::Invalid),
        Request::Block { who, .. } => check_name(who.name()),
        Request::RecordEpoch { backups, .. } if backups.len() > MAX_REPLICAS => {
            Err(Refused::Invalid(format!("{} backups for a segment", backups.len())))
        }
        _ => Ok(()),
    }
}

impl Coordinator {
    /// Checks that a server sends requests only in its own name, as its certificate gives it. A
    /// sender without a party id is checked by its certificate alone.
    pub(crate) fn speaks_for_itself(
        &self,
        from: Party,
        proved: &Proved,
        request: &Request,
    ) -> Result<(), Refused> {
        let speaker = match request {
            Request::Heartbeat(report) => report.server,
            Request::RecordEpoch { master, .. } => *master,
            Request::Suspect { by, .. }
            | Request::SilentPeers { by, .. }
            | Request::Standbys { by, .. } => *by,
            Request::SetDomain { server, .. } | Request::Leaving { server } => *server,
            Request::Enlist(enlist) => return self.may_enlist(proved, enlist),
            _ => return Ok(()),
        };
        if from != Party::NONE && from != Party::server(speaker) {
            return Err(Refused::Invalid(format!("{from:?} speaks for {speaker:?}")));
        }
        self.is_named(proved, speaker)
    }

    /// A server must enlist under its own name, and may not replace a server with another name. It
    /// may replace a server without a name: that server may have got its first certificate.
    fn may_enlist(&self, proved: &Proved, enlist: &Enlist) -> Result<(), Refused> {
        if !proved.is_named(enlist.name.as_deref()) {
            let said = enlist.name.as_deref().unwrap_or_default();
            return Err(Refused::Invalid(format!("{proved} enlists as {said:?}")));
        }
        let named = |old: &ServerId| {
            let old = self.state.servers().by_id(*old);
            old.is_some_and(|old| old.name.is_some())
        };
        match enlist.replaces.filter(named) {
            Some(old) => self.is_named(proved, old),
            None => Ok(()),
        }
    }

    /// Whether this cluster issued the request's client lease, if any, to the sender.
    pub(super) fn has_sealed(&self, proved: &Proved, request: &Request) -> bool {
        let lease = match request {
            Request::RenewClientLease { lease } | Request::CloseClientLease { lease } => {
                Some(*lease)
            }
            Request::CreateTable { once, .. }
            | Request::DropTable { once, .. }
            | Request::SetIndex { once, .. }
            | Request::ChangeAccess { once, .. } => once.map(|once| once.lease),
            _ => None,
        };
        let constants = self.state.constants();
        let sealed = |lease| {
            constants.is_some_and(|all| all.secrets.leases.has_sealed(lease, proved.user()))
        };
        lease.is_none_or(sealed)
    }

    fn is_named(&self, proved: &Proved, server: ServerId) -> Result<(), Refused> {
        let Some(known) = self.state.servers().by_id(server) else {
            return Ok(());
        };
        if proved.is_named(known.name.as_deref()) {
            return Ok(());
        }
        Err(Refused::Named { server, name: known.name.clone().unwrap_or_default() })
    }
}
