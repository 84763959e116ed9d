//! How long the largest commands take, and how long the writes of other keys wait meanwhile.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::process::connect;
use ramkeep_benches::resp::{Connection, ReplyExt};
use ramkeep_benches::rounds::repeat;
use ramkeep_benches::{BenchResult, print_head, redis};

const KEYS: usize = 65_536;
const ROUNDS: u32 = 5;

fn millis(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e3
}

/// Runs a command on a runtime of its own, and returns its time.
fn time_of(address: SocketAddr, command: &str) -> BenchResult<f64> {
    let words = Vec::from_iter(command.split(' ').map(str::as_bytes));
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let connection = Connection::over(connect(address)?)?;
        let began = Instant::now();
        connection.call(&words).await?.bytes()?;
        Ok(millis(began))
    })
}

/// The time of a command, and the longest that a write at each of the `others` has taken meanwhile.
async fn beside(
    address: SocketAddr,
    command: String,
    others: [SocketAddr; 2],
) -> BenchResult<[f64; 3]> {
    let running = thread::spawn(move || time_of(address, &command));
    let longest = async |at: usize| {
        let connection = Connection::over(connect(others[at])?)?;
        let mut longest = 0.0_f64;
        for key in (0..100).cycle().take_while(|_| !running.is_finished()) {
            let began = Instant::now();
            connection.ask(&format!("INCR other{at}.{key}")).await?.bytes()?;
            longest = longest.max(millis(began));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        BenchResult::Ok(longest)
    };
    let (same, other) = tokio::try_join!(longest(0), longest(1))?;
    Ok([running.join().map_err(|_| "the command's thread has panicked")??, same, other])
}

pub(crate) async fn run() -> BenchResult<()> {
    let cluster = BenchCluster::start("--resp")?;
    let (_second, announced) = cluster.start_beside("resp")?;
    let fronts = [cluster.front()?, announced.address.parse()?];
    let (primary, _processes) = redis::start(2)?;
    let pairs = String::from_iter((0..KEYS).map(|key| format!(" {key:012} {key:0500}")));
    let keys = String::from_iter((0..KEYS).map(|key| format!(" {key:012}")));
    let commands = [
        ("MSET of 65,536 keys and 32 MiB", format!("MSET{pairs}")),
        ("DEL of those keys", format!("DEL{keys}")),
        ("SET of 16 MiB", format!("SET long {}", ".".repeat(16 << 20))),
        ("GET of 16 MiB", "GET long".to_owned()),
    ];
    let rounds = repeat(ROUNDS, async || {
        let mut rows = Vec::new();
        for (_, command) in &commands {
            let ours = beside(fronts[0], command.clone(), fronts).await?;
            rows.push([ours, beside(primary, command.clone(), [primary; 2]).await?].concat());
        }
        Ok(rows)
    })
    .await?;
    print_head(&[
        "ms",
        "Ramkeep",
        "longest wait at its front",
        "at another front",
        "redis",
        "longest wait",
    ]);
    for (row, (name, _)) in commands.iter().enumerate() {
        let cells = (0..5).map(|at| format!(" {:.0} |", rounds.median(|rows| rows[row][at])));
        println!("| {name} |{}", String::from_iter(cells));
    }
    Ok(())
}
