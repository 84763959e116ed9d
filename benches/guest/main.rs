//! What the client costs the program around it: futures that rest, timers beside a loop of reads, a
//! deadline that cuts a large call off, and a large write in a crowd. Polling and
//! [`PollMode::Never`] take turns.
//!
//! `cargo build --release && cargo run --release -p ramkeep-benches --bin guest -- [tcp|unix|shm]`
#![forbid(unsafe_code)]

use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::stream::{self, FuturesUnordered, StreamExt};
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::{BenchResult, end, quantile};
use ramkeep_client::{Builder as Settings, Client, Error, PollMode, Table, Transport};
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

/// Reads of one run of a pattern.
const READS: usize = 2_000;
/// Runs of each mode, of which the median counts.
const TURNS: usize = 7;
const DEPTH: usize = 8;
const TICKS: usize = 300;
/// Timers are rounded up to milliseconds. This period meets every phase of that rounding.
const PERIOD: Duration = Duration::from_micros(1_010);

/// What a program does with its futures.
#[derive(Clone, Copy, Debug)]
enum Pattern {
    OneByOne,
    Buffered,
    Select,
    Join,
    Unordered,
    /// Not a time, but the 99th percentile of how late a timer of 1 ms is.
    TimerLateness,
}

fn main() -> ExitCode {
    end("guest", measure_all())
}

fn measure_all() -> BenchResult<()> {
    let transport = std::env::args().nth(1).map(|text| text.parse());
    let transport = transport.transpose()?.unwrap_or(Transport::Tcp);
    let shape = "--coordinators 1 --servers 1 --replicas 0";
    let cluster = BenchCluster::start(shape)?;
    let settings = Client::builder().coordinators(&cluster.up.coordinators).transport(transport);
    for workers in [0, 1, 2] {
        let mut builder = match workers {
            0 => Builder::new_current_thread(),
            _ => Builder::new_multi_thread(),
        };
        let runtime = builder.worker_threads(workers.max(1)).enable_all().build()?;
        println!("{workers} workers, in the main future");
        runtime.block_on(compare(settings.clone()))?;
        println!("{workers} workers, in a task");
        runtime.block_on(runtime.spawn(compare(settings.clone())))??;
    }
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let table = settings.connect().await?.create_table("t").await?;
        cut_off(&table).await;
        in_a_crowd(&table).await
    })
}

async fn compare(settings: Settings) -> BenchResult<()> {
    use Pattern::{Buffered, Join, OneByOne, Select, TimerLateness, Unordered};
    let mut tables = Vec::new();
    for mode in [PollMode::Adaptive, PollMode::Never] {
        let client = settings.clone().poll_mode(mode).connect().await?;
        tables.push(client.create_table("t").await?);
    }
    for pattern in [OneByOne, Buffered, Select, Join, Unordered, TimerLateness] {
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..TURNS {
            for (table, times) in tables.iter().zip(&mut times) {
                times.push(run(pattern, table).await?);
            }
        }
        let [polling, never] = times.map(|times| quantile(times, 0.5).as_secs_f64() * 1e3);
        let name = format!("{pattern:?}");
        let ratio = polling / never;
        println!("  {name:14} {polling:8.2} ms   never {never:8.2} ms   ratio {ratio:.2}");
    }
    Ok(())
}

/// Makes [`READS`] reads, and writes while their futures rest.
async fn run(pattern: Pattern, table: &Table) -> BenchResult<Duration> {
    let start = Instant::now();
    let read = |_| table.read("k");
    let write = || table.write("k", [b'v'; 100]);
    match pattern {
        Pattern::OneByOne => {
            for number in 0..READS {
                read(number).await?;
                write().await?;
            }
        }
        Pattern::Buffered => {
            let mut reads = stream::iter(0..READS).map(read).buffered(DEPTH);
            while reads.next().await.transpose()?.is_some() {
                write().await?;
            }
        }
        Pattern::Select => {
            for number in 0..READS {
                let mut reading = pin!(read(number));
                tokio::select! {
                    biased;
                    found = &mut reading => drop((found?, write().await?)),
                    () = async {} => drop((write().await?, reading.await?)),
                }
            }
        }
        Pattern::Join => {
            for _ in 0..READS / 4 {
                tokio::try_join!(read(0), read(1), read(2), read(3))?;
                write().await?;
            }
        }
        Pattern::Unordered => {
            let mut reads: FuturesUnordered<_> = (0..DEPTH).map(read).collect();
            for number in 0..READS {
                reads.next().await.transpose()?;
                reads.push(read(number));
                write().await?;
            }
        }
        Pattern::TimerLateness => return timer_lateness(table).await,
    }
    Ok(start.elapsed())
}

async fn timer_lateness(table: &Table) -> BenchResult<Duration> {
    let timer = tokio::spawn(async {
        let mut ticks = interval(PERIOD);
        let mut late = Vec::new();
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for _ in 0..TICKS {
            late.push(ticks.tick().await.elapsed());
        }
        late
    });
    while !timer.is_finished() {
        table.read("k").await?;
    }
    Ok(quantile(timer.await?, 0.99))
}

async fn cut_off(table: &Table) {
    let items: Vec<_> = (0..1_000_000_u32).map(|n| (n.to_le_bytes(), "v")).collect();
    let hasty = table.with_deadline(Duration::from_millis(50));
    let start = Instant::now();
    let results = hasty.multi_write(&items).await;
    let took = start.elapsed();
    let [maybe, unsent] = [true, false].map(|maybe_applied| {
        let late = Err(Error::Timeout { maybe_applied });
        results.iter().filter(|result| **result == late).count()
    });
    println!("a million writes in 50 ms: {took:.1?}, {maybe} maybe applied, {unsent} not sent");
}

async fn in_a_crowd(table: &Table) -> BenchResult<()> {
    let stop = Arc::new(AtomicBool::new(false));
    let mut tasks = JoinSet::new();
    for number in 0..10_000_u32 {
        let table = table.clone();
        let stop = stop.clone();
        tasks.spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                table.write([number as u8], &[1; 10_000]).await?;
            }
            Ok::<(), Error>(())
        });
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let value = vec![2; 1 << 20];
    let mut times = Vec::new();
    for _ in 0..TURNS {
        let start = Instant::now();
        table.write("large", &value).await?;
        times.push(start.elapsed());
    }
    stop.store(true, Ordering::Relaxed);
    tasks.join_all().await.into_iter().collect::<Result<(), _>>()?;
    let median = quantile(times, 0.5);
    println!("1 MiB among 10,000 tasks that write 10 kB: {median:.1?}");
    Ok(())
}
