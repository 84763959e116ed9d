//! Polls the coordinators for the status of a cluster.

use std::time::{Duration, Instant};

use ramkeep_control::shell::Direct;
use ramkeep_wire::Ballot;
use ramkeep_wire::coordinator::{Answer, ClusterStatus, Request, ServerState};
use tokio::task::JoinSet;

use super::Cluster;
use crate::coordinators::parse;
use crate::failure::Failure;

/// Timeout for events that must happen. Far longer than they normally take.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// Pause between two status requests to one coordinator.
pub(crate) const ASK_EVERY: Duration = Duration::from_millis(2);
/// A coordinator counts as alive if the leader heard from it within this time.
const HEARD: Duration = Duration::from_millis(500);

/// A leader's answer to a status request.
#[derive(Debug)]
pub(crate) struct LeaderStatus {
    /// When the answer arrived.
    pub(crate) at: Instant,
    /// The leader's ballot.
    pub(crate) ballot: Ballot,
    /// The status of the cluster.
    pub(crate) status: ClusterStatus,
}

impl Cluster {
    /// Waits for a leader, and returns its status.
    pub(crate) async fn leader(&self) -> Result<LeaderStatus, Failure> {
        let led = self.leader_within(PATIENCE, None).await?;
        led.ok_or_else(|| Failure::new(format_args!("no coordinator leads for {PATIENCE:?}")))
    }

    /// Asks all coordinators except `but`, and returns the first answer of a leader. Returns `None`
    /// if there is no leader within `patience`.
    pub(crate) async fn leader_within(
        &self,
        patience: Duration,
        but: Option<u32>,
    ) -> Result<Option<LeaderStatus>, Failure> {
        let identity = self.credentials.identity()?;
        let mut asked = JoinSet::new();
        for (at, address) in parse(&self.addresses)?.into_iter().enumerate() {
            let id = self.coordinators[at].announcement.id;
            if but.map(u64::from) != Some(id) {
                asked.spawn(until_leader(Direct::new(address, identity.clone())));
            }
        }
        match tokio::time::timeout(patience, asked.join_next()).await {
            Err(_) => Ok(None),
            Ok(Some(Ok(led))) => Ok(Some(led)),
            Ok(_) => Err(Failure::new("the coordinators could not be asked")),
        }
    }

    /// Waits for a status that satisfies `wanted`. `what` names the condition in the error.
    pub(crate) async fn until(
        &self,
        what: &str,
        mut wanted: impl FnMut(&ClusterStatus) -> bool,
    ) -> Result<ClusterStatus, Failure> {
        let patience = Instant::now() + PATIENCE;
        loop {
            let status = self.leader().await?.status;
            if wanted(&status) {
                return Ok(status);
            }
            if Instant::now() > patience {
                return Err(Failure::new(format_args!(
                    "timed out after {PATIENCE:?} waiting until {what}"
                )));
            }
            tokio::time::sleep(ASK_EVERY).await;
        }
    }

    /// Waits until the death of a server is decided.
    pub(crate) async fn until_crashed(&self, id: u64) -> Result<(), Failure> {
        let what = format!("server {id} is decided crashed");
        let crashed = |status: &ClusterStatus| state(status, id) == Some(ServerState::Crashed);
        self.until(&what, crashed).await.map(drop)
    }

    /// Waits until every coordinator is a live member and has learned all slots decided so far.
    pub(crate) async fn all_caught_up(&self) -> Result<ClusterStatus, Failure> {
        let decided = self.leader().await?.status.decided;
        let all = self.coordinators.iter();
        let all: Vec<u64> = all.map(|one| one.announcement.id).collect();
        self.until("every coordinator has caught up", |status| {
            status.coordinators.len() == all.len()
                && all.iter().all(|id| has_caught_up(status, *id, decided))
        })
        .await
    }
}

async fn until_leader(mut direct: Direct) -> LeaderStatus {
    loop {
        if let Ok(response) = direct.ask(&Request::Status).await
            && let Answer::Status(status) = response.answer
        {
            return LeaderStatus {
                at: Instant::now(),
                ballot: response.ballot,
                status: *status,
            };
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

/// The decided state of a server.
pub(crate) fn state(status: &ClusterStatus, server: u64) -> Option<ServerState> {
    let mut servers = status.servers.iter().map(|one| &one.entry);
    let found = servers.find(|entry| entry.server.0 == server);
    found.map(|entry| entry.state)
}

/// Whether a coordinator is a live member that has learned the slots up to `decided`.
pub(crate) fn has_caught_up(status: &ClusterStatus, coordinator: u64, decided: u64) -> bool {
    let mut coordinators = status.coordinators.iter();
    coordinators.any(|one| {
        let heard = one.silent_us.map(Duration::from_micros);
        u64::from(one.peer.0) == coordinator
            && one.member
            && one.decided.is_some_and(|known| known >= decided)
            && heard.is_some_and(|silent| silent < HEARD)
    })
}
