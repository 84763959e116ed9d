//! The replicated part of client leases: which clients hold one.

use std::collections::BTreeMap;

use ramkeep_wire::coordinator::Refused;
use ramkeep_wire::{ClientId, EndedClients};
use serde::{Deserialize, Serialize};

use crate::limits::{MAX_CLIENTS, MAX_CLIENTS_PER_USER};

/// The clients that hold a lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientLeases {
    last: u64,
    leases: BTreeMap<ClientId, LeaseHolder>,
    nonces: BTreeMap<[u8; 16], ClientId>,
    /// The number of leases of each user, for the limit per user.
    held: BTreeMap<String, usize>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct LeaseHolder {
    nonce: [u8; 16],
    user: Option<String>,
}

impl ClientLeases {
    /// Skips ids that lost coordinators may have issued. Their leases count as ended.
    pub(super) fn skip_ids(&mut self, skipped: u64) {
        self.last += skipped;
    }

    /// Opens a lease. A repeated nonce gets the same lease.
    pub(super) fn open(
        &mut self,
        nonce: [u8; 16],
        user: Option<&String>,
    ) -> Result<ClientId, Refused> {
        // Before the limits, so that a retry succeeds even if its first attempt took the last lease.
        if let Some(client) = self.nonces.get(&nonce) {
            return Ok(*client);
        }
        let held = user.and_then(|user| self.held.get(user));
        if held.is_some_and(|held| *held >= MAX_CLIENTS_PER_USER) {
            let limit = format!("{MAX_CLIENTS_PER_USER} client leases with one certificate");
            return Err(Refused::Limit(limit));
        }
        if self.leases.len() >= MAX_CLIENTS {
            return Err(Refused::Limit(format!("{MAX_CLIENTS} client leases")));
        }
        self.last += 1;
        let client = ClientId(self.last);
        if let Some(user) = user {
            *self.held.entry(user.clone()).or_default() += 1;
        }
        let user = user.cloned();
        self.leases.insert(client, LeaseHolder { nonce, user });
        self.nonces.insert(nonce, client);
        Ok(client)
    }

    /// Ends a lease, if it still exists.
    pub(super) fn expire(&mut self, client: ClientId) {
        let Some(LeaseHolder { nonce, user }) = self.leases.remove(&client) else {
            return;
        };
        self.nonces.remove(&nonce);
        if let Some(user) = user
            && let Some(held) = self.held.get_mut(&user)
        {
            *held -= 1;
            if *held == 0 {
                self.held.remove(&user);
            }
        }
    }

    #[must_use]
    pub fn holds(&self, client: ClientId) -> bool {
        self.leases.contains_key(&client)
    }

    /// The name in the lease holder's certificate, if any.
    #[must_use]
    pub fn holder(&self, client: ClientId) -> Option<&str> {
        self.leases.get(&client)?.user.as_deref()
    }

    /// One page of ended leases for masters, starting at client `from`.
    #[must_use]
    pub fn ended_from(&self, from: ClientId) -> EndedClients {
        let next = ClientId(self.last + 1);
        let from = from.min(next);
        planted::hook!(FIRST_CLIENTS_ONLY => let from = ClientId(0));
        let holding = self.leases.range(from..).map(|(client, _)| *client);
        EndedClients::page(from, holding, next)
    }

    /// All clients that hold a lease, by id.
    pub fn iter(&self) -> impl Iterator<Item = ClientId> + '_ {
        self.leases.keys().copied()
    }
}
