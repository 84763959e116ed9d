//! Causes each event in a Ramkeep cluster, and waits as an operator would.

use std::ops::Range;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use ramkeep_benches::cluster::{FILL_ONLY, program, run};
use ramkeep_benches::directory::{as_word, on_disk};
use ramkeep_benches::region::EmulatedRegion;
use ramkeep_benches::{BenchResult, figure, median};
use ramkeep_client::{Client, PollMode, Table, Transport};
use ramkeep_cluster::Cluster;
use ramkeep_cluster::watch::state;
use ramkeep_command_runtime::cluster::plan::plan_cluster;
use ramkeep_command_runtime::{Global, Size, UpArgs};
use ramkeep_monitor::repair::DataAmount;
use ramkeep_wire::coordinator::{MasterStats, ServerState};
use ramkeep_wire::standby::RESTART_GRACE;
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::sleep;

use super::load::{RepairLoad, key};
use super::{EVENTS, Event, Goal, Measured, RepairArgs, VALUE_BYTES};

/// The first port. It lies below the ephemeral ones, so no connection takes that of a killed process.
const PORT: u16 = 16_400;
const MEMORY_PER_OBJECT: u64 = 180;
const MIN_MEMORY: u64 = 128 << 20;
/// The keys that show the end of an outage. So many reach every tablet.
const PROBES: u64 = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time for which the load runs before an event.
const WARM_UP: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(300);

/// The time until a goal, and that in which latencies count for it.
struct Span {
    goal: Goal,
    took: Duration,
    served: Range<Instant>,
}

impl Span {
    fn ending_now(goal: Goal, began: Instant, served: Instant) -> Self {
        Self { goal, took: began.elapsed(), served: served..Instant::now() }
    }
}

struct RepairBench<'a> {
    args: &'a RepairArgs,
    objects: u64,
    cluster: Cluster,
    /// The flags with which a command reaches the cluster.
    connect: String,
    table: Table,
    /// It outlives the cluster.
    _directory: TempDir,
}

/// Fills a new cluster, and measures all rounds on it.
pub(super) async fn measure(
    args: &RepairArgs,
    region: Option<&EmulatedRegion>,
) -> BenchResult<Vec<Measured>> {
    let mut bench = start(args, region).await?;
    let mut all = Vec::new();
    for round in 0..args.rounds as usize {
        for event in EVENTS {
            all.extend(bench.measure(event, round % 3).await?);
        }
    }
    bench.until_at_rest().await?;
    Ok(all)
}

/// The seconds of the outage after each kill of a server, and then the throughput.
pub(super) async fn outages_and_rate(args: &RepairArgs) -> BenchResult<(Vec<f64>, f64)> {
    let mut bench = start(args, None).await?;
    let mut outages = Vec::new();
    for victim in (0..3).cycle().take(args.rounds as usize) {
        bench.until_at_rest().await?;
        let mut load = bench.start_load();
        sleep(WARM_UP).await;
        let began = Instant::now();
        let spans = bench.lose_server(Event::Restart, victim).await?;
        outages.push((spans[0].served.start - began).as_secs_f64());
        load.finish().await?;
    }
    bench.until_at_rest().await?;
    let load = format!(
        "bench --keys {} --no-fill --workload a --clients 50 --depth 16 --seconds 3",
        args.objects
    );
    let rates = (0..args.rounds).map(|_| Ok(figure(&bench.run(&load)?, "/throughput_per_s")));
    Ok((outages, median(rates.collect::<BenchResult<Vec<f64>>>()?)))
}

/// The `--memory` of each server.
pub(super) fn memory(args: &RepairArgs) -> Size {
    args.memory.unwrap_or(Size(MIN_MEMORY.max(args.objects * MEMORY_PER_OBJECT)))
}

/// Starts a cluster, and fills it.
async fn start<'a>(
    args: &'a RepairArgs,
    region: Option<&EmulatedRegion>,
) -> BenchResult<RepairBench<'a>> {
    let objects = args.objects;
    let directory = on_disk(&args.data)?;
    let data = Some(directory.path().join("cluster"));
    let mut up =
        UpArgs { servers: 3, port: PORT, data, transport: Transport::Tcp, ..UpArgs::default() };
    up.memory = memory(args);
    up.disk.replica_memory = args.replica_memory.map(ramkeep_command_runtime::SizeOrAuto::Size);
    let hosts = region.map(|region| region.place(&mut up)).unwrap_or_default();
    let mut plan = plan_cluster(&up, &Global::default(), &hosts)?;
    for process in plan.coordinators.iter_mut().chain(&mut plan.servers) {
        process.program = Some(program()?);
    }
    let cluster = Cluster::start(plan, |_| {}).await?;

    let mut connect = format!("--transport tcp --coordinators {}", cluster.addresses.join(","));
    let mut builder = Client::builder().coordinators(cluster.addresses.clone());
    if let Some(certificate) = region.map(EmulatedRegion::certificate) {
        connect += &format!(" --certificate {}", as_word(&certificate)?);
        builder = builder.certificate(certificate);
    }
    let client = builder.transport(Transport::Tcp).poll_mode(PollMode::Never).connect().await?;
    let table = client.create_spread_table("bench").await?;
    let bench = RepairBench { args, objects, cluster, connect, table, _directory: directory };
    bench.run(&format!("bench --keys {objects} --value-size {VALUE_BYTES} {FILL_ONLY}"))?;
    Ok(bench)
}

/// The time that the model of `docs/sizing.md` gives, if each of the three masters has this `share`.
fn predict(goal: Goal, share: DataAmount, replicas: u8) -> Duration {
    match goal {
        Goal::Restarted | Goal::HasShareLate => share.move_time(replicas),
        Goal::Replaced => share.move_time(replicas).max(2 * share.copy_time()) + share.copy_time(),
        Goal::HasShare => Duration::ZERO,
        Goal::Copied => RESTART_GRACE + share.replay_time(replicas - 1),
        Goal::ReplacedLate | Goal::Snapshot => 3 * share.copy_time(),
        Goal::ServedCold => 3 * share.replay_time(replicas),
    }
}

impl RepairBench<'_> {
    async fn measure(&mut self, event: Event, victim: usize) -> BenchResult<Vec<Measured>> {
        let share = self.until_at_rest().await?;
        let mut load = self.start_load();
        sleep(WARM_UP).await;
        let spans = match event {
            Event::Snapshot => vec![self.snapshot()?],
            Event::Cold => vec![self.cold_start(&mut load).await?],
            _ => self.lose_server(event, victim).await?,
        };
        load.finish().await?;
        let replicas = self.cluster.leader().await?.status.settings.replicas;
        let measured = |Span { goal, took, served }| {
            let p99 = load.p99(&served);
            eprintln!("{goal:?} after {took:.1?}, with a p99 of {:.1?}", p99.unwrap_or_default());
            Measured { goal, took, predicted: predict(goal, share, replicas), p99 }
        };
        Ok(spans.into_iter().map(measured).collect())
    }

    fn start_load(&self) -> RepairLoad {
        RepairLoad::start(self.table.clone(), self.objects, self.args.tasks)
    }

    fn snapshot(&self) -> BenchResult<Span> {
        let directory = on_disk(&self.args.data)?;
        let began = Instant::now();
        self.run(&format!("snapshot create {}", as_word(directory.path())?))?;
        Ok(Span::ending_now(Goal::Snapshot, began, began))
    }

    /// The outage may outlast the clients' deadline, so the load runs again only after it.
    async fn cold_start(&mut self, load: &mut RepairLoad) -> BenchResult<Span> {
        load.finish().await?;
        self.cluster.kill_everything().await?;
        let began = Instant::now();
        self.cluster.restart_everything().await?;
        let served = until_served(self.table.clone(), self.objects).await?;
        *load = self.start_load();
        self.until_whole()?;
        sleep(WARM_UP).await;
        Ok(Span { goal: Goal::ServedCold, took: served - began, served: served..Instant::now() })
    }

    async fn lose_server(&mut self, event: Event, victim: usize) -> BenchResult<Vec<Span>> {
        let mut spans = Vec::new();
        let mut began = Instant::now();
        let id = self.cluster.kill_server(victim).await?;
        let outage = tokio::spawn(until_served(self.table.clone(), self.objects));
        // Removing the frames would keep the disk busy, which the loss of a machine does not.
        let lost = on_disk(&self.args.data)?;
        if event != Event::Restart {
            std::fs::rename(self.cluster.servers[victim].directory(), lost.path().join("frames"))?;
        }
        if event != Event::Late {
            self.cluster.servers[victim].restart().await?;
        }
        let mut served = outage.await??;
        if event == Event::Late {
            self.until("the standby has copied the data", async || {
                let servers = self.cluster.leader().await?.status.servers;
                Ok(servers.iter().all(|it| it.entry.server.0 != id || it.entry.recovered))
            })
            .await?;
            spans.push(Span::ending_now(Goal::Copied, began, served));
            began = Instant::now();
            served = began;
            self.cluster.servers[victim].restart().await?;
        }
        let (whole, has_share) = match event {
            Event::Restart => (Goal::Restarted, None),
            Event::Late => (Goal::ReplacedLate, Some(Goal::HasShareLate)),
            _ => (Goal::Replaced, Some(Goal::HasShare)),
        };
        self.until_whole()?;
        spans.push(Span::ending_now(whole, began, served));
        let began = Instant::now();
        self.until_even().await?;
        spans.extend(has_share.map(|goal| Span::ending_now(goal, began, began)));
        Ok(spans)
    }

    /// Waits for the masters to be even and have standbys. Checks that all objects and servers are still
    /// there, and returns the data of one master.
    async fn until_at_rest(&self) -> BenchResult<DataAmount> {
        self.until_even().await?;
        self.until("the standbys are ready", async || {
            let status = self.run("status")?;
            let masters = status["standbys"].as_array().ok_or("the status has no standbys")?;
            // In nearly full memory, no server has room for the index of a standby.
            let may_lack = self.args.memory.is_some();
            Ok(masters.iter().all(|master| match master["state"].as_str() {
                Some("ready" | "not_needed") => true,
                Some("missing") => may_lack,
                _ => false,
            }))
        })
        .await?;
        let status = self.cluster.leader().await?.status;
        let mut ids = self.cluster.servers.iter().map(|server| server.announcement.id);
        if let Some(id) = ids.find(|id| state(&status, *id) != Some(ServerState::Up)) {
            return Err(format!("the healthy server {id} was declared crashed").into());
        }
        let up = status.servers.iter().filter(|server| server.entry.state == ServerState::Up);
        let masters: Vec<MasterStats> =
            up.filter_map(|server| server.heartbeat.as_ref()?.master).collect();
        let objects: u64 = masters.iter().map(|master| master.objects).sum();
        if objects != self.objects {
            return Err(format!("the cluster has {objects} objects, not {}", self.objects).into());
        }
        let bytes: u64 = masters.iter().map(|master| master.live).sum();
        Ok(DataAmount { objects: objects / 3, bytes: bytes / 3 })
    }

    fn until_whole(&self) -> BenchResult<()> {
        self.run(&format!("status --wait-whole --servers 3 --deadline {}s", TIMEOUT.as_secs()))
            .map(drop)
    }

    async fn until_even(&self) -> BenchResult<()> {
        self.until("the masters are even", async || Ok(self.run("balance status")?["even"] == true))
            .await
    }

    async fn until(
        &self,
        what: &str,
        holds: impl AsyncFn() -> BenchResult<bool>,
    ) -> BenchResult<()> {
        let began = Instant::now();
        while !holds().await? {
            if began.elapsed() > TIMEOUT {
                return Err(format!("it has waited {TIMEOUT:?} until {what}").into());
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Runs a command. That blocks only this thread, and the load has another.
    fn run(&self, command: &str) -> BenchResult<Value> {
        run(&format!("{command} {}", self.connect))
    }
}

/// The time at which all tablets take writes again.
async fn until_served(table: Table, objects: u64) -> BenchResult<Instant> {
    let table = table.with_deadline(TIMEOUT);
    let probes =
        (0..PROBES.min(objects)).map(|number| table.write(key(number), [b'.'; VALUE_BYTES]));
    try_join_all(probes).await?;
    Ok(Instant::now())
}
