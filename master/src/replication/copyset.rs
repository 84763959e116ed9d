//! The backups that one master uses, and their failure domains.
//!
//! All servers have a place on a ring, by a hash of their ids. A master's *copyset* is the backups
//! that follow it there. So each backup serves about as many masters as each master uses backups,
//! and a join or a crash changes only a few copysets, each by one member.
//!
//! # Invariants
//! 1. A copyset has k domains besides the master's own, or all that there are.
//! 2. A server whose domain is not known shares it with nobody.
//! 3. A backup that drains is no member, unless fewer than k others are left that take writes.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::Domain;

use super::random::Random;
use crate::mutants;

/// The backups in a copyset, unless they run short of frames.
pub const COPYSET_SIZE: usize = 32;

/// A master's choice among the living backups.
#[derive(Debug)]
pub(super) struct Copyset {
    me: ServerId,
    replicas: usize,
    size: usize,
    /// The number of this master's domain.
    own: Option<usize>,
    /// All living backups, each with the number of its domain.
    living: BTreeMap<ServerId, Option<usize>>,
    /// The living backups that are to be emptied.
    draining: Vec<ServerId>,
    /// The living backups that refuse writes, because their disks have failed.
    broken: BTreeSet<ServerId>,
    /// Ordered by id.
    members: Vec<ServerId>,
    /// Whether some choices of backups are better than others.
    has_worse_choices: bool,
}

impl Copyset {
    pub(super) fn new(me: ServerId, replicas: usize) -> Self {
        Self {
            me,
            replicas,
            size: COPYSET_SIZE,
            own: None,
            living: BTreeMap::new(),
            draining: Vec::new(),
            broken: BTreeSet::new(),
            members: Vec::new(),
            has_worse_choices: false,
        }
    }

    /// Chooses among `backups`. Returns whether the members have changed, or who shares a domain.
    pub(super) fn follow(
        &mut self,
        backups: impl Iterator<Item = ServerId>,
        domains: &BTreeMap<ServerId, Domain>,
        draining: &[ServerId],
    ) -> bool {
        let before = (self.layout(), std::mem::take(&mut self.draining));
        let mut numbers = BTreeMap::new();
        let mut number_of = |server| {
            let next = numbers.len();
            let domain = domains.get(&server);
            let domain = domain.filter(|_| !mutants::IGNORE_DOMAINS.is_planted())?;
            Some(*numbers.entry(domain).or_insert(next))
        };
        self.own = number_of(self.me);
        self.living = backups.map(|id| (id, number_of(id))).collect();
        let living = draining.iter().filter(|id| self.living.contains_key(id));
        self.draining.extend(living);
        self.broken.retain(|server| self.living.contains_key(server));
        if self.needs_the_draining() {
            self.draining.clear();
        }
        self.choose_members();
        self.layout() != before.0 || self.draining != before.1
    }

    /// A backup refuses writes until it restarts. Returns whether the members have changed.
    pub(super) fn note_broken(&mut self, server: ServerId) -> bool {
        let has_changed = self.broken.insert(server) && self.needs_the_draining();
        if has_changed {
            self.draining.clear();
            self.choose_members();
        }
        has_changed
    }

    fn needs_the_draining(&self) -> bool {
        let others =
            self.living.keys().filter(|id| !self.drains(**id) && !self.broken.contains(id));
        !self.draining.is_empty() && others.count() < self.replicas
    }

    /// Whether a larger copyset would have more members.
    pub(super) fn can_widen(&self) -> bool {
        self.living.len() > self.size + self.draining.len()
    }

    /// Doubles the copyset.
    pub(super) fn widen(&mut self) {
        self.size *= 2;
        self.choose_members();
    }

    fn choose_members(&mut self) {
        let place = |server: ServerId| Random::new(server.0).next_u64();
        let start = place(self.me);
        let mut ring: Vec<ServerId> = self.living.keys().copied().collect();
        ring.retain(|server| !self.drains(*server));
        ring.sort_by_cached_key(|server| place(*server).wrapping_sub(start));
        // No domain may crowd the others out, and the master's own comes last (invariant 1).
        let most = self.size / self.replicas.max(1);
        let mut counts = BTreeMap::new();
        let (first, last): (Vec<_>, Vec<_>) = ring.into_iter().partition(|server| {
            self.living[server].is_none_or(|domain| {
                let count = counts.entry(domain).or_insert(0);
                *count += 1;
                *count <= most && Some(domain) != self.own
            })
        });
        self.members = first.into_iter().chain(last).take(self.size).collect();
        self.members.sort_unstable();
        counts.entry(self.own.unwrap_or(usize::MAX)).or_insert(0);
        let is_shared =
            |(domain, count): (&usize, &usize)| *count + usize::from(Some(*domain) == self.own) > 1;
        self.has_worse_choices =
            self.is_bounded() || (counts.len() > 1 && counts.iter().any(is_shared));
    }

    /// Each member with the first server of the same domain.
    fn layout(&self) -> Vec<(ServerId, Option<ServerId>)> {
        let all = || std::iter::once(&self.me).chain(&self.members);
        let first_like =
            |one: &ServerId| all().copied().find(|other| self.share_a_domain(*one, *other));
        self.members.iter().map(|one| (*one, first_like(one))).collect()
    }

    pub(super) fn members(&self) -> &[ServerId] {
        &self.members
    }

    /// Whether some living backups are no members.
    pub(super) fn is_bounded(&self) -> bool {
        self.living.len() > self.members.len()
    }

    /// Whether all replicas must leave `server`, for whatever other backup.
    pub(super) fn drains(&self, server: ServerId) -> bool {
        self.draining.contains(&server)
    }

    /// Whether `server` is a living backup that gets no new replicas.
    pub(super) fn leaves_out(&self, server: ServerId) -> bool {
        self.is_bounded()
            && self.living.contains_key(&server)
            && self.members.binary_search(&server).is_err()
    }

    pub(super) fn has_worse_choices(&self) -> bool {
        self.has_worse_choices
    }

    /// How many of the master and the `holders` of a segment are in the domain of `server`.
    pub(super) fn copies_beside(
        &self,
        server: ServerId,
        holders: impl Iterator<Item = ServerId>,
    ) -> usize {
        let copies = holders.chain([self.me]);
        copies.filter(|other| self.share_a_domain(server, *other)).count()
    }

    fn share_a_domain(&self, one: ServerId, other: ServerId) -> bool {
        let domain = |server| match server == self.me {
            true => self.own,
            false => self.living.get(&server).copied().flatten(),
        };
        domain(one).is_some() && domain(one) == domain(other)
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
        copyset.follow(domains.keys().copied().filter(|id| id.0 != me), &domains, &[]);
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
                changed += usize::from(after.leaves_out(*member));
            }
        }
        assert!(served.len() == 200 && served.values().all(|masters| *masters == COPYSET_SIZE));
        assert_eq!(changed, COPYSET_SIZE);
    }

    #[test]
    fn only_a_mix_of_shared_and_other_domains_has_worse_choices() {
        assert!(!copyset(1, 2, &[0, 0, 0, 0]).has_worse_choices());
        assert!(!copyset(1, 2, &[0, 1, 2, 3]).has_worse_choices());
        assert!(copyset(1, 2, &[0, 0, 1, 2]).has_worse_choices());
        assert!(copyset(1, 2, &[0, 1, 1, 2]).has_worse_choices());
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
