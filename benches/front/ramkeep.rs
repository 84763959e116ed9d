//! Ramkeep behind two fronts, as a store whose servers are killed.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::SocketAddr;

use ramkeep_benches::BenchResult;
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::directory::as_word;
use ramkeep_cluster::blocking::Supervised;
use ramkeep_cluster::{Announcement, ProcessRole};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::store::KilledStore;

const FRONTS: usize = 2;
const MEMORY: &str = "--memory 256MiB";

pub(crate) struct FrontedCluster {
    fronts: Vec<SocketAddr>,
    /// The processes that `up` has not started.
    processes: RefCell<Vec<Supervised>>,
    /// The living servers, the oldest first. A replacement comes with the directory of its frames.
    servers: RefCell<VecDeque<(Announcement, Option<TempDir>)>>,
    pub(crate) cluster: BenchCluster,
}

impl FrontedCluster {
    pub(crate) fn start() -> BenchResult<Self> {
        let cluster = BenchCluster::start_unchanged(None, MEMORY)?;
        let mut fronts = Vec::new();
        let mut processes = Vec::new();
        for _ in 0..FRONTS {
            let (process, front) = cluster.start_beside("resp")?;
            processes.push(process);
            fronts.push(front.address.parse()?);
        }
        let servers = cluster.up.of_role(ProcessRole::Server).map(|server| (server.clone(), None));
        let servers = RefCell::new(servers.collect());
        Ok(Self { fronts, processes: RefCell::new(processes), servers, cluster })
    }

    /// The servers, coordinators and fronts.
    pub(crate) fn all_pids(&self) -> Vec<u32> {
        self.processes.borrow().iter().map(Supervised::pid).chain(self.cluster.all_pids()).collect()
    }
}

impl KilledStore for FrontedCluster {
    async fn address(&self, client: usize) -> BenchResult<SocketAddr> {
        Ok(self.fronts[client % FRONTS])
    }

    async fn kill(&self) -> BenchResult<()> {
        let (victim, _frames) = self.servers.borrow_mut().pop_front().ok_or("no server is left")?;
        kill_process(Pid::from_raw(victim.pid.cast_signed()).ok_or("no pid")?, Signal::KILL)?;

        let frames = tempfile::tempdir_in("/dev/shm")?;
        let command = format!("server {MEMORY} --data {}/frames", as_word(frames.path())?);
        let (process, server) = self.cluster.start_beside(&command)?;
        self.processes.borrow_mut().push(process);
        self.servers.borrow_mut().push_back((server, Some(frames)));

        let servers = self.servers.borrow().len();
        let binary = self.cluster.up.binary.clone();
        // The load runs on this thread, and must go on during the wait.
        let waiting = tokio::task::spawn_blocking(move || {
            binary.until_crashed(victim.id)?;
            binary.until_whole(servers)
        });
        waiting.await??;
        Ok(())
    }
}
