//! A cluster with tables of each kind goes through ordinary life. Its placements and its throughput must last.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use ramkeep_benches::cluster::{FILL_ONLY, program};
use ramkeep_benches::directory::on_disk;
use ramkeep_benches::{BenchResult, figure, median, print_head, short};
use ramkeep_cluster::Cluster;
use ramkeep_command_runtime::cluster::plan::plan_cluster;
use ramkeep_command_runtime::{Global, Size, UpArgs};
use serde_json::Value;

/// The first port. It lies below the ephemeral ones, so no connection takes that of a stopped process.
const PORT: u16 = 16_500;
const MEMORY: Size = Size(256 << 20);
const SMALL_TABLES: usize = 12;
/// The flags of `ramkeep bench` for each kind of table. Two large ones exceed a quarter of a master.
const SMALL: &str = "--keys 5000";
const LARGE: &str = "--keys 250000";
const SPREAD: &str = "--keys 100000";
const ROLLING_RESTARTS: usize = 3;
const ROUNDS: usize = 5;
const TIMEOUT: Duration = Duration::from_secs(120);

/// The placement of each table and the number of its masters, by its name.
type Placements = BTreeMap<String, (String, usize)>;

struct AgeingCluster {
    cluster: Cluster,
}

pub(crate) fn run(data: &Path) -> BenchResult<()> {
    tokio::runtime::Runtime::new()?.block_on(measure(data))
}

async fn measure(data: &Path) -> BenchResult<()> {
    let directory = on_disk(data)?;
    let data = Some(directory.path().join("cluster"));
    let mut up = UpArgs { servers: 4, port: PORT, data, ..UpArgs::default() };
    up.memory = MEMORY;
    let mut plan = plan_cluster(&up, &Global::default(), &[])?;
    for process in plan.coordinators.iter_mut().chain(&mut plan.servers) {
        process.program = Some(program()?);
    }
    let fourth = plan.servers.pop().ok_or("no server is planned")?;
    let mut ageing = AgeingCluster { cluster: Cluster::start(plan, |_| {}).await? };
    ageing.fill()?;

    print_head("after | seconds until even | moves | tables on each master | other placements");
    let placements = ageing.report("the fill", None)?;
    let fresh = ageing.rates().await?;
    for round in 1..=ROLLING_RESTARTS {
        for server in 0..3 {
            ageing.cluster.servers[server].replace(Some(&program()?)).await?;
            ageing.until_whole()?;
        }
        ageing.report(&format!("rolling restart {round}"), Some(&placements))?;
    }
    let killed = ageing.cluster.kill_server(0).await?;
    ageing.until("status", |status| {
        let mut servers = status["servers"].as_array().into_iter().flatten();
        servers.any(|server| server["id"] == killed && server["recovered"] == true)
    })?;
    ageing.cluster.servers[0].restart().await?;
    ageing.until_whole()?;
    ageing.report("a kill, and a late restart", Some(&placements))?;
    let joined = ageing.cluster.add_server(fourth).await?.id;
    ageing.run("status --wait-whole --servers 4")?;
    ageing.report("a join", None)?;
    ageing.run(&format!("drain {joined}"))?;
    ageing.cluster.servers[3].terminate().await;
    ageing.report("a join and a drain", Some(&placements))?;
    let aged = ageing.rates().await?;

    print_head("YCSB A, op/s | at the start | at the end | ratio");
    let loads = ["12 small tables at once", "3 large tables at once", "a spread table"];
    for ((load, fresh), aged) in loads.into_iter().zip(fresh).zip(aged) {
        println!("| {load} | {} | {} | {:.2} |", short(fresh), short(aged), aged / fresh);
    }
    ageing.cluster.stop().await;
    Ok(())
}

/// The flags for each table, in the groups that take their load together.
fn table_flags() -> [Vec<String>; 3] {
    let numbered = |name: &str, count: usize, flags: &str| {
        Vec::from_iter((0..count).map(|number| format!("--table {name}{number} {flags}")))
    };
    [
        numbered("small", SMALL_TABLES, SMALL),
        numbered("large", 3, LARGE),
        numbered("spread", 1, SPREAD),
    ]
}

impl AgeingCluster {
    fn fill(&self) -> BenchResult<()> {
        for command in ["create spread0", "spread spread0", "create cache", "evict cache all"] {
            self.run(&format!("table {command}"))?;
        }
        for flags in table_flags().concat().into_iter().chain([format!("--table cache {SPREAD}")]) {
            self.run(&format!("bench {flags} {FILL_ONLY}"))?;
        }
        Ok(())
    }

    /// Waits until the masters are even, prints a line on the layout, and returns the placements.
    fn report(&self, event: &str, expected: Option<&Placements>) -> BenchResult<Placements> {
        let began = Instant::now();
        let balance = self.until("balance status", |status| status["even"] == true)?;
        let seconds = began.elapsed().as_secs_f64();
        let moves =
            balance["moves"].as_array().and_then(|all| all.last()?["id"].as_u64()).unwrap_or(0);
        let mut placements = Placements::new();
        let mut kept = BTreeMap::<String, usize>::new();
        for table in self.run("table list")?["tables"].as_array().into_iter().flatten() {
            let owners = table["servers"].as_array().map_or(0, Vec::len);
            placements.insert(table["name"].to_string(), (table["placement"].to_string(), owners));
            if owners == 1 {
                *kept.entry(table["servers"].to_string()).or_default() += 1;
            }
        }
        let kept = Vec::from_iter(kept.values().map(usize::to_string)).join(", ");
        let expected = expected.unwrap_or(&placements);
        let others = placements.iter().filter(|(name, it)| expected.get(*name) != Some(it)).count();
        println!("| {event} | {seconds:.1} | {moves} | {kept} | {others} |");
        Ok(placements)
    }

    /// The median throughput of each group of tables, with one client for each table.
    async fn rates(&self) -> BenchResult<[f64; 3]> {
        let mut rounds = [const { Vec::new() }; 3];
        for _ in 0..ROUNDS {
            for (tables, rates) in table_flags().iter().zip(&mut rounds) {
                let clients = tables.iter().map(|flags| {
                    let load = self.command(&format!(
                        "bench {flags} --no-fill --seconds 2 --client-poll never"
                    ));
                    tokio::task::spawn_blocking(move || {
                        ramkeep_benches::cluster::run(&load).map_err(|it| it.to_string())
                    })
                });
                let reports: Result<Vec<Value>, String> =
                    try_join_all(clients).await?.into_iter().collect();
                rates.push(reports?.iter().map(|report| figure(report, "/throughput_per_s")).sum());
            }
        }
        Ok(rounds.map(median))
    }

    fn until_whole(&self) -> BenchResult<()> {
        self.run(&format!("status --wait-whole --servers 3 --deadline {}s", TIMEOUT.as_secs()))
            .map(drop)
    }

    /// Repeats a command until its output is as wanted.
    fn until(&self, command: &str, holds: impl Fn(&Value) -> bool) -> BenchResult<Value> {
        let began = Instant::now();
        loop {
            let output = self.run(command)?;
            if holds(&output) {
                return Ok(output);
            } else if began.elapsed() > TIMEOUT {
                return Err(format!("after {TIMEOUT:?}, `{command}` still says {output}").into());
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn command(&self, command: &str) -> String {
        format!("{command} --coordinators {}", self.cluster.addresses.join(","))
    }

    fn run(&self, command: &str) -> BenchResult<Value> {
        ramkeep_benches::cluster::run(&self.command(command))
    }
}
