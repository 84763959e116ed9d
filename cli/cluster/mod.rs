//! A cluster of real processes: started, watched, killed, started again, stopped. For `up`,
//! benchmarks and drills.
//!
//! Must be started on the program's main thread: the children die with the thread that starts them.

pub(crate) mod args;
mod member;
pub(crate) mod namespace;
pub(crate) mod place;
pub(crate) mod plan;
pub(crate) mod watch;

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Instant;

use ramkeep_wire::coordinator::ServerState;
use rustix::process::Signal;
use tokio::task::JoinSet;

use crate::credentials::CredentialArgs;
use crate::failure::Failure;
use crate::process::Announcement;
pub(crate) use member::ChildProcess;
use place::ClusterDirectory;
use plan::{ClusterPlan, Planned};
use watch::{ASK_EVERY, PATIENCE, state};

/// What happens to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClusterEvent {
    /// A process has announced itself.
    Process(Announcement),
    /// All processes are in service.
    Ready {
        /// Where the coordinators listen.
        coordinators: Vec<String>,
    },
    /// A process has ended.
    Exited {
        /// The last announcement of the process.
        process: Announcement,
        /// `exit code N` or `signal N`.
        status: String,
    },
}

/// A running cluster. Dropping it kills its processes.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) coordinators: Vec<ChildProcess>,
    /// Servers, then backups.
    pub(crate) servers: Vec<ChildProcess>,
    /// The addresses of the coordinators.
    pub(crate) addresses: Vec<String>,
    /// Ids of the servers that were killed.
    pub(crate) gone: BTreeSet<u64>,
    /// The identity with which this process connects to the coordinators.
    credentials: CredentialArgs,
    /// Removes temporary directories when dropped.
    _place: ClusterDirectory,
}

impl Cluster {
    /// Starts the planned processes, calls `tell` for each, and waits until all are in service.
    ///
    /// After a failure, stops the processes that were started.
    pub(crate) async fn start(
        plan: ClusterPlan,
        tell: impl FnMut(&ClusterEvent),
    ) -> Result<Self, Failure> {
        let mut cluster = Self {
            coordinators: Vec::new(),
            servers: Vec::new(),
            addresses: Vec::new(),
            gone: BTreeSet::new(),
            credentials: plan.credentials,
            _place: plan.place,
        };
        let started = cluster.start_all(plan.coordinators, plan.servers, tell);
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
        mut tell: impl FnMut(&ClusterEvent),
    ) -> Result<(), Failure> {
        for planned in coordinators {
            let member = ChildProcess::start(planned).await?;
            tell(&ClusterEvent::Process(member.announcement.clone()));
            self.addresses.push(member.address());
            self.coordinators.push(member);
        }
        for mut planned in servers {
            let coordinators = self.addresses.join(",").into();
            let more = ["--coordinators".into(), coordinators];
            planned.arguments.extend(more);
            let member = ChildProcess::start(planned).await?;
            tell(&ClusterEvent::Process(member.announcement.clone()));
            self.servers.push(member);
        }
        self.until_ready().await
    }

    /// Waits until all servers are in service, or any process has ended.
    async fn until_ready(&mut self) -> Result<(), Failure> {
        let patience = Instant::now() + PATIENCE;
        loop {
            let status = self.leader().await?.status;
            let is_up =
                |one: &&ChildProcess| state(&status, one.announcement.id) == Some(ServerState::Up);
            let Some(waiting) = self.servers.iter().find(|one| !is_up(one)) else {
                return Ok(());
            };
            if Instant::now() > patience {
                return Err(Failure::new(format_args!(
                    "server {} is not in service after {PATIENCE:?}; RAMKEEP_TRACE=debug shows more",
                    waiting.announcement.id
                )));
            }
            for member in self.coordinators.iter_mut().chain(&mut self.servers) {
                if let Some(status) = member.ended() {
                    return Err(Failure::new(format_args!(
                        "{} {} ended ({status}) before the cluster was ready",
                        member.announcement.role.name(),
                        member.announcement.id
                    )));
                }
            }
            tokio::time::sleep(ASK_EVERY).await;
        }
    }

    /// Waits until a process ends or enlists again. Returns `None` when all processes have ended.
    pub(crate) async fn next_event(&mut self) -> Option<ClusterEvent> {
        let members = self.coordinators.iter_mut().chain(&mut self.servers);
        let running = members.filter(|member| !member.is_down());
        let mut events: Vec<_> = running.map(|member| Box::pin(member.next())).collect();
        if events.is_empty() {
            return None;
        }
        poll_fn(|context| {
            let mut polled = events.iter_mut().map(|next| next.as_mut().poll(context));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await
        .into()
    }

    /// Stops all processes and waits for them. The coordinators stop first, so that they do not
    /// treat a stopping server as crashed.
    pub(crate) async fn stop(self) {
        for members in [self.coordinators, self.servers] {
            let stopping: JoinSet<()> = members.into_iter().map(ChildProcess::stop).collect();
            stopping.join_all().await;
        }
    }

    /// Kills the server with this index, and returns its id.
    pub(crate) async fn kill_server(&mut self, at: usize) -> Result<u64, Failure> {
        let server = &mut self.servers[at];
        server.kill().await?;
        let id = server.announcement.id;
        self.gone.insert(id);
        Ok(id)
    }

    /// Kills the last server, for a later restart, and waits until its crash is decided.
    pub(crate) async fn set_aside_last(&mut self) -> Result<(), Failure> {
        let id = self.kill_server(self.servers.len() - 1).await?;
        self.until_crashed(id).await
    }

    /// Kills every process. Sends all signals before it waits for the first process.
    pub(crate) async fn kill_everything(&mut self) -> Result<(), Failure> {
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
    pub(crate) async fn restart_everything(&mut self) -> Result<(), Failure> {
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
            started.sort_unstable_by_key(|(at, _)| *at);
            members.extend(started.into_iter().map(|(_, member)| member));
        }
        Ok(())
    }

    /// The coordinator with this number.
    pub(crate) fn coordinator(&mut self, id: u32) -> Result<&mut ChildProcess, Failure> {
        let mut members = self.coordinators.iter_mut();
        let found = members.find(|member| member.announcement.id == u64::from(id));
        found.ok_or_else(|| Failure::new(format_args!("coordinator {id} is not in this cluster")))
    }

    /// Starts all coordinators that were killed.
    pub(crate) async fn restart_dead_coordinators(&mut self) -> Result<(), Failure> {
        let members = self.coordinators.iter_mut();
        for member in members.filter(|member| member.is_down()) {
            member.restart().await?;
        }
        Ok(())
    }
}
