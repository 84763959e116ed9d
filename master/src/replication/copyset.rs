//! The *copyset*: the backups that one master uses, and their failure domains.
//!
//! In a large cluster, a master that used every backup would need a connection to each. So a master uses only
//! [`COPYSET_SIZE`] backups. All servers have a place on a ring, by a hash of their ids, and a master's
//! copyset is the backups that follow it there (consistent hashing). So each backup serves about as many
//! masters as each master uses backups. A join or a crash changes only a few copysets, each by one member.
//!
//! # Invariants
//! 1. A copyset spans at least k failure domains besides the master's own. If there are fewer, it spans all
//!    of them.
//! 2. A server with an unknown domain counts as alone in its domain.
//! 3. A draining backup is not a member, unless fewer than k other backups accept writes.
//!
//! # Limits
//! - Where many servers share each domain, some backups are in a third more copysets than other backups.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::coordinator::Domain;
use ramkeep_wire::{ServerId, SplitMix64};

/// The number of backups in a copyset. A master doubles its copyset when half of the members run short of
/// frames.
pub const COPYSET_SIZE: usize = 32;

/// A master's choice among the live backups.
#[derive(Debug)]
pub(super) struct Copyset {
    me: ServerId,
    replicas: usize,
    size: usize,
    /// The number of this master's domain.
    own: Option<usize>,
    /// All live backups, each with the number of its domain.
    live: BTreeMap<ServerId, Option<usize>>,
    /// The live backups that are to be emptied.
    draining: Vec<ServerId>,
    /// The live backups that refuse writes, because their disks have failed.
    broken: BTreeSet<ServerId>,
    /// Ordered by id.
    members: Vec<ServerId>,
    /// Whether some choices of backups are better than others.
    placement_matters: bool,
}

impl Copyset {
    pub(super) fn new(me: ServerId, replicas: usize) -> Self {
        Self {
            me,
            replicas,
            size: COPYSET_SIZE,
            own: None,
            live: BTreeMap::new(),
            draining: Vec::new(),
            broken: BTreeSet::new(),
            members: Vec::new(),
            placement_matters: false,
        }
    }

    /// Chooses the members among `backups`. Returns whether anything has changed: the members, which of them
    /// share a domain, or the draining backups.
    pub(super) fn take_list(
        &mut self,
        backups: impl Iterator<Item = ServerId>,
        domains: &BTreeMap<ServerId, Domain>,
        draining: &[ServerId],
    ) -> bool {
        let before = (self.layout(), std::mem::take(&mut self.draining));
        // Placement compares domains often, so their names become numbers.
        let mut numbers = BTreeMap::new();
        let mut number_of = |server| {
            let next = numbers.len();
            planted::hook!(IGNORE_DOMAINS => return None);
            let domain = domains.get(&server)?;
            Some(*numbers.entry(domain).or_insert(next))
        };
        self.own = number_of(self.me);
        self.live = backups.map(|id| (id, number_of(id))).collect();
        let live = draining.iter().filter(|id| self.live.contains_key(id));
        self.draining.extend(live);
        self.broken.retain(|server| self.live.contains_key(server));
        if self.needs_draining_backups() {
            self.draining.clear();
        }
        self.choose_members();
        self.layout() != before.0 || self.draining != before.1
    }

    /// Records that a backup refuses writes until it restarts. Returns whether the members changed.
    pub(super) fn record_failed_disk(&mut self, server: ServerId) -> bool {
        let has_changed = self.broken.insert(server) && self.needs_draining_backups();
        if has_changed {
            self.draining.clear();
            self.choose_members();
        }
        has_changed
    }

    fn needs_draining_backups(&self) -> bool {
        let others = self.live.keys().filter(|id| !self.drains(**id) && !self.broken.contains(id));
        !self.draining.is_empty() && others.count() < self.replicas
    }

    /// Whether a larger copyset would have more members.
    pub(super) fn can_widen(&self) -> bool {
        self.live.len() > self.size + self.draining.len()
    }

    /// Doubles the copyset.
    pub(super) fn widen(&mut self) {
        self.size *= 2;
        self.choose_members();
    }

    fn choose_members(&mut self) {
        let position = |server: ServerId| SplitMix64(server.0).next_u64();
        let start = position(self.me);
        let mut ring: Vec<ServerId> = self.live.keys().copied().collect();
        ring.retain(|server| !self.drains(*server));
        // The distance on the ring, counted from this master.
        ring.sort_by_cached_key(|server| position(*server).wrapping_sub(start));
        // A large domain must not fill the whole copyset (invariant 1). So each domain first gets at most
        // `size / k` members. Its further servers, and those of the master's own domain, fill only the places
        // that remain.
        let max = self.size / self.replicas.max(1);
        let mut counts = BTreeMap::new();
        let (first, last): (Vec<_>, Vec<_>) = ring.into_iter().partition(|server| {
            self.live[server].is_none_or(|domain| {
                let count = counts.entry(domain).or_insert(0);
                *count += 1;
                *count <= max && Some(domain) != self.own
            })
        });
        self.members = first.into_iter().chain(last).take(self.size).collect();
        self.members.sort_unstable();
        counts.entry(self.own.unwrap_or(usize::MAX)).or_insert(0);
        let is_shared =
            |(domain, count): (&usize, &usize)| *count + usize::from(Some(*domain) == self.own) > 1;
        // If all servers share one domain, or each has its own, any choice is as good as another.
        self.placement_matters =
            self.is_bounded() || (counts.len() > 1 && counts.iter().any(is_shared));
    }

    /// Each member, paired with the first server of its domain. Unlike the numbers of the domains, this form
    /// can be compared between two server lists.
    fn layout(&self) -> Vec<(ServerId, Option<ServerId>)> {
        let all = || std::iter::once(&self.me).chain(&self.members);
        let first_like =
            |member: &ServerId| all().copied().find(|other| self.share_a_domain(*member, *other));
        self.members.iter().map(|member| (*member, first_like(member))).collect()
    }

    pub(super) fn members(&self) -> &[ServerId] {
        &self.members
    }

    /// Whether some live backups are not members.
    pub(super) fn is_bounded(&self) -> bool {
        self.live.len() > self.members.len()
    }

    pub(super) fn draining(&self) -> &[ServerId] {
        &self.draining
    }

    /// Whether `server` is draining, so that any other backup is preferable.
    pub(super) fn drains(&self, server: ServerId) -> bool {
        self.draining.contains(&server)
    }

    /// Whether `server` is a live backup that gets no new replicas.
    pub(super) fn excludes(&self, server: ServerId) -> bool {
        self.is_bounded()
            && self.live.contains_key(&server)
            && self.members.binary_search(&server).is_err()
    }

    pub(super) fn placement_matters(&self) -> bool {
        self.placement_matters
    }

    /// How many of the master and the `holders` of a segment are in the domain of `server`.
    pub(super) fn copies_in_domain(
        &self,
        server: ServerId,
        holders: impl Iterator<Item = ServerId>,
    ) -> usize {
        let copies = holders.chain([self.me]);
        copies.filter(|other| self.share_a_domain(server, *other)).count()
    }

    pub(super) fn share_a_domain(&self, left: ServerId, right: ServerId) -> bool {
        let domain = |server| {
            if server == self.me { self.own } else { self.live.get(&server).copied().flatten() }
        };
        domain(left).is_some() && domain(left) == domain(right)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// The copyset of `me` among servers from 1 on, with these domains.
    fn copyset(me: u64, replicas: usize, domains: &[usize]) -> Copyset {
        let named = domains.iter().map(|number| Domain::Named(number.to_string()));
        let domains: BTreeMap<_, _> = (1..).map(ServerId).zip(named).collect();
        let mut copyset = Copyset::new(ServerId(me), replicas);
        copyset.take_list(domains.keys().copied().filter(|id| id.0 != me), &domains, &[]);
        copyset
    }

    #[test]
    fn each_backup_serves_as_many_masters_and_a_join_changes_few_copysets() {
        let machines: Vec<usize> = (0..201).collect();
        let mut served = BTreeMap::new();
        let mut changed = 0;
        for me in 1..=200 {
            let before = copyset(me, 2, &machines[..200]);
            let after = copyset(me, 2, &machines);
            for member in before.members() {
                *served.entry(*member).or_insert(0) += 1;
                changed += usize::from(after.excludes(*member));
            }
        }
        assert!(served.len() == 200 && served.values().all(|masters| *masters == COPYSET_SIZE));
        assert_eq!(changed, COPYSET_SIZE);
    }

    #[test]
    fn only_a_mix_of_shared_and_other_domains_has_worse_choices() {
        assert!(!copyset(1, 2, &[0, 0, 0, 0]).placement_matters());
        assert!(!copyset(1, 2, &[0, 1, 2, 3]).placement_matters());
        assert!(copyset(1, 2, &[0, 0, 1, 2]).placement_matters());
        assert!(copyset(1, 2, &[0, 1, 1, 2]).placement_matters());
    }

    proptest! {
        #[test]
        fn a_large_domain_crowds_no_other_out(
            sizes in prop::collection::vec(prop_oneof![1..3_usize, 30..90_usize], 1..7),
            replicas in 1..=5_usize,
        ) {
            let each = sizes.iter().enumerate().map(|(domain, size)| vec![domain; *size]);
            let domains = Vec::from_iter(each.flatten());
            let copyset = copyset(1, replicas, &domains);
            prop_assert_eq!(copyset.members().len(), COPYSET_SIZE.min(domains.len() - 1));
            let mut used = BTreeSet::from_iter(copyset.members().iter().map(|id| domains[id.0 as usize - 1]));
            used.remove(&0);
            prop_assert!(used.len() >= replicas.min(sizes.len() - 1));
        }
    }
}
