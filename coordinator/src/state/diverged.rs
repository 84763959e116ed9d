//! Remembers the servers that refuse a rescued group (rule `lost-decision-bars-server`).
//!
//! Their directories may have newer data than the cluster, and another rescue can save it. Such a
//! server exits, so it cannot tell the next leader. That is why the state keeps its address.

use std::collections::BTreeMap;

use ramkeep_wire::ServerId;
use serde::{Deserialize, Serialize};

/// Maximum number of addresses that are remembered. One is enough to hold back recoveries and losses.
const MAX_DIVERGED: usize = 64;

/// The servers that have diverged, and have not given their data up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DivergedServers {
    /// The last id of each. The rescued state may never have heard of it.
    by_address: BTreeMap<String, ServerId>,
}

impl DivergedServers {
    /// Returns whether this has added an address.
    pub(crate) fn add(&mut self, address: &str, server: ServerId) -> bool {
        self.by_address.len() < MAX_DIVERGED
            && self.by_address.insert(address.to_owned(), server).is_none()
    }

    /// Forgets the addresses at which a server enlists that has not diverged.
    pub(crate) fn remove(&mut self, addresses: &[String]) {
        self.by_address.retain(|address, _| !addresses.contains(address));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_address.is_empty()
    }

    pub(crate) fn servers(&self) -> impl Iterator<Item = ServerId> {
        self.by_address.values().copied()
    }

    /// Tells an operator why recoveries wait, and why no loss can be accepted.
    pub(crate) fn objection(&self) -> Option<String> {
        let first = self.by_address.keys().next()?;
        let others = match self.by_address.len() - 1 {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        Some(format!(
            "the rescue has missed the server at {first}{others}, which may hold newer data than the \
             cluster: stop the coordinators, start all servers, and run `ramkeep coordinator rescue` \
             again. To give that data up, start such servers at the same addresses with empty \
             directories, or rescue again while they are off"
        ))
    }
}
