//! A program that uses what the client and the testkit have gained in release 0.1.1.
//!
//! NEVER CHANGE THIS FILE. If it stops compiling or passing, programs of users do too.
//!
//! It names only `ramkeep_client`, `ramkeep_testkit`, `std` and `tokio`. Functions that nothing
//! calls need only compile.

use std::fmt::Debug;
use std::time::{Duration, SystemTime};

use ramkeep_client::blocking::{BlockingClient, BlockingTable};
use ramkeep_client::session::{CallId, ClientSession, NotStarted, OpId};
use ramkeep_client::{
    AccessChange, AnyOperation, Builder, Client, Counters, Error, NewValue, Object, Operation,
    Reject, RestoredObject, Rights, Scope, Table, TableId, Version, limits,
};
use ramkeep_testkit::{Cluster, ClusterBuilder};

/// A future that may be spawned.
fn send<F: Future + Send>(future: F) -> F {
    future
}

fn shared(_: &(impl Debug + Send + Sync + Unpin + 'static)) {}

const _: Duration = limits::WATCHDOG_PATIENCE;
const _: Error = Error::ClusterReplaced;

async fn from_the_environment() -> Result<BlockingClient, Error> {
    let _: Builder = Builder::from_env()?;
    let _: BlockingClient = BlockingClient::from_env()?;
    let client: Client = send(Client::from_env()).await?;
    Ok(BlockingClient::from(client))
}

/// Grants and revokes rights.
pub async fn access(client: &Client) -> Result<(), Error> {
    let (user, table) = (Some("alice".to_owned()), None::<TableId>);
    let change = AccessChange {
        scope: Scope { user, table },
        rights: Rights::READ.with(Rights::WRITE),
        granted: true,
    };
    assert!(client.change_access(change).await?.has(Rights::WRITE));
    let change = AccessChange {
        scope: Scope::default(),
        rights: Rights::ALL.without(Rights::ADMIN),
        granted: false,
    };
    assert_eq!(client.change_access(change).await?, Rights::ADMIN);
    assert_ne!("read,write".parse(), Ok(Rights::NONE));
    Ok(())
}

async fn testkit() -> Result<(), Error> {
    let builder: ClusterBuilder = ClusterBuilder::memory(Cluster::builder(), 64_u64 << 20);
    shared(&builder);
    let _: Cluster = send(ClusterBuilder::start(builder.clone())).await?;
    let _: Cluster = ClusterBuilder::start_blocking(ClusterBuilder::default())?;
    let _: Cluster = Cluster::start_blocking()?;
    let cluster: Cluster = send(Cluster::start()).await?;
    shared(&cluster);
    let _: Client = Cluster::client(&cluster);
    let _: BlockingClient = Cluster::blocking_client(&cluster);
    let _: Vec<String> = Cluster::coordinators(&cluster);
    let () = send(Cluster::crash_server(&cluster)).await?;
    Cluster::crash_server_blocking(&cluster)
}

fn errors_of_new_operations(feature: &'static str, removed: Version) -> [Error; 4] {
    [
        Error::NeedsUpgrade { feature },
        Error::IsACounter,
        Error::InvalidVersion,
        Error::BelowRemoval { removed },
    ]
}

fn restored() -> RestoredObject<'static> {
    fn plain(_: impl Copy + Debug + Eq + Send + Sync) {}
    let object = RestoredObject::new(NewValue::Counter(1), Version(7));
    plain(RestoredObject::first_of_its_key(object));
    RestoredObject::expiring_at(object, SystemTime::now())
}

async fn new_operations(table: &Table, ttl: Duration, reject: Reject) -> Result<(), Error> {
    let value = NewValue::Bytes(b"v");
    let _: Option<Object> = send(Table::touch(table, "k", ttl)).await?;
    let _: Version = send(Table::write_keeping_ttl(table, "k", "v")).await?;
    let _: Version = send(Table::put_keeping_ttl(table, "k", value, reject)).await?;
    let _: Option<Version> = send(Table::expire_with(table, "k", ttl, reject)).await?;
    let _: i64 = send(Table::increment_for(table, "k", 1_i64, ttl)).await?;
    let mut values = vec![vec![1_u8]];
    let change = |_: Option<&Object>| values.pop();
    let _: Option<Version> = send(Table::update::<Vec<u8>>(table, "k", change)).await?;
    let items = [("k", restored())];
    let _: Vec<Result<Version, Error>> = send(Table::multi_restore::<&str>(table, &items)).await;
    Ok(())
}

fn new_blocking_operations(
    table: &BlockingTable,
    ttl: Duration,
    reject: Reject,
) -> Result<(), Error> {
    let _: Option<Object> = BlockingTable::touch(table, "k", ttl)?;
    let _: Version = BlockingTable::write_keeping_ttl(table, "k", "v")?;
    let _: Version = BlockingTable::put_keeping_ttl(table, "k", NewValue::Bytes(b"v"), reject)?;
    let _: Option<Version> = BlockingTable::expire_with(table, "k", ttl, reject)?;
    let _: i64 = BlockingTable::increment_for(table, "k", 1_i64, ttl)?;
    let _: Option<Version> = BlockingTable::update(table, "k", |old| Some(old?.value.clone()))?;
    let _: Vec<Result<Version, Error>> = BlockingTable::multi_restore(table, &[("k", restored())]);
    Ok(())
}

fn any_operations<L: Clone>(session: &mut ClientSession<L>, call: CallId, table: TableId) {
    let (key, ttl, reject) = (&b"k"[..], Duration::ZERO, Reject::never());
    let (value, object) = (NewValue::Counter(1), restored());
    let all = [
        AnyOperation::Basic(Operation::Read { table, key }),
        AnyOperation::from(Operation::Read { table, key }),
        AnyOperation::ReadLater {
            table,
            key,
            pause: ttl,
        },
        AnyOperation::IncrementFor {
            table,
            key,
            delta: 1_i64,
            ttl,
        },
        AnyOperation::PutKeepingTtl {
            table,
            key,
            value,
            reject,
        },
        AnyOperation::Touch { table, key, ttl },
        AnyOperation::ExpireWith {
            table,
            key,
            ttl: Some(ttl),
            reject,
        },
        AnyOperation::Restore { table, key, object },
    ];
    shared(&all);
    let (now, mut begun) = (Default::default(), Vec::<Result<OpId, Error>>::new());
    let _: Result<OpId, NotStarted> = ClientSession::begin_any(session, now, call, all[0], now);
    ClientSession::begin_many_any(session, now, call, all.into_iter(), now, &mut begun);
}

fn counters<L: Clone>(client: &Client, blocking: &BlockingClient, session: &ClientSession<L>) {
    let all: Counters = Client::counters(client)
        + BlockingClient::counters(blocking)
        + ClientSession::counters(session);
    let _: [u64; 3] = [all.retries, all.redirects, all.resends];
    let _: bool = all == Counters::default();
    shared(&all);
}

fn plain_names<L: Clone>(session: &mut ClientSession<L>) {
    let _: Option<(L, Vec<u8>)> = ClientSession::close_request(session);
    let _: Option<&str> = ClientSession::last_error(session);
    let _: bool = ClientSession::has_connect_requests(session);
    let _: Option<CallId> = ClientSession::choose_poller(session);
}

async fn transactions(client: &Client, table: &Table, ttl: Duration) -> Result<(), Error> {
    use ramkeep_client::{NewObject, Transaction};
    let value = NewValue::Counter(1);
    let mut tx: Transaction = Client::transaction(client);
    let _: Option<Object> = send(Transaction::read(&mut tx, table, "k")).await?;
    let _: Vec<Option<Object>> = send(Transaction::multi_read(&mut tx, table, &["k"])).await?;
    let _: i64 = send(Transaction::increment(&mut tx, table, "k", -1)).await?;
    let _: bool = send(Transaction::expire(&mut tx, table, "k", ttl)).await?;
    let _: bool = send(Transaction::persist(&mut tx, table, "k")).await?;
    let () = Transaction::write(&mut tx, table, "k", "v");
    let () = Transaction::write_for(&mut tx, table, "k", "v", ttl);
    let () = Transaction::put(&mut tx, table, "k", NewObject { value, ttl: None });
    let () = Transaction::put_keeping_ttl(&mut tx, table, "k", value);
    let () = Transaction::remove(&mut tx, table, "k");
    shared(&tx);
    let () = send(Transaction::commit(tx)).await?;
    let (keys, bytes) = (limits::MAX_TRANSACTION_KEYS, limits::MAX_TRANSACTION_BYTES);
    let _ = [Error::Conflict, Error::TransactionTooLarge { keys, bytes }];
    let _: u64 = client.counters().conflicts;
    send(Client::transact(client, async |tx| {
        tx.read(table, "k").await.map(drop)
    }))
    .await
}

fn blocking_transactions(client: &BlockingClient, table: &BlockingTable) -> Result<(), Error> {
    use ramkeep_client::NewObject;
    use ramkeep_client::blocking::BlockingTransaction;
    let (value, ttl) = (NewValue::Counter(1), Duration::ZERO);
    let mut tx: BlockingTransaction = BlockingClient::transaction(client);
    let _: Option<Object> = BlockingTransaction::read(&mut tx, table, "k")?;
    let _: Vec<Option<Object>> = BlockingTransaction::multi_read(&mut tx, table, &["k"])?;
    let _: i64 = BlockingTransaction::increment(&mut tx, table, "k", -1)?;
    let _: bool = BlockingTransaction::expire(&mut tx, table, "k", ttl)?;
    let _: bool = BlockingTransaction::persist(&mut tx, table, "k")?;
    let () = BlockingTransaction::write(&mut tx, table, "k", "v");
    let () = BlockingTransaction::write_for(&mut tx, table, "k", "v", ttl);
    let () = BlockingTransaction::put(&mut tx, table, "k", NewObject { value, ttl: None });
    let () = BlockingTransaction::put_keeping_ttl(&mut tx, table, "k", value);
    let () = BlockingTransaction::remove(&mut tx, table, "k");
    let () = BlockingTransaction::commit(tx)?;
    BlockingClient::transact(client, |tx| tx.read(table, "k").map(drop))
}

async fn ranges(client: &Client, bounds: impl ramkeep_client::Bounds) -> Result<(), Error> {
    use ramkeep_client::{IndexInfo, Range, RangePosition};
    let table: Table = send(Client::create_ordered_table(client, "t")).await?;
    let () = send(Table::create_index(&table, "i", "f")).await?;
    let () = send(Table::create_numeric_index(&table, "i", "f")).await?;
    let () = send(Table::drop_index(&table, "i")).await?;
    let _: bool = send(Table::is_ordered(&table)).await?;
    let all: Vec<IndexInfo> = send(Table::indexes(&table)).await?;
    let _: (&String, &String, bool) = (&all[0].name, &all[0].field, all[0].is_numeric);
    let _: [Range; 2] = [Table::prefix(&table, "k"), Table::find(&table, "i", "v")];
    let _: [Range; 2] = [Table::find_range(&table, "i", "a"..="b"), table.range(..)];
    let position: RangePosition = RangePosition::from_bytes("k");
    let range = Range::reverse(Table::range(&table, bounds.into_pair()));
    let mut range = Range::after(Range::limit(range, 1_u64), &position);
    let _: Option<Result<(_, Object), Error>> = send(Range::next(&mut range)).await;
    let _: Option<&[u8]> = Range::position(&range)
        .as_ref()
        .map(RangePosition::as_bytes);
    let _ = [
        Error::NotOrdered,
        Error::IndexNotFound,
        Error::NoRoomForIndex,
    ];
    Err(Error::InvalidIndex(String::new()))
}

fn blocking_ranges(client: &BlockingClient) -> Result<bool, Error> {
    use ramkeep_client::blocking::BlockingRange;
    use ramkeep_client::{IndexInfo, RangePosition};
    let table: BlockingTable = BlockingClient::create_ordered_table(client, "t")?;
    let () = BlockingTable::create_index(&table, "i", "f")?;
    let () = BlockingTable::create_numeric_index(&table, "i", "f")?;
    let () = BlockingTable::drop_index(&table, "i")?;
    let _: Vec<IndexInfo> = BlockingTable::indexes(&table)?;
    let _: BlockingRange = BlockingTable::prefix(&table, "k");
    let _: BlockingRange = BlockingTable::find(&table, "i", "v");
    let _: BlockingRange = BlockingTable::find_range(&table, "i", "a"..);
    let range = BlockingRange::reverse(BlockingTable::range(&table, .."k"));
    let position: Option<RangePosition> = BlockingRange::last_position(&range);
    let range = BlockingRange::after(BlockingRange::limit(range, 1_u64), &position.unwrap());
    let _: Vec<Result<(_, Object), Error>> = range.collect();
    BlockingTable::is_ordered(&table)
}
