//! The failure domains of servers.

use std::collections::BTreeMap;

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{Domain, Refused};
use serde::{Deserialize, Serialize};

use super::{Changed, Server, Servers};

/// The domains that listed servers have named.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NamedDomains(BTreeMap<ServerId, String>);

impl NamedDomains {
    /// A server that has named no domain shares one with the other servers on its machine.
    pub(super) fn of(&self, id: ServerId, server: &Server) -> Domain {
        let named = self.0.get(&id).cloned();
        named.map_or(Domain::of_machine(server.boot), Domain::Named)
    }

    pub(super) fn set(
        &mut self,
        server: ServerId,
        name: &str,
        servers: &Servers,
    ) -> Result<Changed, Refused> {
        servers.live_server(server)?;
        Domain::check_name(name).map_err(Refused::Invalid)?;
        let old = self.0.insert(server, name.to_owned());
        Ok(Changed::List.only_if(old.as_deref() != Some(name)))
    }

    pub(super) fn forget(&mut self, server: ServerId) {
        self.0.remove(&server);
    }
}
