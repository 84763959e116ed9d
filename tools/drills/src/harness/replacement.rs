//! Replaces one process, and waits until it is safe to replace the next.

use std::fmt::{self, Display};
use std::time::{Duration, Instant};

use ramkeep_cluster::Cluster;
use ramkeep_cluster::watch::WAIT_TIMEOUT;
use ramkeep_command_runtime::Failure;
use ramkeep_monitor::health::{Evidence, Expectations, evaluate};
use ramkeep_wire::{ListVersion, ServerId};

use super::binary::DrillBinary;
use super::healing::newest_list;

/// Polling interval for the status.
const POLL_INTERVAL: Duration = Duration::from_millis(30);

/// A process of the cluster, by its index. A server keeps it when it gets a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberIndex {
    Coordinator(usize),
    Server(usize),
}

/// The name of the process's directory.
impl Display for MemberIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coordinator(at) => write!(f, "coordinator-{}", at + 1),
            Self::Server(at) => write!(f, "server-{}", at + 1),
        }
    }
}

/// The order in which all processes are replaced.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReplacementOrder {
    /// The followers, the leader, the servers. So a leader has followers of the other release.
    CoordinatorsFirst,
    /// Servers and coordinators take turns. The leader is early, and a follower is last.
    Interleaved,
}

impl ReplacementOrder {
    /// Every process of the cluster, in this order.
    pub(crate) async fn members(self, cluster: &Cluster) -> Result<Vec<MemberIndex>, Failure> {
        let leader = u64::from(cluster.leader().await?.status.leader.0);
        let mut coordinators: Vec<usize> = (0..cluster.coordinators.len()).collect();
        coordinators.sort_by_key(|at| cluster.coordinators[*at].announcement.id == leader);
        Ok(self.arrange(&coordinators, cluster.servers.len()))
    }

    /// `coordinators` has the leader last.
    fn arrange(self, coordinators: &[usize], servers: usize) -> Vec<MemberIndex> {
        let coordinators = coordinators.iter().copied().map(MemberIndex::Coordinator);
        let mut servers = (0..servers).map(MemberIndex::Server);
        if let Self::CoordinatorsFirst = self {
            return coordinators.chain(servers).collect();
        }
        let mut members = Vec::new();
        for coordinator in coordinators.rev() {
            members.extend(servers.next_back());
            members.push(coordinator);
        }
        let last = members.pop();
        members.into_iter().chain(servers).chain(last).collect()
    }
}

/// Stops a process, starts `by` in its place, and waits until the next process may be stopped.
pub(crate) async fn replace(
    cluster: &mut Cluster,
    index: MemberIndex,
    by: &DrillBinary,
) -> Result<(), Failure> {
    let (known, member) = match index {
        MemberIndex::Coordinator(at) => (0, &mut cluster.coordinators[at]),
        MemberIndex::Server(at) => (stop_server(cluster, at).await?, &mut cluster.servers[at]),
    };
    let started = member.replace(by.path()).await;
    started.map_err(|error| Failure::new(format_args!("{index} with the {by}: {error}")))?;
    until_settled(cluster, index, known).await
}

/// Stops a server. Returns the newest server list that still has it.
pub(crate) async fn stop_server(cluster: &mut Cluster, at: usize) -> Result<u64, Failure> {
    let known = newest_list(&cluster.leader().await?.status);
    cluster.gone.insert(cluster.servers[at].announcement.id);
    cluster.servers[at].terminate().await;
    Ok(known)
}

/// Waits until the cluster is whole again after a start. Reports of servers count if their list is
/// newer than `known`.
pub(crate) async fn until_settled(
    cluster: &Cluster,
    started: impl Display,
    known: u64,
) -> Result<(), Failure> {
    let began = Instant::now();
    let expected = Expectations {
        servers: Some(cluster.servers.len()),
        stopped: &Vec::from_iter(cluster.gone.iter().copied().map(ServerId)),
        list: ListVersion(known + 1),
        slot: Some(cluster.all_caught_up().await?.decided),
        waited: None,
    };
    let missing = |status| evaluate(&Evidence::of_status(&status, expected)).unhealed();
    while let Some(why) = missing(cluster.leader().await?.status) {
        if began.elapsed() > WAIT_TIMEOUT {
            let what = format_args!("{WAIT_TIMEOUT:?} after the start of {started}, {why}");
            return Err(Failure::new(what));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use MemberIndex::{Coordinator as C, Server as S};

    #[test]
    fn an_interleaved_order_has_each_process_once_and_a_follower_last() {
        let order = |servers| ReplacementOrder::Interleaved.arrange(&[0, 2, 1], servers);
        assert_eq!(order(4), [S(3), C(1), S(2), C(2), S(1), S(0), C(0)]);
        assert_eq!(order(2), [S(1), C(1), S(0), C(2), C(0)]);
    }
}
