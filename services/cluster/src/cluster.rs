//! A cluster of real processes: started, watched, killed, started again, stopped. For `up`,
//! benchmarks and drills.
//!
//! Must be started on the program's main thread: the children die with the thread that starts them.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use ramkeep_coordinator_client::shell::{Coordinators, Direct};
use ramkeep_rpc::{Address, Identity};
use ramkeep_wire::coordinator::{Answer, ClusterStatus, Request, ServerState};
use rustix::process::Signal;
use tokio::task::JoinSet;

use crate::directory::ClusterDirectory;
use crate::error::ClusterError;
use crate::event::{Announcement, ClusterEvent};
use crate::member::{ChildProcess, Planned};
use crate::watch::{
    ConnectionCache, LeaderStatus, STATUS_POLL_INTERVAL, WAIT_TIMEOUT, has_caught_up, state,
};

/// The processes to start.
pub struct ClusterPlan {
    /// The coordinators, which start first and in this order.
    pub coordinators: Vec<Planned>,
    /// Servers, then backups.
    pub servers: Vec<Planned>,
    /// Fronts for Redis clients, which start when the cluster is in service.
    pub fronts: Vec<Planned>,
    /// Makes the identity with which the parent connects to the coordinators.
    pub identity: Box<dyn Fn() -> Result<Identity, ClusterError>>,
    /// Holds the directories of the processes.
    pub directory: ClusterDirectory,
}

/// A running cluster. Dropping it kills its processes.
pub struct Cluster {
    /// The coordinators, ordered by id.
    pub coordinators: Vec<ChildProcess>,
    /// Servers, then backups.
    pub servers: Vec<ChildProcess>,
    /// Fronts for Redis clients.
    pub fronts: Vec<ChildProcess>,
    /// Where the coordinators listen.
    pub addresses: Vec<String>,
    /// Ids of the servers that were killed.
    pub gone: BTreeSet<u64>,
    /// Makes the identity with which this process connects to the coordinators.
    identity: Box<dyn Fn() -> Result<Identity, ClusterError>>,
    connections: ConnectionCache,
    /// Removes temporary directories when dropped. Fields drop in order, so the processes end
    /// first.
    _directory: ClusterDirectory,
}

impl Cluster {
    /// Starts the planned processes, calls `on_event` for each, and waits until all are in service.
    ///
    /// After a failure, stops the processes that were started.
    pub async fn start(
        plan: ClusterPlan,
        on_event: impl FnMut(&ClusterEvent),
    ) -> Result<Self, ClusterError> {
        let mut cluster = Self {
            coordinators: Vec::new(),
            servers: Vec::new(),
            fronts: Vec::new(),
            addresses: Vec::new(),
            gone: BTreeSet::new(),
            identity: plan.identity,
            connections: ConnectionCache::default(),
            _directory: plan.directory,
        };
        let started = cluster.start_all(plan.coordinators, plan.servers, plan.fronts, on_event);
        if let Err(failure) = started.await {
            cluster.stop().await;
            return Err(failure);
        }
        Ok(cluster)
    }

    /// Starts one process after the other, so that ids have the same order as ports.
    async fn start_all(
        &mut self,
        coordinators: Vec<Planned>,
        servers: Vec<Planned>,
        fronts: Vec<Planned>,
        mut on_event: impl FnMut(&ClusterEvent),
    ) -> Result<(), ClusterError> {
        for planned in coordinators {
            let member = ChildProcess::start(planned).await?;
            on_event(&ClusterEvent::Process(member.announcement.clone()));
            self.addresses.push(member.address());
            self.coordinators.push(member);
        }
        for planned in servers {
            on_event(&ClusterEvent::Process(self.add_server(planned).await?));
        }
        self.until_ready().await?;
        for mut planned in fronts {
            planned.flag("--coordinators", self.addresses.join(","));
            let member = ChildProcess::start(planned).await?;
            on_event(&ClusterEvent::Process(member.announcement.clone()));
            self.fronts.push(member);
        }
        Ok(())
    }

    /// Starts one more server, and waits until it announces itself.
    pub async fn add_server(&mut self, mut planned: Planned) -> Result<Announcement, ClusterError> {
        planned.flag("--coordinators", self.addresses.join(","));
        let member = ChildProcess::start(planned).await?;
        let announcement = member.announcement.clone();
        self.servers.push(member);
        Ok(announcement)
    }

    /// Waits until all servers are in service, or any process has ended.
    async fn until_ready(&mut self) -> Result<(), ClusterError> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let status = self.leader().await?.status;
            let is_up = |server: &&ChildProcess| {
                state(&status, server.announcement.id) == Some(ServerState::Up)
            };
            let Some(waiting) = self.servers.iter().find(|server| !is_up(server)) else {
                return Ok(());
            };
            if Instant::now() > deadline {
                return Err(ClusterError::new(format!(
                    "server {} is not in service after {WAIT_TIMEOUT:?}; RAMKEEP_TRACE=debug shows more",
                    waiting.announcement.id
                )));
            }
            for member in self.coordinators.iter_mut().chain(&mut self.servers) {
                if let Some(status) = member.ended() {
                    return Err(ClusterError::new(format!(
                        "{} {} ended ({status}) before the cluster was ready",
                        member.announcement.role.name(),
                        member.announcement.id
                    )));
                }
            }
            tokio::time::sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    /// Turns balancing off, so that tablets stay where they are put.
    pub async fn stop_balancing(&self) -> Result<(), ClusterError> {
        let addresses = self.addresses.iter().map(|address| address.parse());
        let addresses: Result<Vec<Address>, _> = addresses.collect();
        let group = Coordinators::new(&addresses.map_err(ClusterError::new)?, (self.identity)()?);
        let failed = |why: &str| ClusterError::new(format!("cannot turn balancing off: {why}"));
        let answered = group.call_within(&Request::SetBalancing(false), WAIT_TIMEOUT).await;
        match answered.map_err(|unanswered| failed(unanswered.why()))?.answer {
            Answer::Refused(why) => Err(failed(&why.to_string())),
            _ => Ok(()),
        }
    }

    /// Waits for the next event of a process. Returns `None` when all but the fronts have ended.
    pub async fn next_event(&mut self) -> Option<ClusterEvent> {
        let members = self.coordinators.iter_mut().chain(&mut self.servers);
        let running = members.filter(|member| !member.is_down());
        let mut events: Vec<_> = running.map(|member| Box::pin(member.next())).collect();
        if events.is_empty() {
            return None;
        }
        let fronts = self.fronts.iter_mut().filter(|member| !member.is_down());
        events.extend(fronts.map(|member| Box::pin(member.next())));
        let event = poll_fn(move |context| {
            let mut polled = events.iter_mut().map(|next| next.as_mut().poll(context));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        let event = event.await;
        if event == ClusterEvent::Shutdown {
            self.expect_shutdown();
        }
        Some(event)
    }

    /// Notes that `ramkeep shutdown` stops the processes, so that their exits are not unexpected.
    pub fn expect_shutdown(&self) {
        for member in self.coordinators.iter().chain(&self.servers) {
            member.expect_shutdown();
        }
    }

    /// Stops all processes and waits for them. The coordinators stop before the servers, so that they
    /// do not treat a stopping server as crashed.
    pub async fn stop(self) {
        if let Err(failure) = self.stop_checked().await {
            tracing::debug!(%failure);
        }
    }

    /// Stops all processes. Fails if a running process did not exit cleanly, as after a failed
    /// seal.
    pub async fn stop_checked(self) -> Result<(), ClusterError> {
        let mut ends = Vec::new();
        for members in [self.fronts, self.coordinators, self.servers] {
            let stopping: JoinSet<_> = members.into_iter().map(ChildProcess::stop).collect();
            ends.extend(stopping.join_all().await);
        }
        ends.into_iter().collect()
    }

    /// Whether any coordinator may still be running.
    pub fn has_coordinator(&self) -> bool {
        self.coordinators.iter().any(|member| !member.is_down())
    }

    /// Kills the server with this index, and returns its id.
    pub async fn kill_server(&mut self, at: usize) -> Result<u64, ClusterError> {
        let server = &mut self.servers[at];
        server.kill().await?;
        let id = server.announcement.id;
        self.gone.insert(id);
        Ok(id)
    }

    /// Kills the last server, for a later restart, and waits until its crash is decided.
    pub async fn set_aside_last(&mut self) -> Result<(), ClusterError> {
        let id = self.kill_server(self.servers.len() - 1).await?;
        self.until_crashed(id).await
    }

    /// Kills every process. Sends all signals before it waits for the first process.
    pub async fn kill_everything(&mut self) -> Result<(), ClusterError> {
        // Waiting in between would give the survivors time to notice the first deaths.
        for member in self.servers.iter().chain(&self.coordinators) {
            member.signal(Signal::KILL)?;
        }
        let ids = self.servers.iter().map(|server| server.announcement.id);
        self.gone.extend(ids);
        for member in self.servers.iter_mut().chain(&mut self.coordinators) {
            member.kill().await?;
        }
        Ok(())
    }

    /// Restarts all coordinators in parallel, then all servers.
    pub async fn restart_everything(&mut self) -> Result<(), ClusterError> {
        for members in [&mut self.coordinators, &mut self.servers] {
            let mut starting = JoinSet::new();
            for (at, mut member) in std::mem::take(members).into_iter().enumerate() {
                starting.spawn(async move {
                    let started = member.restart().await;
                    started.map(|()| (at, member))
                });
            }
            let started: Result<Vec<_>, _> = starting.join_all().await.into_iter().collect();
            let mut started = started?;
            // The tasks end in any order, and callers name servers by their index.
            started.sort_unstable_by_key(|(at, _)| *at);
            members.extend(started.into_iter().map(|(_, member)| member));
        }
        Ok(())
    }

    pub fn coordinator(&mut self, id: u32) -> Result<&mut ChildProcess, ClusterError> {
        let mut members = self.coordinators.iter_mut();
        let found = members.find(|member| member.announcement.id == u64::from(id));
        found.ok_or_else(|| ClusterError::new(format!("coordinator {id} is not in this cluster")))
    }

    /// Starts all coordinators that were killed.
    pub async fn restart_dead_coordinators(&mut self) -> Result<(), ClusterError> {
        let members = self.coordinators.iter_mut();
        for member in members.filter(|member| member.is_down()) {
            member.restart().await?;
        }
        Ok(())
    }

    /// Waits for a leader, and returns its status.
    pub async fn leader(&self) -> Result<LeaderStatus, ClusterError> {
        let led = self.leader_within(WAIT_TIMEOUT, None).await?;
        led.ok_or_else(|| ClusterError::new(format!("no coordinator leads for {WAIT_TIMEOUT:?}")))
    }

    /// Polls all coordinators other than `except`, and returns the first response of a leader.
    /// Returns `None` if there is no leader within `time_limit`.
    pub async fn leader_within(
        &self,
        time_limit: Duration,
        except: Option<u32>,
    ) -> Result<Option<LeaderStatus>, ClusterError> {
        let identity = (self.identity)()?;
        // All at once, so that a stopped coordinator does not delay the leader's answer.
        let mut asked = JoinSet::new();
        for member in &self.coordinators {
            if except.map(u64::from) != Some(member.announcement.id) {
                let address = member.address().parse().map_err(ClusterError::new)?;
                let new = Direct::new(address, identity.clone());
                asked.spawn(self.connections.clone().until_leader(new));
            }
        }
        match tokio::time::timeout(time_limit, asked.join_next()).await {
            Err(_) => Ok(None),
            Ok(Some(Ok(led))) => Ok(Some(led)),
            Ok(_) => Err(ClusterError::new("the coordinators could not be asked")),
        }
    }

    /// Waits for a status that satisfies `wanted`. `what` names the condition in the error.
    pub async fn until(
        &self,
        what: &str,
        mut wanted: impl FnMut(&ClusterStatus) -> bool,
    ) -> Result<ClusterStatus, ClusterError> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let status = self.leader().await?.status;
            if wanted(&status) {
                return Ok(status);
            }
            if Instant::now() > deadline {
                return Err(ClusterError::new(format!(
                    "timed out after {WAIT_TIMEOUT:?} waiting until {what}"
                )));
            }
            tokio::time::sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    /// Waits until a server is declared crashed.
    pub async fn until_crashed(&self, id: u64) -> Result<(), ClusterError> {
        let what = format!("server {id} is declared crashed");
        let crashed = |status: &ClusterStatus| state(status, id) == Some(ServerState::Crashed);
        self.until(&what, crashed).await.map(drop)
    }

    /// Waits until every coordinator is a live member and has learned all slots decided so far.
    pub async fn all_caught_up(&self) -> Result<ClusterStatus, ClusterError> {
        let decided = self.leader().await?.status.decided;
        let all = &self.coordinators;
        let is_done = |status: &ClusterStatus| {
            let mut ids = all.iter().map(|member| member.announcement.id);
            status.coordinators.len() == all.len()
                && ids.all(|id| has_caught_up(status, id, decided))
        };
        self.until("every coordinator has caught up", is_done).await
    }
}
