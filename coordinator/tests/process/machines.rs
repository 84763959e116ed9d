//! Coordinators in threads of this process: real files, real sockets of the loopback, real time.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use paxos::limits::Timing;
use ramkeep_coordinator::core::default_settings;
use ramkeep_coordinator::shell::{Running, ShellConfig, ShellError};
use ramkeep_coordinator_client::shell::Direct;
use ramkeep_rpc::{Address, Identity, PollMode};
use ramkeep_wire::coordinator::{Answer, ClusterStatus, GroupCounters, Refused, Request, Response};
use ramkeep_wire::{ClientId, PeerId};
use tokio::net::TcpSocket;

pub const TIMEOUT: Duration = Duration::from_secs(10);
pub const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A coordinator in a thread of its own.
struct Process {
    stop: tokio::sync::oneshot::Sender<()>,
    thread: std::thread::JoinHandle<Result<(), ShellError>>,
}

/// The machines of a group, some with a process.
pub struct Group {
    directory: tempfile::TempDir,
    pub peers: Vec<(PeerId, Address)>,
    processes: BTreeMap<u32, Process>,
    /// Bound without listening, so that no other test gets the port of a coordinator that is down.
    _ports: Vec<TcpSocket>,
}

impl Group {
    pub fn new(members: u32) -> Self {
        let free = || {
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_reuseaddr(true).unwrap();
            socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            socket
        };
        let ports: Vec<_> = (0..members).map(|_| free()).collect();
        let address = |port: &TcpSocket| {
            let text = port.local_addr().unwrap().to_string();
            text.parse().unwrap()
        };
        let peers = (1..).map(PeerId).zip(ports.iter().map(address)).collect();
        let directory = tempfile::tempdir().unwrap();
        Self { directory, peers, processes: BTreeMap::new(), _ports: ports }
    }

    pub fn started() -> Self {
        let mut group = Self::new(3);
        for peer in 1..=3 {
            group.start(peer).unwrap();
        }
        group
    }

    /// One coordinator, which runs.
    pub fn alone() -> Self {
        let mut group = Self::new(1);
        group.start(1).unwrap();
        group
    }

    pub fn directory(&self, peer: u32) -> PathBuf {
        self.directory.path().join(peer.to_string())
    }

    pub fn address(&self, peer: u32) -> &Address {
        &self.peers[peer as usize - 1].1
    }

    pub fn start(&mut self, peer: u32) -> Result<(), ShellError> {
        let config = ShellConfig {
            partition_bytes: None,
            accepts_power_losses: false,
            min_replicas: None,
            listen: self.address(peer).clone(),
            advertise: self.address(peer).clone(),
            directory: self.directory(peer),
            peer: PeerId(peer),
            peers: self.peers.clone(),
            timing: Timing::default(),
            identity: Identity::new(None),
            settings: default_settings(),
            new_cluster: true,
        };
        let running = Running::start(&config)?;
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let thread = std::thread::spawn(move || {
            let until = async { drop(stopped.await) };
            runtime().block_on(running.run_until(until))
        });
        self.processes.insert(peer, Process { stop, thread });
        Ok(())
    }

    pub fn stop(&mut self, peer: u32) {
        let process = self.processes.remove(&peer).unwrap();
        drop(process.stop);
        process.thread.join().unwrap().unwrap();
    }

    /// Waits until a process ends by itself.
    pub fn ended(&mut self, peer: u32) -> ShellError {
        let process = self.processes.remove(&peer).unwrap();
        process.thread.join().unwrap().unwrap_err()
    }

    /// A connection to a coordinator, made when something is asked.
    fn direct(&self, peer: u32) -> Direct {
        let direct = Direct::new(self.address(peer).clone(), Identity::new(None));
        direct.waiting(PollMode::Never, TIMEOUT)
    }

    /// A persistent connection to the current leader.
    pub async fn connect(&self) -> Caller {
        let (leader, _) = self.ask(&Request::Status).await;
        Caller(self.direct(leader))
    }

    pub async fn try_ask(&self, peer: u32, request: &Request) -> Option<Response> {
        self.direct(peer).ask(request).await.ok()
    }

    pub async fn counters(&self, peer: u32) -> GroupCounters {
        match self.try_ask(peer, &Request::Counters).await.unwrap().answer {
            Answer::Counters(counters) => counters,
            other => panic!("{other:?}"),
        }
    }

    /// The leader's answer, and which coordinator gave it.
    pub async fn ask(&self, request: &Request) -> (u32, Answer) {
        loop {
            for peer in self.processes.keys() {
                match self.try_ask(*peer, request).await.map(|r| r.answer) {
                    None | Some(Answer::Refused(Refused::NotLeader { .. })) => {}
                    Some(answer) => return (*peer, answer),
                }
            }
            // The test's own limit of time is that of the runner.
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub async fn status(&self) -> ClusterStatus {
        match self.ask(&Request::Status).await.1 {
            Answer::Status(status) => *status,
            other => panic!("{other:?}"),
        }
    }

    /// Waits for a status.
    pub async fn until(&self, fits: impl Fn(&ClusterStatus) -> bool) -> ClusterStatus {
        loop {
            let status = self.status().await;
            if fits(&status) {
                return status;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until a coordinator has decided all that there is.
    pub async fn caught_up(&self, peer: u32) {
        self.until(|status| {
            let mut reports = status.coordinators.iter();
            let report = reports.find(|report| report.peer == PeerId(peer));
            report.is_some_and(|report| report.decided == Some(status.decided))
        })
        .await;
    }

    /// A client lease, to see that something is decided and stays.
    pub async fn lease(&self, number: u64) -> ClientId {
        let nonce = u128::from(number).to_le_bytes();
        let open = Request::OpenClientLease { nonce };
        match self.ask(&open).await.1 {
            Answer::ClientLease { lease, .. } => lease.client,
            other => panic!("{other:?}"),
        }
    }
}

/// A connection to a coordinator.
pub struct Caller(Direct);

impl Caller {
    pub async fn ask(&mut self, request: &Request) -> Response {
        self.0.ask(request).await.unwrap()
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        for peer in self.processes.keys().copied().collect::<Vec<_>>() {
            let process = self.processes.remove(&peer).unwrap();
            drop(process.stop);
            drop(process.thread.join());
        }
    }
}

pub fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}
