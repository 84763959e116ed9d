//! Polls the coordinators for the status of a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ramkeep_coordinator_client::shell::Direct;
use ramkeep_monitor::health;
use ramkeep_wire::Ballot;
use ramkeep_wire::coordinator::{Answer, ClusterStatus, Request, ServerState};

/// Timeout for events that must happen. Far longer than they normally take.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between status requests to one coordinator.
pub const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Time after a response for which a connection is reused. After a longer silence, the coordinator
/// may have been paused, or its link cut.
const IDLE_TIMEOUT: Duration = Duration::from_millis(100);

/// A leader's answer to a status request.
#[derive(Debug)]
pub struct LeaderStatus {
    /// When the answer arrived.
    pub at: Instant,
    /// The leader's ballot.
    pub ballot: Ballot,
    pub status: ClusterStatus,
}

/// Open connections to coordinators, by address. A new connection for each request would take a
/// tenth of the CPU from the recovery that is being watched.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionCache(Arc<Mutex<BTreeMap<String, (Direct, Instant)>>>);

impl ConnectionCache {
    /// Polls one coordinator until it answers as the leader. Uses `new` unless a connection is open.
    pub(crate) async fn until_leader(self, new: Direct) -> LeaderStatus {
        let address = new.address().to_string();
        loop {
            let open = self.0.lock().get(&address).cloned();
            let open = open.filter(|(_, answered)| answered.elapsed() < IDLE_TIMEOUT);
            let mut direct = open.map_or_else(|| new.clone(), |(direct, _)| direct);
            match direct.ask(&Request::Status).await {
                Ok(response) => {
                    self.0.lock().insert(address.clone(), (direct, Instant::now()));
                    if let Answer::Status(status) = response.answer {
                        return LeaderStatus {
                            at: Instant::now(),
                            ballot: response.ballot,
                            status: *status,
                        };
                    }
                }
                Err(_) => drop(self.0.lock().remove(&address)),
            }
            tokio::time::sleep(STATUS_POLL_INTERVAL).await;
        }
    }
}

/// The decided state of a server.
pub fn state(status: &ClusterStatus, server: u64) -> Option<ServerState> {
    let mut servers = status.servers.iter().map(|report| &report.entry);
    let found = servers.find(|entry| entry.server.0 == server);
    found.map(|entry| entry.state)
}

/// Whether a coordinator is a live member that has learned the slots up to `decided`.
pub fn has_caught_up(status: &ClusterStatus, coordinator: u64, decided: u64) -> bool {
    let mut members = status.coordinators.iter().filter(|report| report.member);
    members.any(|member| {
        u64::from(member.peer.0) == coordinator && health::has_caught_up(member, decided)
    })
}
