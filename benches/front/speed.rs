//! Rates of commands. The load sends prepared bytes and counts lines, so it takes little of the machine.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use futures_util::future::try_join_all;
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::rounds::in_turns;
use ramkeep_benches::{BenchResult, has_words, print_head, redis, short};
use ramkeep_cluster::blocking::Supervised;
use ramkeep_cluster::cpu_time;
use ramkeep_resp::protocol::write_request;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const KEYS: usize = 100_000;
/// Different pipelines that a connection sends in turn.
const PIPELINES: usize = 128;

/// One row of the table. A pipeline of writes ends with `WAIT 2 0`.
#[derive(Clone, Copy)]
struct FrontLoad {
    name: &'static str,
    /// `KEY` is drawn, and `VALUE` has 100 bytes.
    command: &'static str,
    /// Lines of the command's reply.
    lines: usize,
    connections: usize,
    /// Commands in a pipeline.
    depth: usize,
}

const LOADS: [FrontLoad; 10] = [
    FrontLoad { name: "get_c1_d1", command: "GET KEY", lines: 2, connections: 1, depth: 1 },
    FrontLoad { name: "get_c1_d100", command: "GET KEY", lines: 2, connections: 1, depth: 100 },
    FrontLoad { name: "get_c50_d1", command: "GET KEY", lines: 2, connections: 50, depth: 1 },
    FrontLoad { name: "get_c50_d16", command: "GET KEY", lines: 2, connections: 50, depth: 16 },
    FrontLoad { name: "set_c1_d1", command: "SET KEY VALUE", lines: 1, connections: 1, depth: 1 },
    FrontLoad {
        name: "set_c1_d100",
        command: "SET KEY VALUE",
        lines: 1,
        connections: 1,
        depth: 100,
    },
    FrontLoad {
        name: "set_c50_d16",
        command: "SET KEY VALUE",
        lines: 1,
        connections: 50,
        depth: 16,
    },
    FrontLoad {
        name: "hot_incr_c50_d1",
        command: "INCR counter",
        lines: 1,
        connections: 50,
        depth: 1,
    },
    FrontLoad {
        name: "hot_incr_c50_d16",
        command: "INCR counter",
        lines: 1,
        connections: 50,
        depth: 16,
    },
    FrontLoad {
        name: "hot_rpush_c50_d1",
        command: "RPUSH list x",
        lines: 1,
        connections: 50,
        depth: 1,
    },
];

/// Flags of `speed`.
#[derive(Debug, Args)]
pub(crate) struct SpeedArgs {
    /// Rounds, in which the stores take turns; the table shows medians over them
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Milliseconds of each turn
    #[arg(long, default_value_t = 500)]
    millis: u64,
    /// Only the loads with these words in their names
    #[arg(long, value_delimiter = ',')]
    test: Vec<String>,
    /// Further flags of `up`
    #[arg(long, default_value = "--servers 4", allow_hyphen_values = true)]
    up: String,
}

pub(crate) fn encode(command: &str, key: usize, out: &mut Vec<u8>) {
    let command = command
        .replace("KEY", &format!("user:profile{key:08x}"))
        .replace("VALUE", &".".repeat(100));
    write_request(&Vec::from_iter(command.split(' ')), out);
}

/// Sends a pipeline, and waits for this many lines. No error and no absent value is among them.
async fn exchange(
    stream: &mut TcpStream,
    pipeline: &[u8],
    lines: usize,
    buffer: &mut [u8],
) -> BenchResult<()> {
    stream.write_all(pipeline).await?;
    let mut seen = 0;
    while seen < lines {
        let read = stream.read(buffer).await?;
        let bytes = &buffer[..read];
        if bytes.is_empty() || bytes.contains(&b'-') {
            return Err(format!("unexpected reply {:?}", String::from_utf8_lossy(bytes)).into());
        }
        seen += bytes.iter().map(|byte| usize::from(*byte == b'\n')).sum::<usize>();
    }
    Ok(())
}

async fn open(address: SocketAddr) -> BenchResult<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Commands a second, and the microseconds of CPU time of these processes for each.
async fn measure(
    address: SocketAddr,
    pids: &[u32],
    load: FrontLoad,
    time: Duration,
) -> BenchResult<[f64; 2]> {
    let FrontLoad { command, lines, connections, depth, .. } = load;
    let waits = !command.starts_with("GET");
    let pipeline = |number: usize| {
        let mut out = Vec::new();
        (0..depth).for_each(|at| encode(command, (number * depth + at) * 7_919 % KEYS, &mut out));
        waits.then(|| encode("WAIT 2 0", 0, &mut out));
        out
    };
    let mut tasks = Vec::new();
    for first in (0..connections).map(|at| at * PIPELINES) {
        tasks
            .push((open(address).await?, Vec::from_iter((first..first + PIPELINES).map(pipeline))));
    }
    let began = Instant::now();
    let cpu = cpu_time(pids)?;
    let tasks = tasks.into_iter().map(|(mut stream, pipelines)| {
        tokio::spawn(async move {
            let mut buffer = vec![0; 16 << 10];
            let mut done = 0;
            for pipeline in pipelines.iter().cycle().take_while(|_| began.elapsed() < time) {
                exchange(&mut stream, pipeline, depth * lines + usize::from(waits), &mut buffer)
                    .await?;
                done += depth;
            }
            BenchResult::Ok(done)
        })
    });
    let done = try_join_all(tasks).await?.into_iter().sum::<BenchResult<usize>>()? as f64;
    Ok([done / began.elapsed().as_secs_f64(), (cpu_time(pids)? - cpu).as_secs_f64() * 1e6 / done])
}

/// Runs a command for each number below `count`, in pipelines.
async fn fill(address: SocketAddr, command: &str, count: usize) -> BenchResult<()> {
    let mut stream = open(address).await?;
    let mut buffer = vec![0; 16 << 10];
    for first in (0..count).step_by(200) {
        let keys = first..count.min(first + 200);
        let mut pipeline = Vec::new();
        keys.clone().for_each(|key| {
            encode(&command.replace("SCORE", &key.to_string()), key, &mut pipeline);
        });
        exchange(&mut stream, &pipeline, keys.len(), &mut buffer).await?;
    }
    Ok(())
}

pub(crate) async fn beside_redis(args: &SpeedArgs) -> BenchResult<()> {
    let flags = format!("--resp {}", args.up);
    let cluster = BenchCluster::start_unchanged(None, &flags)?;
    // Without balancing, a database is spread from its start, as a large one is.
    let spread = BenchCluster::start(&flags)?;
    let (primary, processes) = redis::start(2)?;
    let (unordered, announced) = spread.start_beside("resp --unordered-pipelines")?;
    let with_servers = |cluster: &BenchCluster, fronts| [cluster.pids("server"), fronts].concat();
    let stores = [
        (cluster.front()?, with_servers(&cluster, cluster.pids("resp"))),
        (spread.front()?, with_servers(&spread, spread.pids("resp"))),
        (announced.address.parse()?, with_servers(&spread, vec![unordered.pid()])),
        (primary, processes.iter().map(Supervised::pid).collect()),
    ];
    for (address, _) in &stores {
        fill(*address, "SET KEY VALUE", KEYS).await?;
    }
    print_head(&[
        "op/s (CPU us)",
        "Ramkeep",
        "spread",
        "spread, unordered",
        "redis",
        "ratio",
        "spread",
    ]);
    let is_chosen = |load: &FrontLoad| {
        args.test.is_empty() || args.test.iter().any(|words| has_words(load.name, words))
    };
    for load in LOADS.into_iter().filter(is_chosen) {
        let time = Duration::from_millis(args.millis);
        let rounds = in_turns(args.rounds, &stores, async |(address, pids)| {
            measure(*address, pids, load, time).await
        })
        .await?;
        let all =
            [0, 1, 2, 3].map(|store| [0, 1].map(|at| rounds[store].median(|round| round[at])));
        let cells = all.map(|[rate, cpu]| format!("{} ({cpu:.2})", short(rate)));
        let ratios = [0, 1].map(|store| format!("{:.2}", all[store][0] / all[3][0]));
        println!("| {} | {} | {} |", load.name, cells.join(" | "), ratios.join(" | "));
    }
    Ok(())
}
