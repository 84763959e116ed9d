//! Transactions with two copies: the time of a commit beside that of a write, and transfers a second
//! beside redis with `WATCH`, `MULTI` and `WAIT 2`.
#![forbid(unsafe_code)]

mod crowds;
mod deadlines;
mod required_lock;
mod transfers;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, value_parser};
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::rounds::in_turns;
use ramkeep_benches::{BenchResult, end, median, print_head, redis, short};
use ramkeep_client::{Client, Table};

use crate::transfers::Bank;

/// Operations of each kind in a round of latencies.
const TIMED: usize = 4_000;
/// Before each of them, so that the decisions of the commit before it are out of the way.
const IDLE_DELAY: Duration = Duration::from_micros(200);
const VALUE: [u8; 100] = [b'.'; 100];

/// Measures commits and transfers. Needs redis-server on PATH.
#[derive(Debug, Parser)]
struct TransactionArgs {
    /// How all of Ramkeep's processes talk: tcp, as redis does, or shm
    #[arg(long, default_value = "tcp")]
    transport: String,
    /// Servers
    #[arg(long, default_value_t = 3)]
    servers: u32,
    /// Rounds, in which the stores take turns; the tables show medians over them
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Milliseconds of each turn of transfers
    #[arg(long, default_value_t = 1_000)]
    millis: u64,
    /// Measure only hot keys under a long and a short deadline, which needs no redis
    #[arg(long)]
    only_deadlines: bool,
    /// Measure only transactions that all require one lock
    #[arg(long)]
    only_lock: bool,
    /// Measure only 30 and 3,000 contenders for a lock and for a key, on one client and on this many
    #[arg(long, value_name = "CLIENTS", value_parser = value_parser!(u16).range(1..))]
    only_crowds: Option<u16>,
}

fn main() -> ExitCode {
    end("transactions", run(&TransactionArgs::parse()))
}

#[tokio::main(flavor = "current_thread")]
async fn run(args: &TransactionArgs) -> BenchResult<()> {
    let TransactionArgs { transport, servers, .. } = args;
    let flags = format!("--servers {servers} --transport {transport}");
    let cluster = BenchCluster::start_unchanged(None, &flags)?;
    let builder = Client::builder().coordinators(&cluster.up.coordinators);
    let builder = builder.transport(transport.parse()?);
    let turn = Duration::from_millis(args.millis);
    if let Some(clients) = args.only_crowds {
        return crowds::compare(&builder, clients.into(), turn * args.rounds).await;
    }
    let client = builder.connect().await?;
    let table = client.create_table("accounts").await?;
    if args.only_lock {
        return required_lock::compare(&client, &table, args.rounds, turn).await;
    }
    deadlines::compare(&client, &table, args.rounds, turn).await?;
    if args.only_deadlines {
        return Ok(());
    }
    latencies(&client, &table, args.rounds).await?;
    let (address, _processes) = redis::start(2)?;
    client.keep_together("together", true).await?;
    let together = Bank::Ramkeep(client.clone(), client.create_table("together").await?);
    let banks = [together, Bank::Ramkeep(client, table), Bank::Redis(address)];
    print_head(&[
        "transfers a second",
        "one master",
        "spread",
        "redis",
        "ratio",
        "spread",
        "fewest of a task over the mean",
    ]);
    for (accounts, tasks) in [(100_000, 1), (100_000, 50), (100_000, 500), (2, 50)] {
        let measure = async |bank: &Bank| bank.measure(accounts, tasks, turn).await;
        let rounds = in_turns(args.rounds, &banks, measure).await?;
        let rates = [0, 1, 2].map(|bank| rounds[bank].median(|round| round.rate));
        let ratios = [0, 1].map(|bank| format!("{:.2}", rates[bank] / rates[2])).join(" | ");
        let fairness = [0, 1, 2]
            .map(|bank| format!("{:.2}", rounds[bank].median(|round| round.fairness)))
            .join(", ");
        println!(
            "| {accounts} accounts, {tasks} tasks | {} | {ratios} | {fairness} |",
            rates.map(short).join(" | ")
        );
    }
    Ok(())
}

/// Pairs of keys whose masters differ.
async fn pairs(client: &Client, table: &Table) -> BenchResult<Vec<[String; 2]>> {
    let map = client.tablet_map().await?;
    let hasher = client.key_hasher();
    let tablets = &map.iter().find(|mapped| mapped.table == table.id()).ok_or("no table")?.tablets;
    let owner = |key: &String| {
        let hash = hasher.hash(table.id(), key.as_bytes());
        tablets.iter().find(|tablet| hash <= tablet.last).map(|tablet| tablet.owner)
    };
    let all = (0..).map(|number| [0, 1].map(|at| format!("pair{:016}", 2 * number + at)));
    Ok(all.filter(|[key, other]| owner(key) != owner(other)).take(TIMED).collect())
}

async fn latencies(client: &Client, table: &Table, rounds: u32) -> BenchResult<()> {
    let pairs = pairs(client, table).await?;
    print_head(&["median, us", "one write", "commit of two keys", "ratio"]);
    for (title, rest) in
        [("after an idle time", IDLE_DELAY), ("one after the other", Duration::ZERO)]
    {
        let all = in_turns(rounds, &[false, true], async |&commits| {
            let mut times = Vec::new();
            for pair in &pairs {
                let rested = Instant::now() + rest;
                while Instant::now() < rested {
                    table.read("rest").await?;
                }
                let began = Instant::now();
                if commits {
                    let mut transaction = client.transaction();
                    pair.iter().for_each(|key| transaction.write(table, key, VALUE));
                    transaction.commit().await?;
                } else {
                    table.write(&pair[0], VALUE).await?;
                }
                times.push(began.elapsed().as_secs_f64() * 1e6);
            }
            Ok(median(times))
        })
        .await?;
        let write = all[0].median(|time| *time);
        let commit = all[1].median(|time| *time);
        println!("| {title} | {write:.1} | {commit:.1} | {:.2} |", commit / write);
    }
    println!();
    Ok(())
}
