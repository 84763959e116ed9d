//! Finds a machine whose loss would leave the coordinators without a majority.
//!
//! Two processes share a machine if they have the same host in their addresses, or the same boot id.
//! Neither is enough alone: containers on one machine have different addresses, and the boot of a silent
//! coordinator is unknown.

use std::collections::BTreeSet;

use ramkeep_wire::PeerId;
use ramkeep_wire::checkup::{CrowdedMachine, MemberMachine};

use crate::state::State;

/// A majority survives the loss of any one of this many coordinators, or machines.
const MIN_FOR_A_LOSS: usize = 3;

pub(super) fn find(
    state: &State,
    node: &paxos::Node,
    machines: &[(PeerId, MemberMachine)],
) -> Option<CrowdedMachine> {
    let members = &node.group()?.members;
    let servers = || state.servers().live().map(|(_, server)| server);
    let hosts = Vec::from_iter(members.iter().map(|it| (PeerId(it.id.0), host(&it.address))));
    let by_host = crowded(
        members.len(),
        &hosts,
        servers().filter_map(|it| Some(host(it.addresses.first()?))),
    );
    let boots = Vec::from_iter(machines.iter().filter_map(|(id, it)| Some((*id, it.boot?.0))));
    let by_boot = crowded(members.len(), &boots, servers().map(|server| server.boot.0));
    by_host.into_iter().chain(by_boot).max_by_key(|found| found.is_avoidable)
}

fn host(address: &str) -> &str {
    match address.rsplit_once(':').map_or(address, |(host, _)| host) {
        "unix" | "127.0.0.1" | "[::1]" => "localhost",
        other => other,
    }
}

/// Looks at the machines of the coordinators and of the servers. A cluster on one machine has no finding.
fn crowded<M: Ord>(
    members: usize,
    coordinators: &[(PeerId, M)],
    servers: impl Iterator<Item = M>,
) -> Option<CrowdedMachine> {
    let own = BTreeSet::from_iter(coordinators.iter().map(|(_, machine)| machine));
    // Not the union, because a server may know its machine by another name.
    let machines = own.len().max(BTreeSet::from_iter(servers).len());
    let on = |machine: &M| {
        Vec::from_iter(coordinators.iter().filter(|it| it.1 == *machine).map(|it| it.0))
    };
    let mut most = own.into_iter().map(on).max_by_key(Vec::len)?;
    most.sort_unstable();
    let is_crowded = members >= MIN_FOR_A_LOSS && machines > 1 && 2 * most.len() >= members;
    is_crowded
        .then_some(CrowdedMachine { coordinators: most, is_avoidable: machines >= MIN_FOR_A_LOSS })
}

#[cfg(test)]
#[test]
fn a_machine_is_crowded_if_the_others_have_no_majority() {
    let found = |coordinators: &str, servers: &str| {
        let placed = Vec::from_iter((1..).map(PeerId).zip(coordinators.chars()));
        crowded(placed.len(), &placed, servers.chars())
            .map(|it| (it.coordinators.len(), it.is_avoidable))
    };
    assert_eq!(found("aab", "abc"), Some((2, true)));
    assert_eq!(found("aaa", "bcd"), Some((3, true)));
    assert_eq!(found("aab", "aabb"), Some((2, false)));
    for (coordinators, servers) in [("aaa", "aaaa"), ("abc", "abc"), ("aabbc", "abc"), ("a", "abc")]
    {
        assert_eq!(found(coordinators, servers), None, "{coordinators}");
    }
}
