//! Changes of the server list, which servers get instead of the whole list.
//!
//! The changes from version 5 to version 8 have this effect:
//!
//! ```text
//!  the server has   result
//!  4                none, because it lacks the step from 4 to 5
//!  5, 6 or 7        version 8
//!  8 or 9           its own list
//! ```
//!
//! # Invariants
//! 1. Changes apply only to a list that is no older than their start. On any other they would hide
//!    a crash, or a master whose replicas a backup must keep (rule `skip-no-list-change`).

use serde::{Deserialize, Serialize};

use super::{Domain, ServerEntry, ServerList};
use crate::access::Access;
use crate::ids::{ListVersion, ServerId};
use crate::indexes::Indexes;

/// All that has changed between two versions of the server list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListChanges {
    /// The older version. 0: this is the whole list.
    pub since: ListVersion,
    /// The newer version.
    pub version: ListVersion,
    /// The servers that are new or have changed.
    pub servers: Vec<(ServerEntry, Domain)>,
    /// The servers that are no longer listed.
    pub forgotten: Vec<ServerId>,
    /// The access rules, if they have changed.
    pub access: Option<Access>,
    /// All servers that drain or are on probation, by id. Exactly the
    /// joining ones among them are on probation.
    pub draining: Vec<ServerId>,
    /// Whether masters give new backups their share of replicas.
    pub is_balancing: bool,
    /// The indexes of all tables, if they have changed.
    pub indexes: Option<Indexes>,
}

impl ListChanges {
    /// Applies the changes to a copy of `known`, unless that is already as new. `None` if the
    /// changes begin after its version.
    #[must_use]
    pub fn applied_to(&self, known: &ServerList) -> Option<ServerList> {
        if self.version <= known.version {
            return Some(known.clone());
        }
        let mut list = match self.since {
            ListVersion(0) => ServerList::default(),
            // Changes hold whole entries, so those that `known` already has do no harm.
            since if since <= known.version => known.clone(),
            _ => return None,
        };
        list.version = self.version;
        list.draining.clone_from(&self.draining);
        list.is_balancing = self.is_balancing;
        let position =
            |all: &[ServerEntry], server| all.binary_search_by_key(&server, |e| e.server);
        for (entry, domain) in &self.servers {
            match position(&list.servers, entry.server) {
                Ok(at) => list.servers[at] = entry.clone(),
                Err(at) => list.servers.insert(at, entry.clone()),
            }
            list.domains.insert(entry.server, domain.clone());
        }
        for server in &self.forgotten {
            if let Ok(at) = position(&list.servers, *server) {
                list.servers.remove(at);
            }
            list.domains.remove(server);
        }
        if let Some(access) = &self.access {
            list.access = access.clone();
        }
        if let Some(indexes) = &self.indexes {
            list.indexes = indexes.clone();
        }
        Some(list)
    }
}
