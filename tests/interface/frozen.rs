//! A program that was written against `ramkeep-client` of d219275, and uses all its public items.
//!
//! NEVER CHANGE THIS FILE. If it stops compiling or passing, programs of users do too.
//!
//! It names only `ramkeep_client`, `std` and `tokio`. Types that the client shows but does not
//! export are used as far as inference reaches. Functions that nothing calls need only compile.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::task::Waker;
use std::time::Duration;

use ramkeep_client::blocking::{BlockingClient, BlockingScan, BlockingTable};
use ramkeep_client::session::{
    CallId, ClientSession, Connect, NotStarted, OpId, OpenConnection, Target,
};
use ramkeep_client::{
    Builder, Client, ClusterStatus, Error, MappedTable, NewObject, NewValue, Object, Operation,
    Outcome, Page, PollMode, Reject, Scan, ScanPosition, Table, TableId, TableInfo, Transport,
    Version, limits,
};

const HOUR: Duration = Duration::from_secs(3_600);

/// A value of whatever type is needed, in a function that is never called.
fn any<T>() -> T { unreachable!() }

/// A future that may be spawned.
fn send<F: Future + Send>(future: F) -> F { future }

fn data(_: &(impl Clone + Debug + Eq + Send + Sync)) {}
fn plain(_: impl Copy + Debug + Eq + Send + Sync) {}
fn counts(_: impl Copy + Debug + Default + Eq + Send + Sync) {}
fn id(_: impl Copy + Debug + Default + Display + Hash + Ord + Send + Sync) {}

/// Each type has these traits, and may move between threads and be shared by them.
macro_rules! have {
    ([$($traits:tt)*]: $($type:ty),*) => {{
        fn check<T: $($traits)* + Debug + Send + Unpin + 'static>() {}
        $(check::<$type>();)*
    }};
}

fn traits() {
    have!([Clone + Sync]: Client, Table, BlockingClient, BlockingTable);
    have!([Sized]: Scan);
    have!([Sync]: ClientSession<u8>);
    have!([Iterator]: BlockingScan);
    have!([Clone + Sync + UnwindSafe + RefUnwindSafe]: Builder, Operation<'static>);
    have!([Clone + Eq + Sync + UnwindSafe + RefUnwindSafe]:
        Object, NewObject<'static>, NewValue<'static>, Reject, Page, Outcome, ScanPosition, Error,
        TableInfo, TableId, Version, PollMode, Transport, ClusterStatus, MappedTable,
        CallId, OpId, Target, NotStarted, Connect, OpenConnection<u8>);
    have!([Copy]: NewObject<'static>, NewValue<'static>, Operation<'static>, Reject, PollMode);
    have!([Copy + Ord]: Transport);
    have!([Copy + Ord + Hash]: TableId, Version, CallId, OpId, Target);
    have!([Default]: Builder, Reject, ScanPosition, TableId, Version, PollMode, Transport, CallId);
    have!([Display]: TableId, Version, PollMode, Transport);
    have!([std::error::Error + From<Error>]: Error, NotStarted);
}

/// A program's own traits and conversions for the client's types.
trait Named {
    fn label(&self) -> String;
}

impl Named for Table {
    fn label(&self) -> String { self.name().to_owned() }
}

#[derive(Debug)]
struct OwnError(Error);

impl From<Error> for OwnError {
    fn from(error: Error) -> Self { Self(error) }
}

/// A key that is no string or slice, and cannot be sent or copied.
struct OwnKey(std::rc::Rc<[u8]>);

impl AsRef<[u8]> for OwnKey {
    fn as_ref(&self) -> &[u8] { &self.0 }
}

/// Checks what needs no cluster.
pub fn values() {
    const AT_LEAST: [(usize, usize); 7] = [
        (limits::MAX_PENDING, 1 << 16),
        (limits::MAX_PENDING_BYTES, 64 << 20),
        (limits::MAX_CONTROL, 1_024),
        (limits::MAX_CONNECTIONS_PER_SERVER, 64),
        (limits::MAX_COORDINATORS, 16),
        (limits::MAX_BATCH_BYTES, 1),
        (limits::MAX_LINK_UNSENT, 1),
    ];
    assert!(AT_LEAST.iter().all(|(limit, least)| limit >= least));
    const _: (Duration, u32) = (limits::WATCHDOG_ROUND, limits::WATCHDOG_YIELDS);
    assert_eq!(limits::DEFAULT_DEADLINE, Duration::from_secs(10));

    let (Version(version), TableId(table)): (Version, TableId) = (Version::next(Version(1)), TableId(3));
    assert_eq!((version, table), (2_u64, 3_u32));
    assert_eq!(format!("{} {}", Version(2), TableId(3)), "2 3");
    assert_eq!(Reject::default(), Reject::never());
    assert_eq!((PollMode::default(), Transport::default()), (PollMode::Adaptive, Transport::Shm));
    for text in ["adaptive", "always", "never"] {
        let mode: PollMode = text.parse().unwrap();
        let name = match mode {
            PollMode::Adaptive => "adaptive",
            PollMode::Always => "always",
            PollMode::Never => "never",
        };
        assert_eq!((name, mode.to_string().as_str()), (text, text));
    }
    for text in ["tcp", "unix", "shm"] {
        let transport: Transport = text.parse().unwrap();
        let name = match transport {
            Transport::Tcp => "tcp",
            Transport::Unix => "unix",
            Transport::Shm => "shm",
        };
        assert_eq!((name, transport.to_string().as_str()), (text, text));
    }
    let _: Box<dyn std::error::Error + Send + Sync> = "?".parse::<PollMode>().unwrap_err().into();
    let _: Box<dyn std::error::Error + Send + Sync> = "?".parse::<Transport>().unwrap_err().into();
}

/// Checks which errors are safe to repeat.
pub fn errors() {
    let safe = [
        Error::OutOfMemory,
        Error::NotEnoughBackups,
        Error::QuotaExceeded,
        Error::Timeout { maybe_applied: false },
        Error::Unavailable { reason: String::new() },
    ];
    let others = [
        Error::Rejected { version: Some(Version(1)) },
        Error::TableNotFound,
        Error::TooLarge,
        Error::EmptyKey,
        Error::InvalidTableName,
        Error::Denied,
        Error::NotACounter,
        Error::Overflow,
        Error::Crowded,
        Error::LimitReached(String::new()),
        Error::Timeout { maybe_applied: true },
        Error::KeyFile(String::new()),
        Error::Protocol(String::new()),
        Error::Config(String::new()),
    ];
    assert!(safe.iter().all(Error::is_safe_to_repeat));
    assert!(!others.iter().any(Error::is_safe_to_repeat));
}

/// Every way to name coordinators that the bounds allow.
async fn connecting<I: IntoIterator<Item: Into<String>>>(generic: [I; 3], owned: Vec<String>) {
    let [first, second, third] = generic;
    let _ = (Client::connect(first), Client::builder().coordinators(second));
    let _ = BlockingClient::connect(third);
    let _: Result<Client, Error> = send(Client::connect(["a:1", "b:2"])).await;
    let _ = (Client::connect(&owned), Client::connect(owned.iter()), Client::connect(Some("a:1")));
    let _ = Client::connect("a:1,b:2".split(','));
    let _ = Client::connect::<Vec<_>>("a:1,b:2".split(',').collect());
    let _ = Client::connect::<&[String]>(&owned);
    let _ = Client::builder().coordinators::<Vec<String>>(Default::default());
    let _ = tokio::spawn(Client::connect(owned));

    let builder: Builder = Builder::coordinators(Builder::default(), ["a:1"]);
    let builder: Builder = Builder::key_file(builder, "key").key_file(PathBuf::new());
    let builder: Builder = Builder::certificate(builder, Path::new("alice"));
    let builder: Builder = Builder::encrypt_everywhere(builder, true);
    let builder: Builder = Builder::insecure(builder, false);
    let builder: Builder = Builder::deadline(builder, HOUR);
    let builder: Builder = Builder::poll_mode(builder, PollMode::Never);
    let builder: Builder = Builder::transport(builder, Transport::Tcp);
    let builder: Builder = Builder::connections(builder, 2_usize);
    let _: Result<Client, Error> = send(Builder::connect(builder.clone())).await;
    let _: Result<BlockingClient, Error> = BlockingClient::connect_with(builder);
}

/// Uses the async client on an empty cluster.
pub async fn asynchronous(coordinators: Vec<String>) -> Result<(), Error> {
    let client: Client = Client::connect(coordinators).await?;
    let client: Client = Client::with_deadline(&client, Duration::from_secs(60));
    let made: Table = send(Client::create_table(&client, "t")).await?;
    let table: Table = send(Client::table(&client, "t")).await?;
    let table: Table = Table::with_deadline(&table, Duration::from_secs(60));
    let (name, id): (&str, TableId) = (Table::name(&table), Table::id(&table));
    assert_eq!((name, id), ("t", made.id()));
    one_at_a_time(&table).await?;
    many_at_a_time(&table).await?;

    let map: Vec<MappedTable> = send(Client::tablet_map(&client)).await?;
    let tables: Vec<TableInfo> = send(Client::tables(&client)).await?;
    let TableInfo { name, id, tablets } = tables[0].clone();
    assert_eq!(tablets, map[0].tablets.len());
    assert_eq!(tables, [TableInfo { name, id, tablets }]);
    let hash = Client::key_hasher(&client).hash(id, b"k");
    let has_key = map[0].tablets.iter().filter(|one| (one.first..=one.last).contains(&hash));
    assert_eq!(has_key.count(), 1);
    let _: ScanPosition = ScanPosition::sample(hash, hash.spot());
    let status: ClusterStatus = send(Client::status(&client)).await?;
    assert_eq!((status.tables, ClusterStatus::count_tablets(&status, |_| true)), (1, tablets));

    let () = send(Client::drop_table(&client, "t")).await?;
    assert_eq!(client.table("t").await.err(), Some(Error::TableNotFound));
    Ok(())
}

async fn one_at_a_time(table: &Table) -> Result<(), Error> {
    let first: Version = send(Table::write(table, "k", b"v")).await?;
    let found: Option<Object> = send(Table::read(table, String::from("k"))).await?;
    let expected = Object { value: "v".into(), version: first, ttl: None, is_counter: false };
    assert_eq!(found, Some(expected));

    let refused = Err(Error::Rejected { version: Some(first) });
    assert_eq!(send(Table::write_with(table, "k", "w", Reject::exists())).await, refused);
    let refused = Err(Error::Rejected { version: None });
    assert_eq!(table.write_with("none", "w", Reject::absent()).await, refused);
    assert!(table.write_with("k", "w", Reject::unless_version(first)).await? > first);

    let _: Version = send(Table::write_for(table, "k", vec![1], HOUR)).await?;
    let found = table.read("k").await?.unwrap();
    let NewObject { value, ttl } = NewObject::from(&found);
    assert!(value == NewValue::Bytes(&[1]) && ttl.is_some());
    let Object { value, version, ttl, is_counter } = found;
    let _: (&[u8], Vec<u8>, Version) = (&value, value.to_vec(), version);
    let _: (Option<Duration>, bool) = (ttl, is_counter);
    let persisted: Option<Version> = send(Table::persist(table, "k")).await?;
    assert_eq!(table.read("k").await?.unwrap().ttl, None);
    let expiring: Option<Version> = send(Table::expire(table, "k", HOUR)).await?;
    assert!(expiring > persisted);
    assert_eq!(send(Table::remove(table, "k")).await?, expiring);

    let five = NewObject { value: NewValue::Counter(5_i64), ttl: None };
    let _: Version = send(Table::put(table, "n", five, Reject::never())).await?;
    assert_eq!(send(Table::increment(table, "n", -7_i64)).await?, -2_i64);
    let found = table.read("n").await?.unwrap();
    assert_eq!(Object::counter(&found), Some(-2_i64));
    let removed = send(Table::remove_with(table, "n", Reject::absent())).await?;
    assert_eq!(removed, Some(found.version));
    Ok(())
}

async fn many_at_a_time(table: &Table) -> Result<(), Error> {
    let written: Vec<Result<Version, Error>> =
        send(Table::multi_write::<&str, &str>(table, &[("a", "1")])).await;
    let two = NewObject { value: NewValue::Bytes(b"2"), ttl: Some(HOUR) };
    let put: Vec<Result<Version, Error>> = send(Table::multi_put::<&str>(table, &[("b", two)])).await;
    let found: Vec<Option<Object>> = send(Table::multi_read::<&str>(table, &["b", "c", "a"])).await?;
    let versions: Vec<_> = found.iter().map(|one| Some(one.as_ref()?.version)).collect();
    assert_eq!(versions, [Some(put[0].clone()?), None, Some(written[0].clone()?)]);

    let (mut scan, mut keys): (Scan, Vec<Vec<u8>>) = (Table::scan(table), Vec::new());
    while let Some(entry) = send(Scan::next(&mut scan)).await {
        let (key, _): (_, Object) = entry?;
        keys.push(key.to_vec());
    }
    keys.sort();
    assert_eq!(keys, [b"a", b"b"]);
    let mut sample: Scan = Table::sample(table, "a");
    assert!(sample.next().await.is_some());
    let removed: Vec<Result<Option<Version>, Error>> =
        send(Table::multi_remove::<&str>(table, &["a", "c"])).await;
    assert_eq!(removed, [Ok(versions[2]), Ok(None)]);
    Ok(())
}

async fn own_types(table: Table, key: OwnKey) -> Result<(), OwnError> {
    table.write(&key, &key).await?;
    table.multi_read(&[key]).await?;
    Ok(())
}

/// Uses the blocking client on an empty cluster.
pub fn blocking(coordinators: Vec<String>) -> Result<(), Error> {
    let client: BlockingClient = BlockingClient::connect(coordinators)?;
    let client: BlockingClient = BlockingClient::with_deadline(&client, Duration::from_secs(60));
    let made: BlockingTable = BlockingClient::create_table(&client, "b")?;
    let table: BlockingTable = BlockingClient::table(&client, "b")?;
    let table: &BlockingTable = &BlockingTable::with_deadline(&table, Duration::from_secs(60));
    let (name, id): (&str, TableId) = (BlockingTable::name(table), BlockingTable::id(table));
    assert_eq!((name, id), ("b", made.id()));

    let one = NewObject { value: NewValue::Counter(1), ttl: None };
    let _: Version = BlockingTable::write(table, "k", "v")?;
    let _: Version = BlockingTable::write_with(table, "k", "v", Reject::absent())?;
    let _: Version = BlockingTable::write_for(table, "k", "v", HOUR)?;
    let _: Version = BlockingTable::put(table, "k", one, Reject::never())?;
    assert_eq!(BlockingTable::increment(table, "k", 1_i64)?, 2_i64);
    let _: Option<Version> = BlockingTable::expire(table, "k", HOUR)?;
    let last: Option<Version> = BlockingTable::persist(table, "k")?;
    let found: Option<Object> = BlockingTable::read(table, "k")?;
    assert_eq!(BlockingTable::multi_read(table, &["k"])?, [found]);
    assert_eq!(BlockingTable::remove_with(table, "k", Reject::absent())?, last);
    assert_eq!(BlockingTable::remove(table, "k")?, None);

    let _: Vec<Result<Version, Error>> = BlockingTable::multi_write(table, &[("a", "1")]);
    let _: Vec<Result<Version, Error>> = BlockingTable::multi_put(table, &[("b", one)]);
    let (scan, _): (BlockingScan, BlockingScan) = (BlockingTable::scan(table), BlockingTable::sample(table, "a"));
    assert_eq!(scan.collect::<Result<Vec<(_, Object)>, Error>>()?.len(), 2);
    let _: Vec<Result<Option<Version>, Error>> = BlockingTable::multi_remove(table, &["a"]);

    let _: Vec<TableInfo> = BlockingClient::tables(&client)?;
    let _: Vec<MappedTable> = BlockingClient::tablet_map(&client)?;
    let _: ClusterStatus = BlockingClient::status(&client)?;
    BlockingClient::drop_table(&client, "b")
}

async fn access(client: &Client, blocking: &BlockingClient) -> Result<(), Error> {
    let had = BlockingClient::change_access(blocking, any())?;
    let has = send(Client::change_access(client, any())).await?;
    counts(has);
    let _: (bool, String) = (has.with(had).without(had).has(had), has.to_string());
    Ok(())
}

fn operation(operation: Operation<'_>) -> Operation<'_> {
    match operation {
        Operation::Read { table, key } => Operation::Read { table, key },
        Operation::Write { table, key, value, reject } => Operation::Write { table, key, value, reject },
        Operation::Remove { table, key, reject } => Operation::Remove { table, key, reject },
        Operation::Increment { table, key, delta } => Operation::Increment { table, key, delta },
        Operation::Scan { table, from } => Operation::Scan { table, from },
        Operation::Put { table, key, object, reject } => Operation::Put { table, key, object, reject },
        Operation::Expire { table, key, ttl } => Operation::Expire { table, key, ttl },
    }
}

fn operations<'a>(table: TableId, key: &'a [u8], from: &'a ScanPosition) -> [Operation<'a>; 7] {
    let (reject, object): (Reject, NewObject<'a>) = any();
    let _: Result<&[u8], i64> = match object.value {
        NewValue::Bytes(bytes) => Ok(bytes),
        NewValue::Counter(number) => Err(number),
    };
    [
        Operation::Read { table, key },
        Operation::Write { table, key, value: key, reject },
        Operation::Remove { table, key, reject },
        Operation::Increment { table, key, delta: 1_i64 },
        Operation::Scan { table, from },
        Operation::Put { table, key, object, reject },
        Operation::Expire { table, key, ttl: Some(HOUR) },
    ]
}

fn outcome(outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::Read(object) => Outcome::Read(object as Option<Object>),
        Outcome::Written(version) => Outcome::Written(version as Version),
        Outcome::Removed(version) => Outcome::Removed(version as Option<Version>),
        Outcome::TtlSet(version) => Outcome::TtlSet(version as Option<Version>),
        Outcome::Incremented { value, version } => {
            let _: (i64, Version) = (value, version);
            Outcome::Incremented { value, version }
        }
        Outcome::Page(page) => {
            let Page { objects, next } = *page;
            let _: (&Vec<(_, Object)>, &[u8]) = (&objects, &objects[0].0);
            Outcome::Page(Box::new(Page { objects, next: next as Option<ScanPosition> }))
        }
        Outcome::Answer(answer) => Outcome::Answer(Box::new(*answer)),
    }
}

fn mapped_table(mapped: MappedTable) -> MappedTable {
    let MappedTable { table, name, tablets } = mapped;
    let _: (TableId, &String, &Vec<_>) = (table, &name, &tablets);
    let tablet = tablets[0];
    let _: (TableId, u64, u64, u64) = (tablet.table, tablet.first.0, tablet.last.0, tablet.owner.0);
    let _: (u64, u64, u32) = (tablet.takeover.0, tablet.takeover.segment().0, tablet.takeover.offset());
    let _: (u32, Option<_>) = (tablet.takeover.bytes_since(tablet.takeover), tablet.first.spot().next());
    let _ = (plain(tablet), plain(tablet.state), tablet.state < tablet.state);
    let _ = (counts(tablet.first), counts(tablet.takeover), id(tablet.owner));
    MappedTable { table, name, tablets }
}

fn cluster_status(status: ClusterStatus) -> ClusterStatus {
    let ClusterStatus {
        cluster, settings, leader, decided, coordinators, servers, tables, tablets, recoveries,
        losses, recovered, damaged, shortages,
    } = status;
    let _: ([u8; 16], u32, u64, usize) = (cluster.0, leader.0, decided, tables);
    let _ = (id(cluster), id(leader), data(&settings), plain(tablets[0]), plain(damaged[0]));
    let _: (u8, u32, u32) = (settings.replicas, settings.lease_us, settings.backup_wait_us);
    let _: [u32; 3] = [settings.heartbeat_us, settings.suspect_us, settings.segment_size];
    let _: [&Vec<_>; 2] = [&recoveries, &recovered];
    let _: (&Vec<_>, &Vec<_>, &Vec<_>) = (&coordinators, &servers, &tablets);
    let _: (&Vec<_>, &Vec<_>, &Vec<_>) = (&losses, &damaged, &shortages);

    let one = &coordinators[0];
    let _: (u32, &String, bool) = (one.peer.0, &one.address, one.member);
    let _: [Option<u64>; 2] = [one.decided, one.silent_us];
    let _: (u64, usize, ()) = (tablets[0].owner.0, tablets[0].count, plain(tablets[0].state));
    let _: [u64; 3] = [damaged[0].backup.0, damaged[0].master.0, damaged[0].segment.0];
    let one = &shortages[0];
    let _: (u64, bool, &String, ()) = (one.server.0, one.is_now, &one.text, plain(one.kind));
    let one = &recoveries[0];
    let _: (u64, &String, bool, u32, u64) = (one.master.0, &one.phase, one.stuck, one.tablets, one.since_us);
    let at = one.moments;
    let _: [Option<u64>; 5] = [at.fenced_us, at.end_us, at.planned_us, at.replayed_us, at.committed_us];
    let [loss, _] = [&losses[0].loss, one.missing.as_ref().unwrap()];
    let _: [u64; 4] = [losses[0].master.0, loss.dead[0].0, loss.segments[0].0, loss.tail.unwrap().0];
    let _ = (counts(at), data(one), data(loss), data(&losses), data(&shortages), data(&coordinators));
    ClusterStatus {
        cluster, settings, leader, decided, coordinators, servers, tables, tablets, recoveries,
        losses, recovered, damaged, shortages,
    }
}

fn server_report(status: &ClusterStatus) {
    let report = &status.servers[0];
    let (entry, suspected) = (&report.entry, report.suspected.and(report.suspected));
    let _: [u64; 3] = [suspected.reports, suspected.suspicions, suspected.probes];
    let _: (u64, u64) = (entry.server.0, entry.replaces.unwrap().0);
    let _: [bool; 3] = [entry.roles.master, entry.roles.backup, entry.recovered];
    let _: (&Vec<String>, &Option<String>) = (&entry.addresses, &entry.name);
    let _ = (data(report), data(entry), plain(entry.roles), plain(entry.state), counts(suspected));

    let beat = report.heartbeat.as_ref().unwrap();
    let _: [u64; 4] = [beat.server.0, beat.list.0, beat.clients.unwrap().0, beat.resident];
    let (segment, epoch) = beat.floor.unwrap();
    let _: (u64, u32, bool, bool) = (segment.0, epoch.0, beat.ready, beat.damaged == status.damaged);
    let held = beat.tries[0];
    let _: (u64, u32, u64) = (held.id.master.0, held.id.attempt, held.takeover.unwrap().0);
    let _ = (data(beat), id(beat.list), id(segment), id(epoch), plain(held));

    let master = beat.master.unwrap().and(Default::default());
    let _: [u64; 5] = [master.memory, master.used, master.live, master.reserved, master.index];
    let _: [u64; 4] = [master.objects, master.payload, master.room, master.unused];
    let _: [u64; 5] = [master.tombstones, master.results, master.free(), master.reclaimable(), master.takes()];
    let _: [u32; 3] = [master.segments, master.under_replicated, master.rotten];
    let cleaning = master.cleaning.and(Default::default());
    let _: [u64; 5] = [cleaning.written, cleaning.relocated, cleaning.emptied, cleaning.waits, cleaning.waited_us];
    let backup = beat.backup.unwrap();
    let _: [u32; 5] = [backup.frames, backup.used, backup.inherited, backup.damaged, backup.kept];
    let _: [bool; 2] = [backup.nearly_full, backup.lacks_room];
    let _ = (counts(master), counts(cleaning), counts(backup));
}

fn session_calls<L: Clone>(waker: &Waker) {
    let session: &mut ClientSession<L> = &mut ClientSession::new(any(), vec![String::new()], [0_u8; 16]);
    let now = ClientSession::next_timeout(session).unwrap_or_default();
    let (deadline, _): (_, (u64, Duration)) = (now + HOUR, (now.0, now.since(now)));
    let call: CallId = ClientSession::open(session, true);
    let begun: Result<OpId, NotStarted> = ClientSession::begin(session, now, call, any::<Operation<'_>>(), deadline);
    let _: Result<OpId, NotStarted> = ClientSession::ask(session, call, any(), deadline);
    let (operations, mut all): (Vec<Operation<'_>>, Vec<Result<OpId, Error>>) = any();
    let () = ClientSession::begin_many(session, now, call, operations.into_iter(), deadline, &mut all);
    let op: OpId = match begun {
        Ok(op) => op,
        Err(NotStarted::Full) => return,
        Err(NotStarted::Refused(error)) => return drop(NotStarted::Refused(error as Error)),
    };
    let _: Option<usize> = OpId::slot(op);
    let _: bool = ClientSession::is_over(session, call);
    let _: Result<Outcome, Error> = ClientSession::take(session, op);
    let () = ClientSession::cancel(session, op);
    let () = ClientSession::close(session, call);

    let number: u64 = ClientSession::refresh_map(session);
    let _: u64 = ClientSession::map_number(session);
    let _: Result<bool, Error> = ClientSession::has_map(session, number);
    let _: Option<TableId> = ClientSession::table_named(session, "t");
    let _: &[MappedTable] = ClientSession::tables(session);
    let _: u64 = ClientSession::key_hasher(session).hash(TableId(1), b"k").0;
    let _: u64 = ClientSession::client(session).0;
    let _: Option<&str> = ClientSession::trouble(session);

    let _: usize = ClientSession::waiting(session);
    let () = ClientSession::follow(session, call, waker);
    let _: Option<CallId> = ClientSession::pass_lead(session);
    let () = ClientSession::wait_for_room(session, waker, deadline);
    let _: [bool; 2] = [ClientSession::has_callers(session), ClientSession::has_wakes(session)];
    let () = ClientSession::wake(session, waker.clone());
    let () = ClientSession::wake_callers(session);
    let _: Vec<Waker> = ClientSession::take_wakes(session, Vec::new());
    let _: u32 = ClientSession::lone_calls(session);
    let _: [bool; 2] = [ClientSession::take_attention(session), ClientSession::has_wishes(session)];
}

fn session_connections<L: Clone>(session: &mut ClientSession<L>, status: &ClusterStatus) {
    let now = Default::default();
    let Connect { target, number, addresses } = ClientSession::poll_connect(session).unwrap();
    let _: (Target, u64, &Vec<String>) = (target, number, &addresses);
    let party = Connect::party(&Connect { target, number, addresses });
    let _: (u64, Option<_>, Option<_>) = (party.0, party.as_client(), party.as_coordinator());
    let target = match target {
        Target::Server(server) => Target::Server(party.as_server().unwrap_or(server)),
        Target::Coordinator(index) => Target::Coordinator(index as usize),
    };
    let () = ClientSession::connected(session, target, number, any::<L>(), status.cluster);
    let _: Result<(), String> = ClientSession::receive(session, now, target, number, any::<&_>());
    let (_, OpenConnection { link, number }): (Target, _) = ClientSession::next_send(session, now).unwrap();
    let _: OpenConnection<L> = OpenConnection { link, number: number as u64 };
    let () = ClientSession::fill(session, now, target, &mut Vec::<u8>::new(), 1_usize);
    let () = ClientSession::full(session, now, target);
    let () = ClientSession::lost(session, now, target, number, "why");
    let () = ClientSession::refused(session, now, target, number, "why");
    let _: Option<L> = ClientSession::pop_closed(session);
    let () = ClientSession::handle_tick(session, now);
    let _: Option<(L, Vec<u8>)> = ClientSession::farewell(session);
    let () = ClientSession::disconnect(session, now, "why");
    let _: Vec<(Target, &OpenConnection<L>)> = ClientSession::connections(session).collect();
    let _: bool = ClientSession::expects(session, target);
    let _: Option<(Target, &OpenConnection<L>)> = ClientSession::next_expecting(session, Some(target));
}
