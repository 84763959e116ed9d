//! Counts the round trips of commands, as their time divided by that of a round trip.
//!
//! Each machine is a network namespace with a link to a router, in which a thread delays the packets.

mod tcp;

use std::net::TcpStream;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use ramkeep_benches::region::EmulatedRegion;
use ramkeep_benches::resp::Connection;
use ramkeep_benches::{BenchResult, print_head, quantile};
use ramkeep_client::{Client, Table};
use ramkeep_command_runtime::network::LinkShape;
use tokio::time::sleep;

/// A round trip long enough to make computing time negligible.
const DISTANT: LinkShape = LinkShape { round_trip: Duration::from_millis(20), mbit: None };
/// Keys that are written first, so that every connection is open.
const WARM_UP_KEYS: usize = 24;
/// Single calls of which the median is taken.
const SINGLE_CALLS: usize = 7;
/// Pause before a single call, in which the work behind earlier calls ends.
const IDLE_DELAY: Duration = Duration::from_millis(100);
/// How long a call is repeated on one key.
const REPEATED: Duration = Duration::from_secs(1);
/// How long two fronts contend for one list. A short list stays one object meanwhile.
const CONTENDED: Duration = Duration::from_millis(2_500);
/// The contended lists, and the elements that they have at first.
const LISTS: [(&str, usize); 2] = [("short", 1), ("long", 1_000)];

#[derive(Clone, Copy, Debug)]
enum TimedCall {
    Read,
    Write,
    /// A transaction that reads and writes one key.
    Transaction,
    /// Commands that are sent together. `$` stands for the key, and `#` for the call's number.
    Redis(&'static [&'static str]),
}

const SET: TimedCall = TimedCall::Redis(&["SET $ #"]);
const HSET: TimedCall = TimedCall::Redis(&["HSET $ field #"]);
const LPUSH: TimedCall = TimedCall::Redis(&["LPUSH $ #"]);

/// The name of each row, the call that creates its keys, and the call that is timed.
const ROWS: [(&str, TimedCall, TimedCall); 11] = [
    ("native read", TimedCall::Write, TimedCall::Read),
    ("native write", TimedCall::Write, TimedCall::Write),
    ("native transaction that reads and writes one key", TimedCall::Write, TimedCall::Transaction),
    ("GET", SET, TimedCall::Redis(&["GET $"])),
    ("SET", SET, SET),
    ("HSET", HSET, HSET),
    ("LPUSH", LPUSH, LPUSH),
    ("EXPIRE", SET, TimedCall::Redis(&["EXPIRE $ 600"])),
    ("a pipeline of three SETs", SET, TimedCall::Redis(&["SET $ #", "SET $b #", "SET $c #"])),
    (
        "a pipeline of eight SETs",
        SET,
        TimedCall::Redis(&[
            "SET $ #", "SET $b #", "SET $c #", "SET $d #", "SET $e #", "SET $f #", "SET $g #",
            "SET $h #",
        ]),
    ),
    ("a pipeline of INCR and EXPIRE", SET, TimedCall::Redis(&["INCR $", "EXPIRE $ 600"])),
];

/// A native client, and a Redis client beside its front.
struct TripCaller {
    client: Client,
    table: Table,
    front: Connection,
}

// A network namespace belongs to a thread, so all tasks run on this one.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run() -> BenchResult<()> {
    let mut region = EmulatedRegion::make()?;
    let cluster = region.start(DISTANT, 2).await?;
    let round_trip = tcp::round_trip(&region.network)?;
    let trips = |time: Duration| time.div_duration_f64(round_trip);
    let client = region.connect(&cluster).await?;
    let table = client.create_table("trips").await?;
    let mut callers = Vec::new();
    for front in &cluster.fronts {
        let front = Connection::over(TcpStream::connect(front.address())?)?;
        let mut caller = TripCaller { client: client.clone(), table: table.clone(), front };
        let keys = Vec::from_iter((0..WARM_UP_KEYS).map(|number| format!("warm{number}")));
        caller.create(TimedCall::Write, &keys).await?;
        caller.create(SET, &keys).await?;
        callers.push(caller);
    }
    print_head("call | once, round trips | repeated on one key, round trips");
    let caller = &mut callers[0];
    for (row, (name, creation, call)) in ROWS.into_iter().enumerate() {
        let keys = Vec::from_iter((0..SINGLE_CALLS).map(|number| format!("key{row}.{number}")));
        caller.create(creation, &keys).await?;
        let single = trips(caller.single(call, &keys).await?);
        let repeated = trips(caller.repeated(call, &keys[0], REPEATED).await?);
        println!("| {name} | {single:.1} | {repeated:.1} |");
    }
    for (list, elements) in LISTS {
        callers[0].front.ask(&format!("LPUSH {list}{}", " 0".repeat(elements))).await?;
        let pushing = callers.iter_mut().map(|caller| caller.repeated(LPUSH, list, CONTENDED));
        let slower = trips(quantile(try_join_all(pushing).await?, 1.0));
        println!("| LPUSH on a {list} list, from the slower of two fronts | | {slower:.1} |");
    }
    Ok(())
}

impl TripCaller {
    async fn create(&mut self, call: TimedCall, keys: &[String]) -> BenchResult<()> {
        for key in keys {
            self.call(call, key, 0).await?;
        }
        Ok(())
    }

    /// The median time of one call on each key.
    async fn single(&mut self, call: TimedCall, keys: &[String]) -> BenchResult<Duration> {
        let mut times = Vec::new();
        for key in keys {
            sleep(IDLE_DELAY).await;
            let began = Instant::now();
            self.call(call, key, u32::MAX).await?;
            times.push(began.elapsed());
        }
        Ok(quantile(times, 0.5))
    }

    /// The mean time of calls that follow each other without a pause.
    async fn repeated(
        &mut self,
        call: TimedCall,
        key: &str,
        time: Duration,
    ) -> BenchResult<Duration> {
        let began = Instant::now();
        let mut calls = 0;
        while calls == 0 || began.elapsed() < time {
            self.call(call, key, calls).await?;
            calls += 1;
        }
        Ok(began.elapsed() / calls)
    }

    /// The value is `number`, so that each call changes its key.
    async fn call(&mut self, call: TimedCall, key: &str, number: u32) -> BenchResult<()> {
        let value = number.to_string();
        match call {
            TimedCall::Read => self.table.read(key).await.map(drop)?,
            TimedCall::Write => self.table.write(key, &value).await.map(drop)?,
            TimedCall::Transaction => {
                let committed = self.client.transact(async |transaction| {
                    transaction.read(&self.table, key).await?;
                    transaction.write(&self.table, key, &value);
                    Ok::<_, ramkeep_client::Error>(())
                });
                committed.await?;
            }
            TimedCall::Redis(commands) => {
                let commands = commands.iter().map(|command| command.replace('$', key));
                self.front.pipeline(commands.map(|command| command.replace('#', &value))).await?;
            }
        }
        Ok(())
    }
}
