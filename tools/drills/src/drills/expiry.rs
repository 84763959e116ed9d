//! `drill expiry`: writes objects with a time to live and kills servers. No expired object may be
//! seen, and no live one may be lost. The drill and its servers read the same wall clock.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use clap::Args;
use paxos::rng::SplitMix;
use ramkeep_client::{Object, Table};
use ramkeep_command_runtime::{Failure, units};
use ramkeep_rpc::clock;
use ramkeep_wire::WallTime;

use crate::harness::background::{Background, Stop};
use crate::harness::flags::CommonFlags;
use crate::harness::report::{Report, facts};
use crate::harness::testbed::{Round, Testbed};
use crate::harness::workload::ClusterAccess;

/// Keys that expire.
const KEYS: usize = 2_000;
/// Keys that one pass changes. It then reads all keys.
const CHANGES: usize = 40;
/// Pause between two passes.
const PASS_INTERVAL: Duration = Duration::from_millis(100);
/// Upper bounds for a time to live, in milliseconds: below, near and above a recovery's time.
const TTLS: [u64; 4] = [1, 300, 3_000, 20_000];
/// Pause before each kill.
const KILL_INTERVAL: Duration = Duration::from_secs(5);

/// Flags of `drill expiry`.
#[derive(Clone, Debug, Args)]
pub struct ExpiryDrillArgs {
    /// Duration of the drill
    #[arg(long = "for", value_name = "TIME", default_value = "60s", value_parser = units::duration)]
    time: Duration,
    #[command(flatten)]
    common: CommonFlags,
}

impl ExpiryDrillArgs {
    /// Runs the drill.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        let setup = self.common.setup(0, self.common.size.0.max(1))?;
        let mut testbed = Testbed::begin("expiry", round, setup).await?;
        let access = testbed.access.clone();
        let seed = testbed.random.draw();
        let mut watcher = Background::start(move |stop| watch(access, seed, stop));
        let began = Instant::now();
        let mut killed = 0;
        while killed == 0 || began.elapsed() < self.time {
            tokio::time::sleep(KILL_INTERVAL.min(self.time)).await;
            let at = killed % testbed.cluster.servers.len();
            testbed.crash_and_restart(at).await?;
            killed += 1;
        }
        let counts = watcher.finish().await?;
        testbed.report.add(facts! {
            servers_killed: killed,
            living_reads: counts.living_reads,
            objects_expired: counts.expired,
        });
        testbed.report.check(facts! {
            expired_seen: counts.expired_seen,
            living_lost: counts.living_lost,
        });
        testbed.finish().await
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct ExpiryCounts {
    living_reads: u64,
    expired: u64,
    expired_seen: u64,
    living_lost: u64,
}

/// An object that has not been reported absent yet.
#[derive(Clone, Debug)]
struct TimedObject {
    value: [u8; 8],
    /// Bounds of the deadline, which the master set between the request and its response.
    deadline: RangeInclusive<WallTime>,
}

struct ExpiringKeys {
    table: Table,
    random: SplitMix,
    keys: Vec<String>,
    objects: Vec<Option<TimedObject>>,
    counts: ExpiryCounts,
}

/// Changes and checks the keys until stopped. The last pass begins after the last recovery.
async fn watch(access: ClusterAccess, seed: u64, stop: Stop) -> Result<ExpiryCounts, Failure> {
    let client = access.connect_for_recovery().await?;
    let mut all = ExpiringKeys {
        table: client.create_table("expiring").await?,
        random: SplitMix(seed),
        keys: (0..KEYS).map(|number| number.to_string()).collect(),
        objects: vec![None; KEYS],
        counts: ExpiryCounts::default(),
    };
    loop {
        let is_last = stop.is_set();
        for _ in 0..CHANGES {
            all.change_one().await?;
        }
        all.check().await?;
        if is_last {
            return Ok(all.counts);
        }
        tokio::time::sleep(PASS_INTERVAL).await;
    }
}

impl ExpiringKeys {
    fn below(&mut self, end: usize) -> usize {
        (self.random.draw() % end as u64) as usize
    }

    /// Writes a random key, or changes its time to live.
    async fn change_one(&mut self) -> Result<(), Failure> {
        let at = self.below(KEYS);
        let max = TTLS[self.below(TTLS.len())];
        let persists = self.below(4) == 0;
        let mut ttl = Duration::from_millis(self.random.draw() % max);
        let key = &self.keys[at];
        let asked = clock::wall();
        let value = if let Some(TimedObject { value, .. }) = self.objects[at] {
            let changed = if persists {
                ttl = Duration::MAX;
                self.table.persist(key).await?
            } else {
                self.table.expire(key, ttl).await?
            };
            let found = changed.map(|_| value);
            self.verify(at, asked, found.as_ref().map(|value| &value[..]));
            found
        } else {
            let value = self.random.draw().to_le_bytes();
            self.table.write_for(key, value, ttl).await?;
            Some(value)
        };
        let deadline = asked + ttl..=clock::wall() + ttl;
        self.objects[at] = value.map(|value| TimedObject { value, deadline });
        Ok(())
    }

    /// Reads or scans all keys.
    async fn check(&mut self) -> Result<(), Failure> {
        let asked = clock::wall();
        let found = match self.below(2) {
            0 => self.table.multi_read(&self.keys).await?,
            _ => self.scan().await?,
        };
        for (at, object) in found.iter().enumerate() {
            self.verify(at, asked, object.as_ref().map(|object| &object.value[..]));
        }
        Ok(())
    }

    async fn scan(&self) -> Result<Vec<Option<Object>>, Failure> {
        let mut scan = self.table.scan();
        let mut found = HashMap::new();
        while let Some((key, object)) = scan.next().await.transpose()? {
            found.insert(key, object);
        }
        let keys = self.keys.iter();
        Ok(keys.map(|key| found.remove(key.as_bytes())).collect())
    }

    /// Verifies the response to a request that was sent at `asked`.
    fn verify(&mut self, at: usize, asked: WallTime, found: Option<&[u8]>) {
        let counts = &mut self.counts;
        match (&self.objects[at], found) {
            (None, None) => {}
            (Some(known), Some(value)) if value == known.value && asked < *known.deadline.end() => {
                counts.living_reads += 1;
            }
            (_, Some(_)) => counts.expired_seen += 1,
            (Some(known), None) => {
                if clock::wall() < *known.deadline.start() {
                    counts.living_lost += 1;
                } else {
                    counts.expired += 1;
                }
                self.objects[at] = None;
            }
        }
    }
}
