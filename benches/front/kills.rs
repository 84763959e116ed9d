//! Increments, transfers and a queue, while servers are killed. No client sends a command again.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use clap::Args;
use futures_util::future::{join_all, try_join_all};
use ramkeep_benches::load::{BackgroundLoad, LoadLane};
use ramkeep_benches::resp::{Connection, Reply, ReplyExt};
use ramkeep_benches::{BenchResult, print_head};

use crate::ramkeep::FrontedCluster;
use crate::store::KilledStore;
use crate::valkey::SentinelGroup;

const COUNTERS: u64 = 64;
const ACCOUNTS: u64 = 32;
const CLIENTS: usize = 48;
/// How often a client of Valkey asks a sentinel for the primary.
const SENTINEL_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Flags of `kills`.
#[derive(Debug, Args)]
pub(crate) struct KillArgs {
    /// Increments that are answered, at least
    #[arg(long, default_value_t = 1_000_000)]
    increments: u64,
    /// Jobs that are pushed, at least. Blocked clients take them
    #[arg(long, default_value_t = 100_000)]
    jobs: u64,
    /// Servers to kill, one after the other
    #[arg(long, default_value_t = 20)]
    kills: u64,
    /// The same with a primary of Valkey, two replicas and three sentinels. Needs valkey-server on PATH
    #[arg(long)]
    valkey: bool,
}

/// What the clients were told.
#[derive(Debug, Default)]
struct Answers {
    increments: u64,
    transfers: u64,
    wrong_totals: u64,
    /// Commands that have got an error, or no reply.
    failed: u64,
    /// For each element, how often a push and a pop of it were answered.
    elements: BTreeMap<u64, [u32; 2]>,
    rounds: u64,
    is_over: bool,
}

fn number(reply: &Reply) -> BenchResult<Option<i64>> {
    Ok(reply.bytes()?.map(|digits| String::from_utf8_lossy(&digits).parse()).transpose()?)
}

async fn sum(connection: &Connection, name: &str, count: u64) -> BenchResult<i64> {
    let all = connection
        .ask(&format!("MGET{}", String::from_iter((0..count).map(|at| format!(" {name}{at}")))))
        .await?;
    all.items()?.iter().map(|item| Ok(number(item)?.unwrap_or(0))).sum()
}

/// One command of a client, whose number gives it its work.
async fn step(
    connection: &Connection,
    client: usize,
    answers: &RefCell<Answers>,
) -> BenchResult<()> {
    answers.borrow_mut().rounds += 1;
    let round = answers.borrow().rounds;
    match client {
        0..4 => {
            let [from, to] = [round, round / ACCOUNTS].map(|number| number % ACCOUNTS);
            let commands = [
                "MULTI".to_owned(),
                format!("DECRBY account{from} 5"),
                format!("INCRBY account{to} 5"),
                "EXEC".to_owned(),
            ];
            try_join_all(commands.iter().map(|command| connection.ask(command))).await?[3]
                .items()?;
            answers.borrow_mut().transfers += 1;
        }
        4 => {
            let total = sum(connection, "account", ACCOUNTS).await?;
            answers.borrow_mut().wrong_totals += u64::from(total != 0);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        5..9 => {
            number(&connection.ask(&format!("RPUSH queue {round}")).await?)?;
            answers.borrow_mut().elements.entry(round).or_default()[0] += 1;
        }
        9..17 => _ = pop(connection, answers).await?,
        _ => {
            number(&connection.ask(&format!("INCR counter{}", round % COUNTERS)).await?)?;
            answers.borrow_mut().increments += 1;
        }
    }
    Ok(())
}

/// Returns whether there was an element.
async fn pop(connection: &Connection, answers: &RefCell<Answers>) -> BenchResult<bool> {
    let element = match connection.ask("BLPOP queue 1").await? {
        Reply::Null | Reply::NullArray => None,
        reply => number(reply.items()?.last().ok_or("an empty reply")?)?,
    };
    if let Some(element) = element {
        answers.borrow_mut().elements.entry(element as u64).or_default()[1] += 1;
    }
    Ok(element.is_some())
}

fn open(address: SocketAddr) -> BenchResult<Connection> {
    Connection::over(std::net::TcpStream::connect(address)?)
}

/// Sends commands until one fails, the store has another address, or the drill is over.
async fn converse(
    store: &impl KilledStore,
    client: usize,
    answers: &RefCell<Answers>,
    lane: &LoadLane,
) -> BenchResult<()> {
    let address = store.address(client).await?;
    let connection = open(address)?;
    while !answers.borrow().is_over && store.address(client).await? == address {
        let began = Instant::now();
        while began.elapsed() < SENTINEL_POLL_INTERVAL {
            let result = step(&connection, client, answers).await;
            result.inspect_err(|_| answers.borrow_mut().failed += 1)?;
            lane.answered();
        }
    }
    Ok(())
}

async fn work(store: &impl KilledStore, client: usize, answers: &RefCell<Answers>, lane: LoadLane) {
    while !answers.borrow().is_over {
        if converse(store, client, answers, &lane).await.is_err() {
            tokio::time::sleep(SENTINEL_POLL_INTERVAL).await;
        }
    }
}

/// Prints a row. Returns whether everything has run exactly once.
async fn drill(name: &str, store: &impl KilledStore, args: &KillArgs) -> BenchResult<bool> {
    let answers = RefCell::new(Answers::default());
    let killing = async {
        for done in 0..=args.kills {
            let goal = answers.borrow().increments + args.increments.div_ceil(args.kills + 1);
            let jobs = || answers.borrow().elements.len() as u64;
            let job_goal = jobs() + args.jobs.div_ceil(args.kills + 1);
            while answers.borrow().increments < goal || jobs() < job_goal {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            if done < args.kills {
                store.kill().await?;
            }
        }
        BenchResult::Ok(())
    };
    let killing = async {
        let outcome = killing.await;
        answers.borrow_mut().is_over = true;
        outcome
    };
    // Every client ends by itself, so that no command is left without its answer.
    let mut load = BackgroundLoad::default();
    let clients = join_all((0..CLIENTS).map(|client| work(store, client, &answers, load.lane())));
    let (killed, _) = tokio::join!(killing, clients);
    killed?;
    let connection = open(store.address(0).await?)?;
    while pop(&connection, &answers).await? {}
    let counted = sum(&connection, "counter", COUNTERS).await?;
    let total = sum(&connection, "account", ACCOUNTS).await?;
    let Answers { increments, transfers, wrong_totals, failed, elements, .. } =
        answers.into_inner();
    let off = counted - increments as i64;
    let wrong = wrong_totals + u64::from(total != 0);
    let pushed = elements.len();
    let [lost, twice] = [0..1, 2..u32::MAX]
        .map(|pops| elements.values().filter(|counts| pops.contains(&counts[1])).count());
    println!(
        "| {name} | {increments} | {off:+} | {transfers} | {wrong} | {pushed} | {lost}, {twice} | {failed} | {:.2} |",
        load.take_waits()?.longest_ms / 1e3
    );
    Ok(off == 0 && wrong + failed == 0 && lost + twice == 0)
}

pub(crate) async fn run(args: &KillArgs) -> BenchResult<()> {
    print_head(&[
        "store",
        "INCRs answered",
        "the sum is off by",
        "transfers",
        "wrong totals",
        "pushed",
        "never popped, popped twice",
        "commands failed",
        "longest pause, s",
    ]);
    let is_exact = drill("Ramkeep", &FrontedCluster::start()?, args).await?;
    if args.valkey {
        drill("Valkey", &SentinelGroup::start().await?, args).await?;
    }
    Ok(is_exact.then_some(()).ok_or("Ramkeep has not run every command exactly once")?)
}
