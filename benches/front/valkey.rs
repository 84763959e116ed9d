//! Valkey with Sentinel, as a store whose servers are killed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ramkeep_benches::BenchResult;
use ramkeep_benches::directory::as_word;
use ramkeep_benches::process::spawn_redis;
use ramkeep_benches::resp::{Connection, Reply, ReplyExt};
use ramkeep_cluster::RedisPlan;
use ramkeep_cluster::blocking::{Supervised, free_address};
use tempfile::TempDir;

use crate::store::KilledStore;

const PROGRAM: &str = "valkey-server";
const REPLICAS: usize = 2;
const SENTINELS: usize = 3;
/// How long a store may take to become whole.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(90);
/// With less than two of their pings, sentinels also give up a primary that they have just promoted.
const DOWN_AFTER_MS: u32 = 2_000;

/// A primary, its replicas, and the sentinels that watch them.
pub(crate) struct SentinelGroup {
    servers: RefCell<BTreeMap<SocketAddr, Supervised>>,
    sentinels: Vec<(SocketAddr, Supervised)>,
    directory: TempDir,
}

impl SentinelGroup {
    pub(crate) async fn start() -> BenchResult<Self> {
        let directory = tempfile::tempdir_in("/dev/shm")?;
        let mut group = Self { servers: RefCell::default(), sentinels: Vec::new(), directory };
        let primary = free_address()?;
        group.start_server(primary, primary)?;
        for _ in 0..REPLICAS {
            group.start_server(free_address()?, primary)?;
        }
        let settings = format!(
            "sentinel monitor store 127.0.0.1 {} 2\n\
             sentinel failover-timeout store 10000\n\
             sentinel down-after-milliseconds store {DOWN_AFTER_MS}",
            primary.port()
        );
        for _ in 0..SENTINELS {
            let address = free_address()?;
            let plan = RedisPlan::sentinel(address, group.directory.path(), &settings)?;
            group.sentinels.push((address, spawn_redis(PROGRAM, plan)?));
        }
        until("Valkey's replicas and sentinels", async || group.can_fail_over().await).await?;
        Ok(group)
    }

    fn start_server(&self, address: SocketAddr, primary: SocketAddr) -> BenchResult<()> {
        let flags =
            format!("--dir {} --repl-diskless-load swapdb", as_word(self.directory.path())?);
        let plan = RedisPlan::server(address).following(primary).flags(&flags);
        self.servers.borrow_mut().insert(address, spawn_redis(PROGRAM, plan)?);
        Ok(())
    }

    /// Whether all replicas are online, and every sentinel knows them and the other sentinels.
    async fn can_fail_over(&self) -> BenchResult<bool> {
        let primary = self.address(0).await?;
        let replication = ask(primary, "INFO replication").await?.text()?;
        let mut is_ready = replication.matches("state=online").count() == REPLICAS;
        for (at, (sentinel, _)) in self.sentinels.iter().enumerate() {
            let replicas = ask(*sentinel, "SENTINEL replicas store").await?;
            let own = ask(*sentinel, "SENTINEL master store").await?;
            let is_well =
                |replica: &&Reply| replica.field("flags").is_ok_and(|flags| flags == "slave");
            is_ready &= replicas.items()?.iter().filter(is_well).count() == REPLICAS
                && own.field("num-other-sentinels")?.parse() == Ok(SENTINELS - 1)
                && self.address(at).await? == primary;
        }
        Ok(is_ready)
    }
}

impl KilledStore for SentinelGroup {
    async fn address(&self, client: usize) -> BenchResult<SocketAddr> {
        let (sentinel, _) = self.sentinels[client % SENTINELS];
        let named = ask(sentinel, "SENTINEL get-master-addr-by-name store").await?;
        Ok(format!("127.0.0.1:{}", named.items()?[1].text()?).parse()?)
    }

    async fn kill(&self) -> BenchResult<()> {
        let primary = self.address(0).await?;
        self.servers
            .borrow_mut()
            .get_mut(&primary)
            .ok_or("the primary is unknown")?
            .child
            .kill()?;
        until("a new primary", async || Ok(self.address(0).await? != primary)).await?;
        self.start_server(primary, self.address(0).await?)?;
        until("Valkey's replicas and sentinels", async || self.can_fail_over().await).await
    }
}

async fn ask(address: SocketAddr, command: &str) -> BenchResult<Reply> {
    Connection::over(std::net::TcpStream::connect(address)?)?.ask(command).await
}

async fn until(what: &str, is_so: impl AsyncFn() -> BenchResult<bool>) -> BenchResult<()> {
    let began = Instant::now();
    while !is_so().await.unwrap_or(false) {
        if began.elapsed() > FAILOVER_TIMEOUT {
            return Err(format!("waited {FAILOVER_TIMEOUT:?} for {what}").into());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}
