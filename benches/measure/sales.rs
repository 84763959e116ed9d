//! Sales that each take one from a stock and write one order, beside the same sale as a script on Redis.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::directory::{as_word, on_disk};
use ramkeep_benches::resp::Connection;
use ramkeep_benches::rounds::in_turns;
use ramkeep_benches::{BenchResult, median, print_head, redis, short};
use ramkeep_client::{Client, Error, Table};

const TASKS: u32 = 64;
const ROUNDS: u32 = 3;
const TURN: Duration = Duration::from_secs(1);
const FULL_STOCK: i64 = 1 << 40;
/// The sale in Lua. Tabs stand for spaces, at which a command is split into its words.
const SCRIPT: &str = "if\ttonumber(redis.call('GET',KEYS[1]))<1\tthen\treturn\t0\tend\t\
    redis.call('DECR',KEYS[1])\tredis.call('SET',KEYS[2],'sold')\treturn\t1";

/// How a sale is made.
#[derive(Clone, Copy)]
enum Seller<'a> {
    Add(&'a Table),
    Increment(&'a Table),
    /// With `waits`, `WAIT` follows the script, until both replicas have the sale.
    Script {
        primary: SocketAddr,
        waits: bool,
    },
}

/// The sales a second of all tasks, which share `stocks` stocks.
async fn measure(client: &Client, seller: Seller<'_>, stocks: u32) -> BenchResult<f64> {
    static ORDERS: AtomicU64 = AtomicU64::new(0);
    let began = Instant::now();
    let sell = async |task: u32| -> BenchResult<f64> {
        let stock = format!("stock/{}", task % stocks);
        let mut till = Till::open(client, seller, &stock).await?;
        let mut sales = 0.0;
        while began.elapsed() < TURN {
            till.sell(&stock, &format!("order/{}", ORDERS.fetch_add(1, Ordering::Relaxed))).await?;
            sales += 1.0;
        }
        Ok(sales)
    };
    let sales: f64 = try_join_all((0..TASKS).map(sell)).await?.into_iter().sum();
    Ok(sales / began.elapsed().as_secs_f64())
}

/// What one task sells with.
enum Till<'a> {
    Native { client: &'a Client, table: &'a Table, adds: bool },
    Redis { connection: Connection, script: String, waits: bool },
}

impl<'a> Till<'a> {
    /// Also fills the stock.
    async fn open(client: &'a Client, seller: Seller<'a>, stock: &str) -> BenchResult<Self> {
        match seller {
            Seller::Add(table) | Seller::Increment(table) => {
                table.increment(stock, FULL_STOCK).await?;
                Ok(Self::Native { client, table, adds: matches!(seller, Seller::Add(_)) })
            }
            Seller::Script { primary, waits } => {
                let mut connection = Connection::over(TcpStream::connect(primary)?)?;
                connection.ask(&format!("SET {stock} {FULL_STOCK}")).await?;
                let script = connection.ask(&format!("SCRIPT LOAD {SCRIPT}")).await?;
                Ok(Self::Redis { connection, script, waits })
            }
        }
    }

    async fn sell(&mut self, stock: &str, order: &str) -> BenchResult<()> {
        match self {
            &mut Self::Native { client, table, adds } => {
                let sale = client.transact(async |tx| {
                    if adds {
                        tx.add_within(table, stock, -1, 0..);
                    } else {
                        tx.increment(table, stock, -1).await?;
                    }
                    tx.write(table, order, "sold");
                    Ok::<_, Error>(())
                });
                Ok(sale.await?)
            }
            Self::Redis { connection, script, waits } => {
                let sale = format!("EVALSHA {script} 2 {stock} {order}");
                let wait = waits.then(|| "WAIT 2 0".to_owned());
                connection.pipeline([sale].into_iter().chain(wait)).await.map(drop)
            }
        }
    }
}

/// Prints the sales a second from one stock, and from a stock for each task.
pub(crate) fn run(data: &Path) -> BenchResult<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (primary, _processes) = redis::start()?;
    let folder = on_disk(data)?;
    let flags = format!("--servers 3 --transport tcp --data {}/data", as_word(folder.path())?);
    let cluster = BenchCluster::start(&flags)?;
    let builder = Client::builder().coordinators(&cluster.up.coordinators);
    let client = runtime.block_on(builder.transport("tcp".parse()?).connect())?;
    runtime.block_on(client.keep_together("whole", true))?;
    let whole = runtime.block_on(client.create_table("whole"))?;
    let spread = runtime.block_on(client.create_spread_table("spread"))?;
    print_head("sale | one stock, op/s | a stock each, op/s | ratio | conflicts");
    for (name, seller) in [
        ("`add_within`, one master", Seller::Add(&whole)),
        ("`increment`, one master", Seller::Increment(&whole)),
        ("`add_within`, spread", Seller::Add(&spread)),
        ("`increment`, spread", Seller::Increment(&spread)),
        ("Redis, a script and `WAIT`", Seller::Script { primary, waits: true }),
        ("Redis, a script alone", Seller::Script { primary, waits: false }),
    ] {
        let before = client.counters().conflicts;
        let all = in_turns(ROUNDS, &[1, TASKS], |stocks| {
            runtime.block_on(measure(&client, seller, *stocks))
        })?;
        let rates = [0, 1].map(|kind| median(all[kind].clone()));
        let conflicts = client.counters().conflicts - before;
        let ratio = rates[0] / rates[1];
        println!("| {name} | {} | {ratio:.2} | {conflicts} |", rates.map(short).join(" | "));
    }
    Ok(())
}
