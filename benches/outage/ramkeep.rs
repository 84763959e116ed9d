//! Four servers with two copies, of which one is filled and fails.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use ramkeep_benches::BenchResult;
use ramkeep_benches::cluster::{BenchCluster, run};
use ramkeep_benches::directory::as_word;
use ramkeep_client::{Client, PollMode, Table};
use ramkeep_wire::KeyHasher;
use ramkeep_wire::coordinator::Tablet;
use tempfile::TempDir;
use tokio::time::sleep;

use crate::DataSize;
use crate::round::{FAILOVER_TIMEOUT, FailingStore};

const TABLE: &str = "outage";
/// A master has twice the log's bytes, and this many MiB.
const MORE_MEMORY: u64 = 128;
/// The pause between two runs of `ramkeep status` while the standby catches up.
const STATUS_INTERVAL: Duration = Duration::from_millis(200);
/// The pause between two queries to the leader while the standby copies.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct FailingRamkeep {
    client: Client,
    program: PathBuf,
    /// The arguments of `ramkeep status` for this cluster.
    status: String,
    table: Table,
    is_ordered: bool,
    hasher: KeyHasher,
    /// The victim's tablet.
    tablet: Tablet,
    victim: u32,
}

impl FailingRamkeep {
    /// Starts the cluster with this `program`, or with the one that was built beside the benchmark.
    pub(crate) async fn start(
        program: Option<&str>,
        size: DataSize,
        is_ordered: bool,
        flags: &str,
    ) -> BenchResult<(Self, (BenchCluster, TempDir))> {
        let memory = 2 * (size.log_bytes() >> 20) + MORE_MEMORY;
        // Without `--data`, `up` takes a disk unless tmpfs has room for all frames, used or not.
        let frames = tempfile::tempdir_in("/dev/shm")?;
        let data = as_word(frames.path())?;
        let flags = format!("--memory {memory}MiB --data {data} {flags}");
        let cluster = BenchCluster::start_from(program, flags.trim())?;
        let builder = Client::builder().coordinators(cluster.up.coordinators.clone());
        let builder = builder.deadline(FAILOVER_TIMEOUT).poll_mode(PollMode::Never);
        let client = builder.connect().await?;
        let table = match is_ordered {
            true => client.create_ordered_table(TABLE).await?,
            false => client.create_table(TABLE).await?,
        };
        let map = client.tablet_map().await?;
        let tablet = map.first().and_then(|table| table.tablets.first());
        let tablet = *tablet.ok_or("the table has no tablet")?;
        let victim = cluster.pid_of_server(tablet.owner.0);
        let store = Self {
            table,
            is_ordered,
            hasher: client.key_hasher(),
            client,
            program: cluster.up.binary.path().to_owned(),
            status: format!("status --coordinators {}", cluster.up.coordinators.join(",")),
            tablet,
            victim: victim.ok_or("`up` has not announced the tablet's owner")?,
        };
        Ok((store, (cluster, frames)))
    }
}

impl FailingStore for FailingRamkeep {
    fn victim(&self) -> u32 {
        self.victim
    }

    fn is_of_victim(&self, key: &str) -> bool {
        let hash = self.hasher.hash(self.tablet.table, key.as_bytes());
        (self.tablet.first..=self.tablet.last).contains(&hash)
    }

    async fn read(&self, key: &str) -> BenchResult<bool> {
        if self.is_ordered && self.is_of_victim(key) {
            return Ok(self.table.range(key..=key).next().await.transpose()?.is_some());
        }
        Ok(self.table.read(key).await?.is_some())
    }

    async fn write(&self, key: &str, value: &[u8]) -> BenchResult<()> {
        Ok(self.table.write(key, value).await.map(drop)?)
    }

    async fn write_all(&self, keys: Vec<String>, value: &[u8]) -> BenchResult<()> {
        let items = Vec::from_iter(keys.into_iter().map(|key| (key, value)));
        Ok(self
            .table
            .multi_write(&items)
            .await
            .into_iter()
            .try_for_each(|result| result.map(drop))?)
    }

    async fn until_prepared(&self) -> BenchResult<()> {
        let began = Instant::now();
        loop {
            let status = run(&self.program, &self.status)?;
            // A release without standbys has no such list.
            let mut all = status["standbys"].as_array().into_iter().flatten();
            let Some(own) = all.find(|standby| standby["master"] == self.tablet.owner.0) else {
                return Ok(());
            };
            match own["state"].as_str() {
                Some("off" | "not_needed") => return Ok(()),
                Some("ready") if own["behind"] == 0 => return Ok(()),
                _ if began.elapsed() < FAILOVER_TIMEOUT => sleep(STATUS_INTERVAL).await,
                _ => {
                    return Err(
                        format!("no standby is ready after {FAILOVER_TIMEOUT:?}: {own}").into()
                    );
                }
            }
        }
    }

    async fn until_copied(&self) -> BenchResult<bool> {
        let began = Instant::now();
        let mut is_adopted = false;
        while began.elapsed() < FAILOVER_TIMEOUT {
            let status = self.client.status().await?;
            let mut entries = status.servers.iter().map(|server| &server.entry);
            if entries.all(|entry| entry.server != self.tablet.owner || entry.recovered) {
                return Ok(is_adopted);
            }
            is_adopted |= status.tablets.iter().all(|some| some.owner != self.tablet.owner);
            sleep(POLL_INTERVAL).await;
        }
        Err(format!("the standby has not copied the data after {FAILOVER_TIMEOUT:?}").into())
    }
}
