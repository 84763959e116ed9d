//! The bytes that cross the network in a cold start. Each server has a boot id of its own, as on a machine of
//! its own, because the leader gives the servers of one machine few partitions.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Parser;
use ramkeep_benches::cluster::{FILL_ONLY, program, run};
use ramkeep_benches::directory::on_disk;
use ramkeep_benches::{BenchResult, figure, median, print_head, range};
use ramkeep_client::Transport;
use ramkeep_cluster::{Cluster, Planned};
use ramkeep_command_runtime::cluster::plan::plan_cluster;
use ramkeep_command_runtime::{Global, Size, UpArgs};
use serde_json::Value;

/// The first port. It lies below the ephemeral ones, so no connection takes that of a killed process.
const PORT: u16 = 16_600;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(120);
/// Mounts the file `$0` over the boot id, and runs the other arguments.
const WITH_BOOT_ID: &str = r#"mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@""#;

/// Kills all processes of a filled cluster, and starts them again. Needs root.
#[derive(Debug, Parser)]
pub(crate) struct ColdStartArgs {
    /// A directory on a disk
    data: PathBuf,
    /// The sizes of the clusters
    #[arg(long, value_delimiter = ',', default_value = "3,5,8")]
    machines: Vec<u32>,
    /// Objects with values of 100 bytes on each machine
    #[arg(long, default_value_t = 2_100_000)]
    objects: u64,
    #[arg(long, default_value = "420MiB")]
    memory: Size,
    #[arg(long, default_value_t = 3)]
    rounds: u32,
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run_rounds(args: &ColdStartArgs) -> BenchResult<()> {
    print_head("machines | until served, s | bytes for each live byte | range");
    for &machines in &args.machines {
        print_row(args, machines).await?;
    }
    Ok(())
}

async fn print_row(args: &ColdStartArgs, machines: u32) -> BenchResult<()> {
    let directory = on_disk(&args.data)?;
    let data = Some(directory.path().join("cluster"));
    let mut up = UpArgs {
        servers: machines,
        port: PORT,
        data,
        transport: Transport::Tcp,
        ..UpArgs::default()
    };
    up.memory = args.memory;
    let mut plan = plan_cluster(&up, &Global::default(), &[])?;
    for coordinator in &mut plan.coordinators {
        coordinator.program = Some(program()?);
    }
    for (number, server) in plan.servers.iter_mut().enumerate() {
        give_boot_id(server, &directory.path().join(format!("boot-{number}")))?;
    }
    let mut cluster = Cluster::start(plan, |_| {}).await?;
    let connect =
        format!("--transport tcp --deadline 5m --coordinators {}", cluster.addresses.join(","));
    let objects = args.objects * u64::from(machines);
    run(&format!("bench --spread --keys {objects} {FILL_ONLY} {connect}"))?;
    let mut seconds = Vec::new();
    let mut bytes = Vec::new();
    for _ in 0..args.rounds {
        let live = figure(&until_served(&connect, objects)?, "/memory/live");
        cluster.kill_everything().await?;
        let before = loopback_bytes()?;
        let began = Instant::now();
        cluster.restart_everything().await?;
        until_served(&connect, objects)?;
        seconds.push(began.elapsed().as_secs_f64());
        run(&format!("balance now {connect}"))?;
        bytes.push((loopback_bytes()? - before) / live);
        until_served(&connect, objects)?;
    }
    let range = range(&bytes, 2);
    println!("| {machines} | {:.1} | {:.2} | {range} |", median(seconds), median(bytes));
    Ok(())
}

/// Waits for a status with all objects and all their copies. Masters as full as these could not take over
/// from each other, so the cluster is never called whole.
fn until_served(connect: &str, objects: u64) -> BenchResult<Value> {
    let began = Instant::now();
    while began.elapsed() < TIMEOUT {
        let status = run(&format!("status {connect}")).unwrap_or_default();
        if status["memory"]["objects"] == objects
            && status["memory"]["under_replicated"] == 0
            && status["recoveries"].as_array().is_some_and(Vec::is_empty)
        {
            return Ok(status);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(format!("the cluster does not serve its {objects} objects").into())
}

fn give_boot_id(server: &mut Planned, file: &Path) -> BenchResult<()> {
    fs::write(file, fs::read("/proc/sys/kernel/random/uuid")?)?;
    let wrapper = ["--mount", "sh", "-c", WITH_BOOT_ID].map(OsString::from);
    server.arguments.splice(..0, wrapper.into_iter().chain([file.into(), program()?.into()]));
    server.program = Some("unshare".into());
    Ok(())
}

fn loopback_bytes() -> BenchResult<f64> {
    Ok(fs::read_to_string("/sys/class/net/lo/statistics/tx_bytes")?.trim().parse()?)
}
