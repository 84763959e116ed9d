//! A program that uses what the client and the testkit have gained in release 0.1.4.
//!
//! NEVER CHANGE THIS FILE. If it stops compiling or passing, programs of users do too.
//!
//! It names only `ramkeep_client`, `ramkeep_testkit`, `std` and `tokio`. Functions that nothing
//! calls need only compile.

use std::time::Duration;

use ramkeep_client::blocking::*;
use ramkeep_client::*;

async fn names(client: &Client, status: &ClusterStatus, table: &MappedTable) {
    let _: Result<Table, Error> = Client::open_table(client, "t").await;
    let _: fn(&BlockingClient, &str) -> Result<BlockingTable, Error> = BlockingClient::open_table;
    let _: fn(String) -> Error = Error::UnknownTable;
    let _: [usize; 3] = [limits::MAX_KEY, limits::MAX_VALUE, limits::MAX_TABLE_NAME];
    let ServerReport { entry: ServerEntry { server, state, .. }, .. } = status.servers[0];
    let _: (ServerId, ServerState, ShortageKind) = (server, state, status.shortages[0].kind);
    let _: (&[CoordinatorReport], &[RecoveryReport]) = (&status.coordinators, &status.recoveries);
    let _: (&Tablet, TabletState) = (&table.tablets[0], table.tablets[0].state);
}

async fn increments(table: &Table, blocking: &BlockingTable) {
    let _: Vec<Result<i64, Error>> = Table::multi_increment(table, &[("key", 1)]).await;
    let _: Vec<Result<i64, Error>> = BlockingTable::multi_increment(blocking, &[("key", 1)]);
}

type Found = Option<TypedObject<u8>>;

async fn typed(table: &Table, tx: &mut Transaction, time: Duration) -> Result<(), Error> {
    let view: &TypedTable<u8> = &Table::typed(table).clone();
    let _: Found = TypedTable::read(view, "key").await?;
    let _: Found = TypedTable::touch(view, "key", time).await?;
    let _: Vec<Found> = TypedTable::multi_read(view, &["key"]).await?;
    let _: Version = TypedTable::write(view, "key", &1).await?;
    let _: Version = TypedTable::write_for(view, "key", &1, time).await?;
    let _: Version = TypedTable::put(view, "key", &1, Some(time), Reject::never()).await?;
    let _: Version = TypedTable::put_keeping_ttl(view, "key", &1, Reject::never()).await?;
    let _: Option<Version> = TypedTable::update(view, "key", |old| old).await?;
    let _: Option<Version> = TypedTable::remove(view, "key").await?;
    let mut watch = TypedTable::watch(view, "key");
    let _: Option<Result<Found, Error>> = TypedWatch::next(&mut watch).await;
    let mut scan = TypedTable::scan(view);
    let _: (Bytes, TypedObject<u8>) = TypedEntries::next(&mut scan).await.unwrap()?;
    let range = TypedTable::entries(view, TypedTable::untyped(view).prefix("a"));
    let _: Option<RangePosition> = TypedEntries::position(&range);
    let tx = &mut Transaction::typed(tx, view);
    let _: Found = TypedTransaction::read(tx, "key").await?;
    let _: Vec<Found> = TypedTransaction::multi_read(tx, &["key"]).await?;
    let _: bool = TypedTransaction::update(tx, "key", |old| old).await?;
    TypedTransaction::remove(tx, "key");
    TypedTransaction::write(tx, "key", &1)?;
    TypedTransaction::write_for(tx, "key", &1, time)?;
    TypedTransaction::put_keeping_ttl(tx, "key", &1)
}

fn typed_blocking(
    table: &BlockingTable,
    tx: &mut BlockingTransaction,
    time: Duration,
) -> Result<(), Error> {
    let view: &BlockingTypedTable<u8> = &BlockingTable::typed(table).clone();
    let _: Found = BlockingTypedTable::read(view, "key")?;
    let _: Found = BlockingTypedTable::touch(view, "key", time)?;
    let _: Vec<Found> = BlockingTypedTable::multi_read(view, &["key"])?;
    let _: Version = BlockingTypedTable::write(view, "key", &1)?;
    let _: Version = BlockingTypedTable::write_for(view, "key", &1, time)?;
    let _: Version = BlockingTypedTable::put(view, "key", &1, Some(time), Reject::never())?;
    let _: Version = BlockingTypedTable::put_keeping_ttl(view, "key", &1, Reject::never())?;
    let _: Option<Version> = BlockingTypedTable::update(view, "key", |old| old)?;
    let _: Option<Version> = BlockingTypedTable::remove(view, "key")?;
    let mut watch = BlockingTypedTable::watch(view, "key");
    let _: Option<Result<Found, Error>> = BlockingTypedWatch::next_within(&mut watch, time);
    let mut scan = BlockingTypedTable::scan(view);
    let _: (Bytes, TypedObject<u8>) = BlockingEntries::next(&mut scan).unwrap()?;
    let range = BlockingTypedTable::entries(view, BlockingTypedTable::untyped(view).prefix("a"));
    let _: Option<RangePosition> = BlockingEntries::last_position(&range);
    let tx = &mut BlockingTransaction::typed(tx, view);
    let _: Found = BlockingTypedTransaction::read(tx, "key")?;
    let _: Vec<Found> = BlockingTypedTransaction::multi_read(tx, &["key"])?;
    let _: bool = BlockingTypedTransaction::update(tx, "key", |old| old)?;
    BlockingTypedTransaction::remove(tx, "key");
    BlockingTypedTransaction::write(tx, "key", &1)?;
    BlockingTypedTransaction::write_for(tx, "key", &1, time)?;
    BlockingTypedTransaction::put_keeping_ttl(tx, "key", &1)
}

fn typed_calls_can_be_spawned(table: Table, mut tx: Transaction) {
    tokio::spawn(async move { typed(&table, &mut tx, Duration::ZERO).await });
}

async fn membership(table: &Table, time: Duration) -> Result<(), Error> {
    let group: Group = Table::group(table, "name").clone();
    let own: Membership = Group::join(&group, "value", time).await?;
    let _: (u64, bool) = (Membership::id(&own), Membership::is_held(&own));
    Membership::set_value(&own, "value").await?;
    Membership::lost(&own).await;
    let _: bool = Membership::leave(own).await?;
    let Member { id, value, .. } = Group::members(&group).await?.remove(0);
    let _: (u64, Bytes) = (id, value);
    let mut watch = Group::watch(&group);
    let _: Option<Result<Vec<Member>, Error>> = GroupWatch::next(&mut watch).await;

    let election: Election = Table::election(table, "key").clone();
    let mut watch = Election::watch_leader(&election);
    let Leader { term, value, .. } = LeaderWatch::next(&mut watch).await.unwrap()?.unwrap();
    let _: (Option<u64>, Bytes) = (term, value);
    let guard = Election::campaign(&election, "value", time).await?;
    LockGuard::set_value(&guard, "value").await
}

fn membership_blocking(table: &BlockingTable, time: Duration) -> Result<(), Error> {
    let group: BlockingGroup = BlockingTable::group(table, "name").clone();
    let own: BlockingMembership = BlockingGroup::join(&group, "value", time)?;
    let _: (u64, bool) = (BlockingMembership::id(&own), BlockingMembership::is_held(&own));
    BlockingMembership::set_value(&own, "value")?;
    BlockingMembership::lost(&own);
    let _: bool = BlockingMembership::leave(own)?;
    let Member { id, value, .. } = BlockingGroup::members(&group)?.remove(0);
    let _: (u64, Bytes) = (id, value);
    let mut watch = BlockingGroup::watch(&group);
    let _: Option<Result<Vec<Member>, Error>> = BlockingGroupWatch::next_within(&mut watch, time);

    let election: BlockingElection = BlockingTable::election(table, "key").clone();
    let mut watch = BlockingElection::watch_leader(&election);
    let Leader { term, value, .. } =
        BlockingLeaderWatch::next_within(&mut watch, time).unwrap()?.unwrap();
    let _: (Option<u64>, Bytes) = (term, value);
    let guard = BlockingElection::campaign(&election, "value", time)?;
    BlockingLockGuard::set_value(&guard, "value")
}

fn members_can_be_spawned(table: Table) {
    let _: [usize; 2] = [limits::MAX_GROUP_MEMBERS, limits::MAX_GROUP_NAME];
    tokio::spawn(async move { membership(&table, Duration::ZERO).await });
}
