//! A cluster that is a map. Each round trip returns to the test, which can do anything in between.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use ramkeep_client::internal::{PendingChange, Stamp};
use ramkeep_client::{
    AnyOperation, Error, NewObject, NewValue, Object, Operation, Outcome, Page, Reject,
    ScanPosition,
};
use ramkeep_resp::commands::Command;
use ramkeep_resp::core::{CommandFault, FrontHost, HostTransaction, JobAttempt};
use ramkeep_resp::protocol::Reply;
use ramkeep_wire::transaction::Change;
use ramkeep_wire::{HashSeed, KeyHash, KeyHasher, Micros, Spot, TableId, Version, WallTime};

/// Number of conflicts after which a transaction's keys are reserved, as in a cluster.
const RESERVE_AFTER: u32 = 2;
pub(crate) const PAGE_LATENCY: Duration = Duration::from_millis(3);

pub(crate) type MapKey = (TableId, Bytes);

#[derive(Clone, Debug)]
pub(crate) struct MapObject {
    pub(crate) value: Bytes,
    version: Version,
    expires: Option<Micros>,
}

/// The cluster that all fronts share. In a power failure, each key acts as if on its own master.
#[derive(Debug, Default)]
pub(crate) struct MapCluster {
    /// Whether the cluster version is below 20.
    pub(crate) is_before_upgrade: Cell<bool>,
    pub(crate) objects: RefCell<BTreeMap<MapKey, MapObject>>,
    /// The on-disk state of the keys whose latest changes are not synced.
    pub(crate) on_disks: RefCell<BTreeMap<MapKey, Option<MapObject>>>,
    pub(crate) now: Cell<Micros>,
    /// Whether writers must wait.
    pub(crate) is_reserved: Cell<bool>,
    /// Commits fail that would make more objects than this.
    pub(crate) room: Cell<Option<usize>>,
    /// Number of leading scan pages with only other tables' objects. Each takes [`PAGE_LATENCY`].
    pub(crate) empty_pages: Cell<u8>,
    /// Every sleep that a front has begun.
    pub(crate) sleeps: RefCell<Vec<Duration>>,
    tables: RefCell<Vec<String>>,
    drawn: Cell<u64>,
}

thread_local! {
    /// The wakers of the round trips under way. A join of many futures polls only those that were woken.
    static WAITING: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
}

type Task = Pin<Box<dyn Future<Output = ()>>>;

pub(crate) struct MapHost {
    cluster: Rc<MapCluster>,
    tasks: RefCell<Vec<Task>>,
    /// The microseconds by which its wall clock is ahead of the cluster's.
    pub(crate) clock_error: Cell<i64>,
}

pub(crate) struct MapTransaction {
    cluster: Rc<MapCluster>,
    read: BTreeMap<MapKey, Option<Version>>,
    changes: BTreeMap<MapKey, Option<(Bytes, Option<Duration>)>>,
    checks_every_read: bool,
}

/// Runs a future to its end, and `beside` whenever it waits.
pub(crate) fn run_beside<T>(future: impl Future<Output = T>, mut beside: impl FnMut()) -> T {
    let mut future = pin!(future);
    loop {
        match step(future.as_mut()) {
            Poll::Ready(result) => return result,
            Poll::Pending => beside(),
        }
    }
}

pub(crate) fn run<T>(future: impl Future<Output = T>) -> T {
    run_beside(future, || {})
}

/// Runs a future until its next round trip.
pub(crate) fn step<F: Future + ?Sized>(future: Pin<&mut F>) -> Poll<F::Output> {
    WAITING.take().into_iter().for_each(Waker::wake);
    future.poll(&mut Context::from_waker(Waker::noop()))
}

async fn round_trip() {
    let mut has_waited = false;
    poll_fn(|cx| match std::mem::replace(&mut has_waited, true) {
        true => Poll::Ready(()),
        false => {
            WAITING.with_borrow_mut(|waiting| waiting.push(cx.waker().clone()));
            Poll::Pending
        }
    })
    .await;
}

fn bytes_of(value: NewValue<'_>) -> Bytes {
    match value {
        NewValue::Bytes(bytes) => Bytes::copy_from_slice(bytes),
        NewValue::Counter(_) => panic!("these tests have no counters"),
    }
}

fn map_key(table: TableId, key: &[u8]) -> MapKey {
    (table, Bytes::copy_from_slice(key))
}

impl MapCluster {
    pub(crate) fn table(&self, name: &str) -> TableId {
        let mut tables = self.tables.borrow_mut();
        if !tables.iter().any(|table| table == name) {
            tables.push(name.to_owned());
        }
        TableId(tables.iter().position(|table| table == name).unwrap() as u32)
    }

    fn draw(&self) -> u64 {
        self.drawn.update(|drawn| drawn + 1);
        self.drawn.get()
    }

    pub(crate) fn get(&self, key: &MapKey) -> Option<Object> {
        let now = self.now.get();
        let object = self.objects.borrow().get(key)?.clone();
        object.expires.is_none_or(|at| at > now).then(|| Object {
            value: object.value,
            version: object.version,
            ttl: object.expires.map(|at| at.since(now)),
            is_counter: false,
        })
    }

    pub(crate) fn scan(&self, table: TableId) -> Vec<(Bytes, Object)> {
        let objects = self.objects.borrow();
        let keys = objects.keys().filter(|(of, _)| *of == table);
        keys.filter_map(|key| Some((key.1.clone(), self.get(key)?))).collect()
    }

    pub(crate) fn set(&self, key: MapKey, new: Option<(Bytes, Option<Duration>)>) {
        let new = new.map(|(value, ttl)| MapObject {
            value,
            version: Version(self.draw()),
            expires: ttl.map(|ttl| self.now.get() + ttl),
        });
        let old = self.put(key.clone(), new);
        self.on_disks.borrow_mut().entry(key).or_insert(old);
    }

    pub(crate) fn put(&self, key: MapKey, object: Option<MapObject>) -> Option<MapObject> {
        let mut objects = self.objects.borrow_mut();
        match object {
            Some(object) => objects.insert(key, object),
            None => objects.remove(&key),
        }
    }

    pub(crate) fn fail_power(&self) {
        for (key, object) in self.on_disks.take() {
            self.put(key, object);
        }
    }

    fn write(&self, key: MapKey, object: NewObject<'_>, reject: Reject) -> Result<Outcome, Error> {
        let version = self.get(&key).map(|old| old.version);
        if version.is_some() && reject == Reject::exists() {
            return Err(Error::Rejected { version });
        }
        self.set(key, Some((bytes_of(object.value), object.ttl)));
        Ok(Outcome::Written(Version(self.drawn.get())))
    }

    fn apply(&self, operation: Operation<'_>) -> Result<Outcome, Error> {
        match operation {
            Operation::Read { table, key } => Ok(Outcome::Read(self.get(&map_key(table, key)))),
            Operation::Write { table, key, value, reject } => {
                let object = NewObject { value: NewValue::Bytes(value), ttl: None };
                self.write(map_key(table, key), object, reject)
            }
            Operation::Put { table, key, object, reject } => {
                self.write(map_key(table, key), object, reject)
            }
            Operation::Remove { table, key, reject } if reject == Reject::exists() => {
                match self.get(&map_key(table, key)) {
                    Some(object) => Err(Error::Rejected { version: Some(object.version) }),
                    None => Ok(Outcome::Removed(None)),
                }
            }
            Operation::Remove { table, key, .. } => {
                self.set(map_key(table, key), None);
                Ok(Outcome::Removed(None))
            }
            Operation::Expire { table, key, ttl } => {
                let key = map_key(table, key);
                self.set(key.clone(), self.get(&key).map(|old| (old.value, ttl)));
                Ok(Outcome::TtlSet(None))
            }
            Operation::Scan { .. } if self.empty_pages.get() > 0 => {
                self.empty_pages.update(|left| left - 1);
                self.now.update(|now| now + PAGE_LATENCY);
                let at = Spot(u64::from(u8::MAX - self.empty_pages.get()) << 56);
                let next = Some(ScanPosition::sample(KeyHash(0), at));
                Ok(Outcome::Page(Box::new(Page { objects: Vec::new(), next })))
            }
            Operation::Scan { table, .. } => {
                Ok(Outcome::Page(Box::new(Page { objects: self.scan(table), next: None })))
            }
            other => panic!("no front runs {other:?} here"),
        }
    }
}

impl MapHost {
    pub(crate) fn new(cluster: &Rc<MapCluster>) -> Self {
        Self { cluster: cluster.clone(), tasks: RefCell::default(), clock_error: Cell::new(0) }
    }

    /// Lets the queues of keys make one round trip each.
    pub(crate) fn step_queues(&self) {
        self.tasks.borrow_mut().retain_mut(|task| step(task.as_mut()).is_pending());
    }

    /// Lets the collector and the sweeper make one round trip each.
    pub(crate) fn step_tasks(&self) {
        for task in self.tasks.borrow_mut().iter_mut() {
            assert!(step(task.as_mut()).is_pending());
        }
    }
}

impl std::fmt::Debug for MapHost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MapHost")
    }
}

impl FrontHost for MapHost {
    type Table = TableId;
    type Transaction = MapTransaction;

    fn now(&self) -> Micros {
        self.cluster.now.get()
    }

    fn stores_long_keys(&self) -> bool {
        !self.cluster.is_before_upgrade.get()
    }

    fn wall(&self) -> WallTime {
        WallTime(self.now().0.saturating_add_signed(self.clock_error.get()))
    }

    fn random(&self) -> Result<u64, String> {
        Ok(fastrand::Rng::with_seed(self.cluster.draw()).u64(..))
    }

    async fn sleep(&self, time: Duration) {
        self.cluster.sleeps.borrow_mut().push(time);
        round_trip().await;
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.tasks.borrow_mut().push(Box::pin(task));
    }

    async fn open_table(&self, name: &str, creates: bool) -> Result<(TableId, TableId), Error> {
        if !creates && !self.cluster.tables.borrow().iter().any(|table| table == name) {
            return Err(Error::TableNotFound);
        }
        let id = self.cluster.table(name);
        Ok((id, id))
    }

    fn key_hasher(&self) -> KeyHasher {
        KeyHasher::new(HashSeed([0; 16]))
    }

    async fn run_all<'o, O: Into<AnyOperation<'o>>>(
        &self,
        _: &TableId,
        count: usize,
        operation: impl Fn(usize) -> O,
    ) -> Vec<Result<Outcome, Error>> {
        round_trip().await;
        let apply = |at| match operation(at).into() {
            AnyOperation::Basic(operation) => self.cluster.apply(operation),
            AnyOperation::Peek { table, key } => self.cluster.apply(Operation::Read { table, key }),
            // Each internal operation gets the time. That is no valid answer to a question about usage,
            // so the reclaimer learns of no orphans, and leaves all garbage to the collector.
            AnyOperation::Internal(_) => {
                let value = Bytes::copy_from_slice(&self.cluster.now.get().0.to_le_bytes());
                Ok(Outcome::Read(Some(Object {
                    value,
                    version: Version(1),
                    ttl: None,
                    is_counter: false,
                })))
            }
            other => panic!("no front runs {other:?} here"),
        };
        (0..count).map(apply).collect()
    }

    fn transaction(&self) -> MapTransaction {
        MapTransaction {
            cluster: self.cluster.clone(),
            read: BTreeMap::new(),
            changes: BTreeMap::new(),
            checks_every_read: false,
        }
    }

    async fn transact<T, E: From<Error>>(
        &self,
        _: Option<Duration>,
        body: impl AsyncFnOnce(&mut MapTransaction) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        let mut conflicts = 0;
        loop {
            let mut transaction = self.transaction();
            let result = body.clone()(&mut transaction).await;
            round_trip().await;
            if conflicts >= RESERVE_AFTER {
                self.cluster.is_reserved.set(false);
            }
            match transaction.end(result.is_ok()) {
                Err(Error::Conflict) => conflicts += 1,
                ended => return ended.map_err(E::from).and(result),
            }
            self.cluster.is_reserved.set(conflicts >= RESERVE_AFTER);
        }
    }

    async fn script(
        _: &mut JobAttempt<'_, Self>,
        _: &Command,
        _: &[Bytes],
    ) -> Result<Reply, CommandFault> {
        panic!("these tests run no scripts")
    }

    fn count_collected(&self) {}
}

impl MapTransaction {
    fn end(mut self, commits: bool) -> Result<(), Error> {
        let cluster = self.cluster;
        self.changes.retain(|_, _| commits);
        let is_checked = self.checks_every_read || self.read.len() > 1 || !self.changes.is_empty();
        let version = |key| cluster.get(key).map(|object| object.version);
        if is_checked && self.read.iter().any(|(key, seen)| version(key) != *seen) {
            return Err(Error::Conflict);
        }
        let written = self.changes.iter().filter(|(_, new)| new.is_some());
        let added = written.filter(|(key, _)| version(key).is_none()).count();
        let is_full = |room| added > 0 && cluster.objects.borrow().len() + added > room;
        if cluster.room.get().is_some_and(is_full) {
            return Err(Error::OutOfMemory);
        }
        let mut locked = Vec::from_iter(self.changes.keys().cloned());
        if !locked.is_empty() {
            locked.extend(self.read.into_keys().filter(|key| !self.changes.contains_key(key)));
        }
        for (key, change) in self.changes {
            cluster.set(key, change);
        }
        for key in locked.iter().filter(|_| locked.len() > 1) {
            cluster.on_disks.borrow_mut().remove(key);
        }
        Ok(())
    }
}

impl HostTransaction for MapTransaction {
    type Table = TableId;

    async fn multi_read<K: AsRef<[u8]>>(
        &mut self,
        table: &TableId,
        keys: &[K],
    ) -> Result<Vec<Option<Object>>, Error> {
        round_trip().await;
        let read = |key: &K| {
            let key = map_key(*table, key.as_ref());
            let object = self.cluster.get(&key);
            let version = object.as_ref().map(|object| object.version);
            self.read.entry(key).or_insert(version);
            object
        };
        Ok(keys.iter().map(read).collect())
    }

    async fn stamp(&mut self, _: &TableId, _: &[u8]) -> Result<Stamp, Error> {
        panic!("these tests watch no keys")
    }

    fn put(&mut self, table: &TableId, key: &[u8], object: Option<NewObject<'_>>) {
        let change = object.map(|object| (bytes_of(object.value), object.ttl));
        self.changes.insert(map_key(*table, key), change);
    }

    fn put_shared(&mut self, table: &TableId, key: Bytes, change: PendingChange) {
        let key = map_key(*table, &key);
        let ttl = match change.change {
            Change::WriteKeepingTtl => self.cluster.get(&key).and_then(|old| old.ttl),
            _ => change.attributes.ttl,
        };
        self.changes.insert(key, (change.change != Change::Remove).then_some((change.value, ttl)));
    }

    fn ignore_read(&mut self, table: &TableId, key: Bytes) {
        self.read.remove(&map_key(*table, &key));
    }

    fn check_every_read(&mut self) {
        self.checks_every_read = true;
    }

    fn extend_deadline(&mut self, _: Micros) {}

    fn declare_shrinking(&mut self) {}
}
