//! The two stores whose servers are killed: Ramkeep behind two fronts, and Valkey with Sentinel.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ramkeep_benches::BenchResult;
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::directory::as_word;
use ramkeep_benches::process::{Cores, connect, free_address, installed, spawn};
use ramkeep_benches::resp::Connection;
use ramkeep_cluster::Announcement;
use ramkeep_cluster::blocking::Supervised;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// How long a store may take to become whole.
const PATIENCE: Duration = Duration::from_secs(90);
/// With less than two of their pings, sentinels also give up a primary that they have just promoted.
const DOWN_AFTER_MS: u32 = 2_000;

/// A store with two copies of each write.
pub(crate) struct KilledStore {
    cores: Cores,
    /// Its fronts, or its sentinels.
    addresses: Vec<SocketAddr>,
    /// The pids of Ramkeep's servers, the oldest first, or those of Valkey with their ports.
    servers: RefCell<VecDeque<(u32, u16)>>,
    processes: RefCell<Vec<Supervised>>,
    started: Cell<usize>,
    cluster: Option<BenchCluster>,
    directory: TempDir,
}

async fn ask(address: SocketAddr, command: &str) -> BenchResult<ramkeep_benches::resp::Reply> {
    Connection::over(std::net::TcpStream::connect(address)?)?.ask(command).await
}

async fn until(what: &str, is_so: impl AsyncFn() -> BenchResult<bool>) -> BenchResult<()> {
    let began = Instant::now();
    while !is_so().await.unwrap_or(false) {
        if began.elapsed() > PATIENCE {
            return Err(format!("waited {PATIENCE:?} for {what}").into());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

impl KilledStore {
    fn new(cores: Cores, cluster: Option<BenchCluster>) -> BenchResult<Self> {
        let servers = RefCell::default();
        let processes = RefCell::default();
        let directory = tempfile::tempdir_in("/dev/shm")?;
        Ok(Self {
            cores,
            addresses: Vec::new(),
            servers,
            processes,
            started: Cell::new(0),
            cluster,
            directory,
        })
    }

    pub(crate) fn ramkeep(cores: Cores) -> BenchResult<Self> {
        let cluster = BenchCluster::start_unchanged(None, cores, "--memory 256MiB")?;
        let pids = cluster.pids("server");
        let mut store = Self::new(cores, Some(cluster))?;
        store.servers.get_mut().extend(pids.into_iter().map(|pid| (pid, 0)));
        for _ in 0..2 {
            let front = store.start_ramkeep("resp")?;
            store.addresses.push(front.address.parse()?);
        }
        Ok(store)
    }

    fn start_ramkeep(&self, command: &str) -> BenchResult<Announcement> {
        let cluster = self.cluster.as_ref().ok_or("no cluster")?;
        let (process, announcement) = cluster.start_beside(self.cores, command)?;
        self.processes.borrow_mut().push(process);
        Ok(announcement)
    }

    pub(crate) async fn valkey(cores: Cores) -> BenchResult<Self> {
        let mut store = Self::new(cores, None)?;
        let ports = [free_address()?.port(), free_address()?.port(), free_address()?.port()];
        for port in ports {
            store.start_valkey(port, Some(ports[0]).filter(|first| *first != port))?;
        }
        for _ in 0..3 {
            let address = free_address()?;
            let file = store.directory.path().join(format!("{}.conf", address.port()));
            let settings = format!(
                "bind 127.0.0.1\nport {}\nsentinel monitor store 127.0.0.1 {} 2\nsentinel failover-timeout store 10000\n\
                 sentinel down-after-milliseconds store {DOWN_AFTER_MS}\n",
                address.port(),
                ports[0]
            );
            std::fs::write(&file, settings)?;
            let process = spawn(
                cores,
                &installed("valkey-server")?,
                &format!("{} --sentinel", as_word(&file)?),
            )?;
            store.processes.get_mut().push(process);
            connect(address)?;
            store.addresses.push(address);
        }
        store.until_whole().await.map(|()| store)
    }

    fn start_valkey(&self, port: u16, primary: Option<u16>) -> BenchResult<()> {
        let replicates =
            primary.map(|primary| format!("--replicaof 127.0.0.1 {primary} ")).unwrap_or_default();
        let arguments = format!(
            "--bind 127.0.0.1 --port {port} --dir {} --repl-diskless-sync-delay 0 --repl-diskless-load swapdb {replicates}--save ",
            as_word(self.directory.path())?
        );
        let process = spawn(self.cores, &installed("valkey-server")?, &arguments)?;
        self.servers.borrow_mut().push_back((process.pid(), port));
        self.processes.borrow_mut().push(process);
        Ok(())
    }

    /// Where the client with this number sends its commands now.
    pub(crate) async fn address(&self, client: usize) -> BenchResult<SocketAddr> {
        let address = self.addresses[client % self.addresses.len()];
        if self.cluster.is_some() {
            return Ok(address);
        }
        let named = ask(address, "SENTINEL get-master-addr-by-name store").await?;
        Ok(format!("127.0.0.1:{}", named.items()?[1].text()?).parse()?)
    }

    /// Waits until every write has two copies again, and a further kill is survived.
    async fn until_whole(&self) -> BenchResult<()> {
        let is_whole = async || {
            let Some(cluster) = &self.cluster else {
                let primary = self.address(0).await?;
                let mut is_whole =
                    ask(primary, "INFO replication").await?.text()?.matches("state=online").count()
                        == 2;
                for (at, sentinel) in self.addresses.iter().enumerate() {
                    let replicas = ask(*sentinel, "SENTINEL replicas store").await?;
                    let own = ask(*sentinel, "SENTINEL master store").await?;
                    let well = replicas
                        .items()?
                        .iter()
                        .filter(|one| one.field("flags").is_ok_and(|flags| flags == "slave"));
                    is_whole &= well.count() == 2
                        && own.field("num-other-sentinels")? == "2"
                        && self.address(at).await? == primary;
                }
                return Ok(is_whole);
            };
            let status = cluster.run("status")?;
            let servers = status["servers"].as_array().ok_or("no servers")?;
            let living = Vec::from_iter(servers.iter().filter(|one| one["recovered"] != true));
            let is_well =
                |one: &&Value| one["state"] == "up" && one["memory"]["under_replicated"] == 0;
            Ok(living.len() == 4 && living.iter().all(is_well))
        };
        until("the store to be whole", is_whole).await
    }

    /// Kills a server with data, starts another, and waits until the store is whole.
    pub(crate) async fn kill(&self) -> BenchResult<()> {
        let primary = self.address(0).await?;
        let at = self.servers.borrow().iter().position(|(_, port)| *port == primary.port());
        let (pid, port) =
            self.servers.borrow_mut().remove(at.unwrap_or(0)).ok_or("no server is left")?;
        kill_process(Pid::from_raw(pid as i32).ok_or("no pid")?, Signal::KILL)?;
        if self.cluster.is_none() {
            until("a new primary", async || Ok(self.address(0).await? != primary)).await?;
            self.start_valkey(port, Some(self.address(0).await?.port()))?;
            return self.until_whole().await;
        }
        let frames = |number: usize| self.directory.path().join(number.to_string());
        let number = self.started.replace(self.started.get() + 1);
        let server = self.start_ramkeep(&format!(
            "server --memory 256MiB --data {}",
            as_word(&frames(number))?
        ))?;
        self.servers.borrow_mut().push_back((server.pid, 0));
        self.until_whole().await?;
        // Those of the server that was killed, unless `up` has started it.
        Ok(number.checked_sub(4).map_or(Ok(()), |dead| std::fs::remove_dir_all(frames(dead)))?)
    }
}
