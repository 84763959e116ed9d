//! Transactions that contend for keys: their rates, and how soon they recover from a burst.

mod loads;
mod shapes;

use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;

use clap::ValueEnum;
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::directory::{as_word, on_disk};
use ramkeep_benches::{BenchResult, cell, print_head, short};
use ramkeep_client::Client;

use self::loads::{BurstReport, burst, full_speed};
pub(crate) use self::shapes::Shape;
use self::shapes::Workload;

/// The numbers of tasks at full speed. The first gives the capacity.
const TASKS: [usize; 2] = [64, 1_000];

/// Measures one shape on one placement, and prints its row.
async fn measure(
    client: &Client,
    fronts: &[SocketAddr],
    shape: Shape,
    is_spread: bool,
) -> BenchResult<()> {
    let workload = Rc::new(Workload::open(client, fronts, shape, is_spread).await?);
    let few = workload.beside_background(full_speed(&workload, TASKS[0])).await?;
    let many = workload.beside_background(full_speed(&workload, TASKS[1])).await?;
    let BurstReport { p99_before, p99_after, rate_after, back_after } =
        workload.beside_background(burst(&workload, few / 2.0)).await??;
    let failed = workload.failures.get();
    let millis = [p99_before, p99_after].map(|time| cell(time.as_secs_f64() * 1e3, 1));
    println!(
        "| {} | {} | {} | {} | {} | {} | {} | {failed} |",
        shape.label(),
        if is_spread { "spread" } else { "one master" },
        short(few),
        short(many),
        [few / 2.0, rate_after].map(short).join(" / "),
        millis.join(" / "),
        back_after.map_or_else(|| "never".to_owned(), |time| cell(time.as_secs_f64(), 1)),
    );
    Rc::into_inner(workload).ok_or("a task is still running")?.close().await
}

/// Prints a row for each of these shapes on one master and spread, or for all shapes if none is named.
pub(crate) fn run(data: &Path, shapes: &[Shape]) -> BenchResult<()> {
    let runtime = tokio::runtime::LocalRuntime::new()?;
    let folder = on_disk(data)?;
    let flags = format!("--servers 3 --transport tcp --data {}/data", as_word(folder.path())?);
    let cluster = BenchCluster::start(&flags)?;
    let (_first, first) = cluster.start_beside("resp --transport tcp")?;
    let (_second, second) = cluster.start_beside("resp --transport tcp")?;
    let fronts = [first.address.parse()?, second.address.parse()?];
    let builder = Client::builder().coordinators(&cluster.up.coordinators);
    let client = runtime.block_on(builder.transport("tcp".parse()?).connect())?;
    print_head(
        "shape | table | 64 tasks, op/s | 1,000 tasks, op/s | fixed rate / after the burst, op/s | \
         p99 before / after, ms | back after, s | failed",
    );
    for shape in if shapes.is_empty() { Shape::value_variants() } else { shapes } {
        for is_spread in [false, true] {
            runtime.block_on(measure(&client, &fronts, *shape, is_spread))?;
        }
    }
    Ok(())
}
