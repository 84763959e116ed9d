//! The failure domains of a cluster, and which losses it survives.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{ClusterStatus, Domain, Roles, ServerState};
use ramkeep_wire::copies::CopyCount;
use serde_json::{Value, json};

use crate::promise::{Losses, Promise};

/// The live servers by their domains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Domains {
    /// The servers of each domain, by id.
    pub servers: BTreeMap<Domain, Vec<ServerId>>,
    /// The losses that the data survives.
    pub promise: Promise,
    /// The counts of the live masters, from which the promise follows.
    pub copies: Vec<(ServerId, CopyCount)>,
    /// The number of domains with a server that is up.
    serving: usize,
}

impl Domains {
    /// Builds the domains from the leader's responses to `Status`, `Domains`, `Moves` and `Copies`.
    pub fn of(
        status: &ClusterStatus,
        domains: &[(ServerId, Domain)],
        draining: &[ServerId],
        copies: &[(ServerId, CopyCount)],
    ) -> Self {
        let entries = status.servers.iter().map(|server| &server.entry);
        let roles: BTreeMap<_, _> = entries.map(|entry| (entry.server, entry.roles)).collect();
        let known = || {
            let each = domains.iter();
            each.filter_map(|(id, domain)| Some((*id, *roles.get(id)?, domain)))
        };
        let mut servers = BTreeMap::<_, Vec<_>>::new();
        for (id, _, domain) in known() {
            servers.entry(domain.clone()).or_default().push(id);
        }
        // A server that is joining may be on probation, and then takes no copies.
        let states = status.servers.iter().map(|server| (server.entry.server, server.entry.state));
        let up = BTreeSet::from_iter(states.filter(|it| it.1 == ServerState::Up).map(|it| it.0));
        let known = || known().filter(|(id, ..)| up.contains(id));
        // A domain whose backups all drain is about to lose its copies.
        let by_domain = known().map(|(id, roles, domain)| {
            let backup = roles.backup && !draining.contains(&id);
            (Roles { backup, ..roles }, domain)
        });
        let replicas = status.settings.replicas.into();
        let possible = Losses {
            servers: possible_losses(known().map(|(id, roles, _)| (roles, id)), replicas),
            domains: possible_losses(by_domain, replicas),
        };
        let promise = Promise::of(status, possible, draining, copies);
        let serving = BTreeSet::from_iter(known().map(|(.., domain)| domain)).len();
        Self { servers, promise, copies: copies.to_vec(), serving }
    }

    /// Formats the promise as a sentence without its full stop.
    pub fn sentence(&self) -> String {
        let Losses { servers, domains } = self.promise.survived;
        let count = self.serving;
        match (count, self.promise.possible.domains) {
            _ if servers == 0 => "Data may not survive the loss of one more server".to_owned(),
            (1, _) => format!(
                "All servers are in one failure domain: data survives the loss of any {servers} of \
                 them, but not of the domain"
            ),
            (_, 0) => format!(
                "All backups are in one failure domain: data survives the loss of any {servers} of \
                 the servers, but not of that domain"
            ),
            _ if domains == 0 => format!(
                "Data survives the loss of any {servers} of the servers, but not of every failure \
                 domain"
            ),
            _ => format!(
                "Data survives the loss of any {domains} of the {count} failure domains, or of any \
                 {servers} of the servers"
            ),
        }
    }

    pub fn json(&self) -> Value {
        let domain = |(name, servers): (&Domain, &Vec<ServerId>)| json!({ "name": name.to_string(), "servers": Vec::from_iter(servers.iter().map(|id| id.0)) });
        json!({
            "each": Vec::from_iter(self.servers.iter().map(domain)),
            "losses_survived": self.promise.survived.domains,
            "losses_possible": self.promise.possible.domains,
            "server_losses_survived": self.promise.survived.servers,
        })
    }
}

/// The number of groups (servers or domains) that may be lost if copies are spread over as many as
/// possible. `all` has the roles and the group of each server.
fn possible_losses<P: Ord + Copy>(all: impl Iterator<Item = (Roles, P)>, replicas: usize) -> usize {
    let mut masters = BTreeSet::new();
    let mut backups = BTreeSet::new();
    for (roles, group) in all {
        masters.extend(roles.master.then_some(group));
        backups.extend(roles.backup.then_some(group));
    }
    // A copy in the master's own group is lost with the master, and adds nothing.
    let own = usize::from(!masters.is_disjoint(&backups));
    replicas.min(backups.len() - own)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a server's domain. A capital is a master without a backup.
    fn survived(servers: &str, replicas: usize) -> usize {
        let all = servers.chars().map(|letter| {
            let roles = Roles { master: true, backup: letter.is_lowercase() };
            (roles, letter.to_ascii_lowercase())
        });
        possible_losses(all, replicas)
    }

    #[test]
    fn each_copy_in_another_domain_survives_one_more_loss() {
        for (servers, wanted) in
            [("", 0), ("aaaa", 0), ("aabb", 1), ("abc", 2), ("abcde", 2), ("aaBC", 0)]
        {
            assert_eq!(survived(servers, 2), wanted, "{servers}");
        }
        assert_eq!(survived("abc", 0), 0);
    }
}
