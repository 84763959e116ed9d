//! The cost of small changes to large values: by their size, and beside redis.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use clap::Args;
use futures_util::future::try_join_all;
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::directory::as_word;
use ramkeep_benches::process::connect;
use ramkeep_benches::resp::{Connection, ReplyExt};
use ramkeep_benches::rounds::in_turns;
use ramkeep_benches::{BenchResult, median, print_head, redis, short};

/// The sizes of the values. The largest leaves room for the appends.
const SIZES: [(&str, usize); 7] = [
    ("100 B", 100),
    ("1 KB", 1_000),
    ("10 KB", 10_000),
    ("30 KB", 30_000),
    ("900 KB", 900_000),
    ("9 MB", 9_000_000),
    ("16 MiB", (16 << 20) - 4_096),
];
const ELEMENT_BYTES: usize = 100;
/// The rounds in which the sizes take turns, and the changes that are timed in each turn.
const ROUNDS: u32 = 15;
const CHANGES_PER_TURN: usize = 15;
/// For each type, the commands that are timed in turn. They keep a collection at its size, and the first also
/// fills it. `#` is the key, `@` an element, `&` that element's number and `%` a position.
const CHANGES: [&[&str]; 7] = [
    &["SETBIT # % 1"],
    &["APPEND # x"],
    &["HSET # % @"],
    &["RPUSH # @", "LPOP #"],
    &["SADD # @", "SREM # @"],
    &["ZADD # % @", "ZREM # @"],
    &["XADD # &-1 f @", "XDEL # &-1"],
];

/// Flags of the parts that use a disk.
#[derive(Debug, Args)]
pub(crate) struct DiskArgs {
    /// A folder on a disk, in which a temporary one is made
    #[arg(long, default_value = "target")]
    data: PathBuf,
    /// Further flags of `up`
    #[arg(long, default_value = "--servers 4", allow_hyphen_values = true)]
    up: String,
}

/// Flags of `sizes`.
#[derive(Debug, Args)]
pub(crate) struct SizeArgs {
    #[command(flatten)]
    disk: DiskArgs,
    /// Only the rows of this command
    #[arg(long)]
    only: Option<String>,
}

/// Runs `measure` on the fronts of a cluster in tmpfs, and of one on the disk with and without fast commits.
/// They keep changed strings in pieces.
async fn with_fronts(
    args: &DiskArgs,
    measure: impl AsyncFnOnce([SocketAddr; 3]) -> BenchResult<()>,
) -> BenchResult<()> {
    let folder = tempfile::tempdir_in(&args.data)?;
    let flags = &args.up;
    let in_tmpfs = BenchCluster::start_unchanged(None, flags)?;
    let on_disk = BenchCluster::start_unchanged(
        None,
        &format!("{flags} --data {}/data", as_word(folder.path())?),
    )?;
    let (_first, tmpfs) = in_tmpfs.start_beside("resp --string-pieces")?;
    let (_second, fast) = on_disk.start_beside("resp --string-pieces --fast-commits")?;
    let (_third, synced) = on_disk.start_beside("resp --string-pieces")?;
    measure([tmpfs.address.parse()?, fast.address.parse()?, synced.address.parse()?]).await
}

async fn change(
    front: &Connection,
    command: &str,
    size: usize,
    element: usize,
    position: usize,
) -> BenchResult<()> {
    let command = command
        .replace('#', &format!("value{size}"))
        .replace('&', &element.to_string())
        .replace('@', &format!("{element:0ELEMENT_BYTES$}"));
    front.ask(&command.replace('%', &position.to_string())).await?.bytes().map(drop)
}

/// Creates a value of this size, and returns the number of its positions.
async fn fill(front: &Connection, command: &str, size: usize) -> BenchResult<usize> {
    if !command.contains('@') {
        let key = format!("value{size}");
        front.call(&[b"SET", key.as_bytes(), &vec![0; size]]).await?.bytes()?;
        return Ok(8 * size);
    }
    let positions = size / ELEMENT_BYTES;
    for some in Vec::from_iter(0..positions).chunks(1_024) {
        try_join_all(some.iter().map(|at| change(front, command, size, *at, *at))).await?;
    }
    Ok(positions)
}

/// The median microseconds of the commands on a value of each size.
async fn time_changes(front: &Connection, commands: &[&str]) -> BenchResult<Vec<f64>> {
    let mut values = Vec::new();
    for (_, size) in SIZES {
        values.push((size, fill(front, commands[0], size).await?));
    }
    let mut numbers = 0_usize..;
    let rounds = in_turns(ROUNDS, &values, async |&(size, positions)| {
        let mut times = Vec::new();
        for number in numbers.by_ref().take(CHANGES_PER_TURN) {
            let position = number * 15_485_863 % positions;
            for command in commands {
                let began = Instant::now();
                change(front, command, size, positions + number, position).await?;
                times.push(began.elapsed().as_secs_f64() * 1e6);
            }
        }
        Ok(median(times))
    })
    .await?;
    Ok(rounds.iter().map(|series| series.median(|time| *time)).collect())
}

pub(crate) async fn of_sizes(args: &SizeArgs) -> BenchResult<()> {
    let only = args.only.as_deref().unwrap_or_default().to_uppercase();
    let is_chosen = |commands: &&[&str]| commands.iter().any(|command| command.starts_with(&only));
    if !CHANGES.iter().any(is_chosen) {
        return Err(format!("--only: no row has the command {only}").into());
    }
    print_head(
        &[&["median, us", "frames"][..], &SIZES.map(|(name, _)| name), &["worst ratio"]].concat(),
    );
    for commands in CHANGES.into_iter().filter(is_chosen) {
        let names = Vec::from_iter(commands.iter().filter_map(|command| command.split(' ').next()))
            .join(", ");
        with_fronts(&args.disk, async |fronts| {
            for (address, setup) in fronts.into_iter().zip(["tmpfs", "disk, fast commits", "disk"])
            {
                let front = Connection::over(connect(address)?)?;
                let times = time_changes(&front, commands).await?;
                front.ask("FLUSHDB").await?.bytes()?;
                await_empty(&front).await?;
                let worst = times.iter().copied().fold(0.0, f64::max) / times[0];
                let cells = Vec::from_iter(times.iter().map(|time| format!("{time:.0}")));
                println!("| {names} | {setup} | {} | {worst:.1} |", cells.join(" | "));
            }
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Waits until the parts of the last values are removed, so that this work disturbs no measurement.
async fn await_empty(front: &Connection) -> BenchResult<()> {
    for _ in 0..600 {
        if front.ask("INFO memory").await?.text()?.lines().any(|line| line == "used_memory:0") {
            return Ok(());
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    Err("the parts of a removed value stay".into())
}

/// The rate that `redis-benchmark` reports with these arguments.
fn benchmark(address: SocketAddr, arguments: &str) -> BenchResult<f64> {
    let mut command = Command::new("redis-benchmark");
    let done = command
        .args(["--csv", "-p", &address.port().to_string()])
        .args(arguments.split(' '))
        .output()?;
    let text = String::from_utf8(done.stdout)?;
    let rate =
        text.lines().nth(1).and_then(|row| row.split(',').nth(1)?.trim_matches('"').parse().ok());
    Ok(rate.ok_or_else(|| {
        format!("redis-benchmark has failed: {}", String::from_utf8_lossy(&done.stderr))
    })?)
}

pub(crate) async fn beside_redis(args: &DiskArgs) -> BenchResult<()> {
    let (primary, _processes) = redis::start(2)?;
    print_head(&[
        "op/s",
        "tmpfs",
        "disk, fast commits",
        "disk",
        "redis",
        "tmpfs over redis",
        "fast commits over tmpfs",
    ]);
    with_fronts(args, async |[in_tmpfs, fast, on_disk]| {
        let stores = [in_tmpfs, fast, on_disk, primary];
        for (name, load, command) in [
            (
                "HINCRBY, 3,000 fields, 1 client",
                "-c 1 -n 1500",
                "-r 3000 hincrby big f__rand_int__ 1",
            ),
            ("HSET, 20,000 fields, 50 clients", "-c 50 -n 15000", "-r 20000 -t hset"),
            ("ZADD, 20,000 members, 50 clients", "-c 50 -n 15000", "-r 20000 -t zadd"),
        ] {
            for address in [in_tmpfs, fast, primary] {
                benchmark(address, &format!("-P 16 -n 60000 {command}"))?;
            }
            let rounds = in_turns(5, &stores, async |address| {
                benchmark(*address, &format!("{load} {command}"))
            })
            .await?;
            let rates = [0, 1, 2, 3].map(|store| rounds[store].median(|rate| *rate));
            println!(
                "| {name} | {} | {:.2} | {:.2} |",
                rates.map(short).join(" | "),
                rates[0] / rates[3],
                rates[1] / rates[0]
            );
        }
        Ok(())
    })
    .await
}
