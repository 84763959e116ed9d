//! Decides from the failing links and disks which servers cannot do their job, and whether the rest can.
//!
//! # Invariants
//! 1. The report of a single server makes no other server unfit (rule `one-report-is-no-crash`).
//! 2. Only unfit servers are chosen, at most k of them, and only if the rest then works
//!    (rule `exclude-only-if-recoverable`).
//!
//! # The choice
//! One bad link between two servers takes out one of them only if it keeps keys locked, or leaves
//! too few backups. If several servers wait for the votes of one, that one is unfit.
//!
//! The leader excludes the unfit server with the most failing links, and re-evaluates the rest,
//! until all are fit. It declares the chosen servers crashed only if all of this holds:
//!
//! - They are at most k, and the rest has a master with `--min-replicas` backups.
//! - Their logs have a copy among the rest, even if each backup that has crashed recently held one.
//! - The rest has the memory and the frames for their data.
//! - No other server is late with its heartbeats, and the cluster is not stopping.
//! - If the leader cannot reach one of them, the other coordinators do not doubt the leader's own paths.
//!
//! If it cannot, and it alone fails to reach two or more servers, the leader steps down. Each
//! coordinator does so at most once a minute.

use std::collections::BTreeMap;

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{FailingLink, MAX_PROBED, Roles};
use ramkeep_wire::plural;

use crate::core::checkups::DiskFault;

/// Minimum number of servers that must report another one as unreachable.
const MIN_REPORTERS: usize = 2;

/// Why a server cannot do its job. Of two servers with equally many failing links, the one with the
/// greater variant is taken out first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(in crate::core) enum Unfitness {
    #[error("its keys stay locked until it reaches server {0}")]
    LockedKeys(ServerId),
    #[error("its link with server {0} fails")]
    Link(ServerId),
    #[error("{} cannot reach it", plural::count(.0, "other server"))]
    Unreachable(usize),
    #[error("it reaches too few backups")]
    FewBackups,
    #[error("the leader cannot reach it")]
    UnreachableFromLeader,
    #[error("{0}")]
    Disk(DiskFault),
}

/// Why taking out the unfit servers would not help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CutObstacle {
    #[error("more servers would have to go than the data has backup copies")]
    TooMany,
    #[error("no master would be left")]
    NoMaster,
    #[error("too few backups would be left")]
    FewBackups,
}

/// Some servers and the links that fail. A link counts only if the servers at its ends are members.
#[derive(Clone, Debug)]
pub(super) struct Connectivity<'a> {
    pub(super) members: BTreeMap<ServerId, Roles>,
    pub(super) failing: &'a [FailingLink],
    /// The servers whose locks wait for a vote, each with the peer that owes it.
    pub(super) needed: BTreeMap<ServerId, ServerId>,
    pub(super) bad_disks: BTreeMap<ServerId, DiskFault>,
    pub(super) replicas: usize,
    /// The fewest backups that each master must keep.
    pub(super) min_replicas: usize,
}

impl Connectivity<'_> {
    /// Removes the worst member until all are fit. Returns those that it has removed.
    pub(super) fn choose(mut self) -> Result<BTreeMap<ServerId, Unfitness>, CutObstacle> {
        let mut chosen = BTreeMap::new();
        while let Some((why, server)) = self.worst() {
            // Data survives the loss of k servers, and no more.
            if chosen.len() == self.replicas {
                return Err(CutObstacle::TooMany);
            }
            // The links of this server stop counting, which may make the others fit.
            self.members.remove(&server);
            chosen.insert(server, why);
        }
        let mut masters = self.members.iter().filter(|(_, roles)| roles.master).peekable();
        if chosen.is_empty() {
            Ok(chosen)
        } else if masters.peek().is_none() {
            Err(CutObstacle::NoMaster)
        } else if masters.any(|(master, _)| self.backups_beside(*master) < self.min_replicas) {
            Err(CutObstacle::FewBackups)
        } else {
            Ok(chosen)
        }
    }

    /// Why a further server must not join the members: it would be unfit, or make one of them unfit.
    /// With `needs_all_links`, it must reach every server.
    pub(super) fn objection(
        &self,
        server: ServerId,
        roles: Roles,
        needs_all_links: bool,
    ) -> Option<Unfitness> {
        if let Some(fault) = self.bad_disks.get(&server) {
            return Some(Unfitness::Disk(*fault));
        }
        let outgoing = self.failing.iter().find(|link| link.from == Some(server));
        if let Some(link) = outgoing.filter(|_| needs_all_links) {
            return Some(Unfitness::Link(link.to));
        }
        outgoing.or_else(|| self.failing.iter().find(|link| link.to == server))?;
        let mut joined = self.clone();
        joined.members.insert(server, roles);
        // The fault may be that of a member, which cannot be taken out before this server counts.
        let spares_it = |chosen: BTreeMap<ServerId, Unfitness>| !chosen.contains_key(&server);
        if self.clone().choose().is_err() && joined.clone().choose().is_ok_and(spares_it) {
            return None;
        }
        let is_harmed =
            |id: &ServerId| joined.unfitness(*id).is_some() && self.unfitness(*id).is_none();
        let harmed = || self.cut_from(server).find(is_harmed).map(Unfitness::Link);
        joined.unfitness(server).or_else(harmed)
    }

    /// The unfit member that goes first. Among three servers, a closed port makes all three unfit: two
    /// lack a backup. But these have one failing link each, and the sick one has two.
    fn worst(&self) -> Option<(Unfitness, ServerId)> {
        let unfit = self.members.keys().filter_map(|id| Some((self.unfitness(*id)?, *id)));
        unfit.max_by_key(|&(why, id)| {
            let is_own_fault = why >= Unfitness::UnreachableFromLeader;
            (is_own_fault, self.cut_from(id).count(), why, id)
        })
    }

    /// The member at the other end of each failing link of a server.
    fn cut_from(&self, server: ServerId) -> impl Iterator<Item = ServerId> {
        let ends = self.failing.iter().filter_map(move |link| match link.from? {
            from if from == server => Some(link.to),
            from => (link.to == server).then_some(from),
        });
        ends.filter(|end| self.members.contains_key(end))
    }

    fn unfitness(&self, server: ServerId) -> Option<Unfitness> {
        if let Some(fault) = self.bad_disks.get(&server) {
            return Some(Unfitness::Disk(*fault));
        }
        let incoming = || self.failing.iter().filter(move |link| link.to == server);
        if incoming().any(|link| link.from.is_none()) {
            return Some(Unfitness::UnreachableFromLeader);
        } else if self.reaches_too_few_backups(server) {
            return Some(Unfitness::FewBackups);
        }
        let reporters = incoming().filter_map(|link| link.from);
        let reports = reporters.filter(|from| self.members.contains_key(from)).count();
        let probers = (self.members.len() - 1).min(MAX_PROBED);
        let mut enough = (probers / 2 + 1).max(MIN_REPORTERS);
        planted::hook!(ONE_WITNESS_IS_ENOUGH => enough = 1);
        // If several servers wait for one, taking out that one is enough.
        let waiting = self.needed.keys().filter(|waiter| self.blocker_of(**waiter) == Some(server));
        if reports >= enough || waiting.count() >= MIN_REPORTERS {
            return Some(Unfitness::Unreachable(reports));
        }
        self.blocker_of(server).map(Unfitness::LockedKeys)
    }

    /// The member whose vote this member needs, and cannot get.
    fn blocker_of(&self, server: ServerId) -> Option<ServerId> {
        let peer = *self.needed.get(&server)?;
        let fails = self.failing.iter().any(|link| link.from == Some(server) && link.to == peer);
        (fails && [server, peer].iter().all(|id| self.members.contains_key(id))).then_some(peer)
    }

    fn reaches_too_few_backups(&self, server: ServerId) -> bool {
        let outgoing = self.failing.iter().filter(|link| link.from == Some(server));
        let silent = outgoing.filter_map(|link| self.members.get(&link.to));
        let lost = silent.filter(|roles| roles.backup).count();
        lost > 0
            && self.members[&server].master
            && self.backups_beside(server).min(MAX_PROBED) < self.replicas + lost
    }

    fn backups_beside(&self, master: ServerId) -> usize {
        self.members.iter().filter(|(server, roles)| roles.backup && **server != master).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: u64 = 0;

    fn failing(links: &[(u64, u64)]) -> Vec<FailingLink> {
        Vec::from_iter(links.iter().map(|(from, to)| FailingLink {
            from: (*from != LEADER).then_some(ServerId(*from)),
            to: ServerId(*to),
            for_us: 0,
        }))
    }

    /// The servers from 1 to `count`, which want two backups and need one.
    fn cluster(count: u64, failing: &[FailingLink]) -> Connectivity<'_> {
        Connectivity {
            members: (1..=count).map(|id| (ServerId(id), Roles::BOTH)).collect(),
            failing,
            needed: BTreeMap::new(),
            bad_disks: BTreeMap::new(),
            replicas: 2,
            min_replicas: 1,
        }
    }

    /// Chooses in a cluster without degraded writes.
    fn choose(count: u64, replicas: usize, links: &[(u64, u64)]) -> Result<Vec<u64>, CutObstacle> {
        let failing = failing(links);
        let strict = Connectivity { replicas, min_replicas: replicas, ..cluster(count, &failing) };
        Ok(strict.choose()?.keys().map(|server| server.0).collect())
    }

    #[test]
    fn one_of_three_servers_goes_for_any_bad_link() {
        let cases: [(&[_], _); 5] = [
            (&[(2, 1), (3, 1)], 1),
            (&[(1, 2), (1, 3)], 1),
            (&[(LEADER, 1), (2, 1)], 1),
            (&[(1, 2)], 1),
            (&[(1, 2), (2, 1)], 2),
        ];
        for (links, expected) in cases {
            let chosen = cluster(3, &failing(links)).choose().unwrap();
            assert_eq!(Vec::from_iter(chosen.into_keys()), [ServerId(expected)], "{links:?}");
        }
    }

    #[test]
    fn a_newcomer_stays_out_if_it_would_make_anybody_unfit() {
        let objection = |count, links: &[_]| {
            cluster(count, &failing(links)).objection(ServerId(9), Roles::BOTH, false)
        };
        assert_eq!(objection(2, &[]), None);
        assert_eq!(objection(2, &[(1, 9)]), Some(Unfitness::Link(ServerId(1))));
        assert_eq!(objection(2, &[(9, 1)]), Some(Unfitness::FewBackups));
        assert_eq!(objection(3, &[(1, 9), (9, 1)]), None);
        // Server 2 is behind a closed port, and can go only when the newcomer counts.
        assert_eq!(objection(2, &[(1, 2), (9, 2)]), None);
    }

    #[test]
    fn the_server_that_is_cut_off_goes_and_its_witnesses_stay() {
        assert_eq!(choose(4, 2, &[(LEADER, 1)]), Ok(vec![1]));
        assert_eq!(choose(4, 2, &[(3, 1), (4, 1)]), Ok(vec![1]));
        for replicas in [1, 2] {
            assert_eq!(choose(4, replicas, &[(1, 3), (1, 4), (3, 1), (4, 1)]), Ok(vec![1]));
        }
        let probers = Vec::from_iter((2..=18).map(|from| (from, 1)));
        assert_eq!(choose(200, 2, &probers), Ok(vec![1]));
        assert_eq!(choose(200, 2, &probers[1..]), Ok(Vec::new()));
    }

    #[test]
    fn two_servers_that_are_cut_off_together_both_go() {
        let across = [1, 2].into_iter().flat_map(|cut| (3..=5).map(move |other| (cut, other)));
        let links = Vec::from_iter(across.flat_map(|(cut, other)| [(cut, other), (other, cut)]));
        assert_eq!(choose(5, 2, &links), Ok(vec![1, 2]));
        assert_eq!(choose(5, 1, &links), Err(CutObstacle::TooMany));
    }

    #[test]
    fn one_bad_link_takes_out_nobody_and_a_liar_only_itself() {
        for count in 2..=7 {
            for replicas in 0..=3 {
                let chosen = choose(count, replicas, &[(1, 2), (2, 1)]).unwrap_or_default();
                assert!(chosen.is_empty(), "{count} {replicas}: {chosen:?}");
                for last in 2..=count {
                    let lies = Vec::from_iter((2..=last).map(|to| (1, to)));
                    let chosen = choose(count, replicas, &lies).unwrap_or_default();
                    assert!(chosen.iter().all(|id| *id == 1), "{count} {replicas}: {chosen:?}");
                }
            }
        }
    }

    #[test]
    fn nobody_goes_if_the_rest_could_not_work() {
        assert_eq!(choose(3, 2, &[(LEADER, 1)]), Err(CutObstacle::FewBackups));
        assert_eq!(choose(1, 1, &[(LEADER, 1)]), Err(CutObstacle::NoMaster));
        assert_eq!(choose(4, 0, &[(LEADER, 1)]), Err(CutObstacle::TooMany));
    }

    planted::caught! {
        crate::mutants::ONE_WITNESS_IS_ENOUGH => one_bad_link_takes_out_nobody_and_a_liar_only_itself,
    }
}
