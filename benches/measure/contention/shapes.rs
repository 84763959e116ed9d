//! The transactions of each shape of contention.

use std::cell::{Cell, RefCell};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use clap::ValueEnum;
use ramkeep_benches::BenchResult;
use ramkeep_benches::resp::Connection;
use ramkeep_client::{Client, Error, LockGuard, Table, Transaction};
use tokio::sync::Semaphore;
use tokio::time::MissedTickBehavior;

const TENANT: &str = "tenant";
/// The keys of [`Shape::OwnKey`].
const TENANTS: u64 = 1_000;
const ACCOUNTS: usize = 10_000;
/// YCSB's exponent.
const ZIPF_EXPONENT: f64 = 0.99;
const FULL_STOCK: i64 = 1 << 40;
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// The long transaction reads this many accounts, computes for this time, and then changes one of them.
const LONG_READS: usize = 100;
const LONG_TIME: Duration = Duration::from_millis(50);
const LONG_INTERVAL: Duration = Duration::from_millis(400);
/// Short, so that each run has renewals.
const LOCK_TTL: Duration = Duration::from_secs(2);
/// The connections to both fronts together.
const CONNECTIONS: usize = 256;
/// Tabs stand for spaces, at which a command is split into its words.
const SCRIPT: &str =
    "if\tredis.call('GET',KEYS[1])\tthen\tredis.call('SET',KEYS[2],'done')\tend\treturn\t1";

/// A pattern of contention. All but the transfers also write a new key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Shape {
    OwnKey,
    Read,
    ReadWritten,
    Update,
    Add,
    Zipf,
    Long,
    RequireLock,
    Watch,
    Script,
}

impl Shape {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::OwnKey => "each reads its own key",
            Self::Read => "all read one key",
            Self::ReadWritten => "that key is written 10 times a second",
            Self::Update => "all update one key",
            Self::Add => "all `add_within` on one key",
            Self::Zipf => "transfers, Zipf",
            Self::Long => "transfers beside a long transaction",
            Self::RequireLock => "`require_lock`",
            Self::Watch => "`WATCH` and `MULTI`, two fronts",
            Self::Script => "a script, two fronts",
        }
    }

    fn uses_fronts(self) -> bool {
        matches!(self, Self::Watch | Self::Script)
    }
}

/// Connections that transactions take in turn, as from an application's pool.
struct ConnectionPool {
    idle: RefCell<Vec<Connection>>,
    free: Semaphore,
}

impl ConnectionPool {
    async fn open(fronts: &[SocketAddr], count: usize, db: u8) -> BenchResult<Self> {
        let mut idle = Vec::new();
        for front in fronts.iter().cycle().take(count) {
            let mut connection = Connection::over(TcpStream::connect(front)?)?;
            connection.ask(&format!("SELECT {db}")).await?;
            idle.push(connection);
        }
        Ok(Self { idle: idle.into(), free: Semaphore::new(count) })
    }

    async fn with(
        &self,
        work: impl AsyncFnOnce(&mut Connection) -> BenchResult<()>,
    ) -> BenchResult<()> {
        let _permit = self.free.acquire().await?;
        let mut connection = self.idle.borrow_mut().pop().ok_or("a permit has no connection")?;
        let result = work(&mut connection).await;
        self.idle.borrow_mut().insert(0, connection);
        result
    }
}

/// The tables and connections of one shape.
pub(super) struct Workload {
    shape: Shape,
    client: Client,
    /// The popular keys, which lie on one master.
    settings: Table,
    /// The receipts and the accounts. Fronts have the popular key here too.
    data: Table,
    guard: LockGuard,
    pool: ConnectionPool,
    /// For each account, the sum of the weights up to its own.
    weights: Vec<f64>,
    receipts: Cell<u64>,
    pub(super) failures: Cell<u64>,
}

impl Workload {
    pub(super) async fn open(
        client: &Client,
        fronts: &[SocketAddr],
        shape: Shape,
        is_spread: bool,
    ) -> BenchResult<Self> {
        let db = u8::from(is_spread);
        let name = format!("db{db}");
        client.keep_together("settings", true).await?;
        let settings = client.create_table("settings").await?;
        let data = if is_spread {
            client.create_spread_table(&name).await?
        } else {
            client.keep_together(&name, true).await?;
            client.create_table(&name).await?
        };
        let mut filling = client.transaction();
        (0..TENANTS)
            .for_each(|number| filling.write(&settings, format!("{TENANT}/{number}"), "settings"));
        filling.add(&settings, "stock", FULL_STOCK);
        filling.commit().await?;
        let exponent = if shape == Shape::Zipf { ZIPF_EXPONENT } else { 0.0 };
        let weights = (1..=ACCOUNTS).scan(0.0, |sum, rank| {
            *sum += (rank as f64).powf(-exponent);
            Some(*sum)
        });
        let workload = Self {
            shape,
            client: client.clone(),
            guard: settings.lock("leader", LOCK_TTL).await?,
            settings,
            data,
            pool: ConnectionPool::open(fronts, usize::from(shape.uses_fronts()) * CONNECTIONS, db)
                .await?,
            weights: weights.collect(),
            receipts: Cell::new(0),
            failures: Cell::new(0),
        };
        workload.write_popular_key().await?;
        Ok(workload)
    }

    pub(super) async fn close(self) -> BenchResult<()> {
        self.guard.release().await?;
        self.client.drop_table(self.data.name()).await?;
        Ok(self.client.drop_table(self.settings.name()).await?)
    }

    pub(super) async fn write_popular_key(&self) -> BenchResult<()> {
        if self.shape.uses_fronts() {
            let set = async |connection: &mut Connection| {
                connection.ask(&format!("SET {TENANT} settings")).await.map(drop)
            };
            return self.pool.with(set).await;
        }
        Ok(self.settings.write(TENANT, "settings").await.map(drop)?)
    }

    fn draw_account(&self) -> [u8; 8] {
        let drawn = fastrand::f64() * self.weights[ACCOUNTS - 1];
        (self.weights.partition_point(|sum| *sum < drawn) as u64).to_le_bytes()
    }

    /// Runs one transaction to its end. Returns whether it has committed. The first error is printed.
    pub(super) async fn transact(&self) -> bool {
        let Err(error) = self.try_transact().await else { return true };
        if self.failures.replace(self.failures.get() + 1) == 0 {
            eprintln!("measure: a transaction has failed: {error}");
        }
        false
    }

    async fn try_transact(&self) -> BenchResult<()> {
        let number = self.receipts.replace(self.receipts.get() + 1);
        let receipt = &format!("receipt/{number}");
        match self.shape {
            Shape::Watch => {
                self.pool.with(async |connection| watch_and_set(connection, receipt).await).await
            }
            Shape::Script => {
                let call = format!("EVAL {SCRIPT} 2 {TENANT} {receipt}");
                self.pool.with(async |connection| connection.ask(&call).await.map(drop)).await
            }
            Shape::Zipf | Shape::Long => {
                let accounts = [self.draw_account(), self.draw_account()];
                let transfer = self.client.transact(async |tx| {
                    tx.multi_read(&self.data, &accounts).await?;
                    tx.increment(&self.data, accounts[0], -1).await?;
                    tx.increment(&self.data, accounts[1], 1).await
                });
                Ok(transfer.await.map(drop)?)
            }
            _ => {
                let charge = self.client.transact(async |tx| {
                    self.use_popular_key(tx, number).await?;
                    tx.write(&self.data, receipt, "done");
                    Ok::<_, Error>(())
                });
                Ok(charge.await?)
            }
        }
    }

    async fn use_popular_key(&self, tx: &mut Transaction, number: u64) -> Result<(), Error> {
        let settings = &self.settings;
        match self.shape {
            Shape::OwnKey => {
                _ = tx.read(settings, format!("{TENANT}/{}", number % TENANTS)).await?;
            }
            Shape::Update => _ = tx.increment(settings, "stock", -1).await?,
            Shape::Add => tx.add_within(settings, "stock", -1, 0..),
            Shape::RequireLock => tx.require_lock(&self.guard),
            _ => _ = tx.read(settings, TENANT).await?,
        }
        Ok(())
    }

    async fn run_long_transaction(&self) -> BenchResult<()> {
        let accounts = Vec::from_iter((0..LONG_READS).map(|_| self.draw_account()));
        let long = self.client.transact(async |tx| {
            tx.multi_read(&self.data, &accounts).await?;
            tokio::time::sleep(LONG_TIME).await;
            tx.increment(&self.data, accounts[0], 1).await
        });
        Ok(long.await.map(drop)?)
    }

    /// Repeats the rare write or the long transaction, if the shape has one. Returns only if that fails.
    async fn run_background<T>(&self) -> BenchResult<T> {
        let mut turns = tokio::time::interval(if self.shape == Shape::Long {
            LONG_INTERVAL
        } else {
            WRITE_INTERVAL
        });
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            turns.tick().await;
            match self.shape {
                Shape::ReadWritten => self.write_popular_key().await?,
                Shape::Long => self.run_long_transaction().await?,
                _ => {}
            }
        }
    }

    pub(super) async fn beside_background<T>(
        &self,
        load: impl Future<Output = T>,
    ) -> BenchResult<T> {
        tokio::select! {
            result = load => Ok(result),
            failure = self.run_background() => failure,
        }
    }
}

async fn watch_and_set(connection: &mut Connection, receipt: &str) -> BenchResult<()> {
    loop {
        connection.pipeline([format!("WATCH {TENANT}"), format!("GET {TENANT}")]).await?;
        let commands = ["MULTI".to_owned(), format!("SET {receipt} done"), "EXEC".to_owned()];
        if connection.pipeline(commands).await?.pop().flatten().is_some() {
            return Ok(());
        }
    }
}
