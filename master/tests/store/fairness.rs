//! Nobody starves behind reservations or locks. Times are milliseconds of the store's wall clock.

use std::time::Duration;

use ramkeep_master::store::{DataSession, Store};
use ramkeep_wire::access::{Access, AccessChange, Rights, Scope};
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::transaction::{Change, Decision, Priority, Shrinks, Watch};
use ramkeep_wire::{ClientId, KeyHash, RpcId, WallTime};

use super::ranges::{indexed, request, value};
use super::scan::{EVERYTHING, cursor};
use super::transactions::{decide, prepare_item};
use crate::rig::{Connection, TABLE, ask, call, call_or_park, plain, store};

fn wall(millis: u64) -> WallTime {
    WallTime(100_000_000 + millis * 1_000)
}

fn at(millis: u64) -> Connection {
    Connection { wall: wall(millis), ..Connection::default() }
}

/// A store with the key `k`, which clients with a name may only read.
fn guarded() -> Store {
    let store = store(true, 4_096, 8);
    plain(&store, Op::Write, b"k", b"old");
    let mut access = Access::default();
    let revocation =
        AccessChange { scope: Scope::default(), rights: Rights::WRITE, granted: false };
    access.change(&revocation).unwrap();
    store.set_access(access);
    store
}

/// Reserves `k` for as long as it can, for a transaction that began at `began`. The reservation lasts while
/// `client` is open.
fn reserve(store: &Store, client: &mut Connection, began: WallTime, now: u64) -> Status {
    let watch = Watch {
        priority: Priority {
            ticket: Priority::ticket(began, 0),
            age: began.until(wall(now)).unwrap_or_default(),
        },
        hold: Duration::from_secs(3_600),
        ..Watch::default()
    };
    let mut item = Vec::new();
    watch.write(&mut item);
    client.wall = wall(now);
    let reply = call_or_park(store, client, ask(Op::Watch, b"k", &item));
    reply.map_or(Status::RetryLater, |reply| reply.status)
}

/// The connection of a client that may only read.
fn reader() -> Connection {
    let user = Some("reader");
    Connection { session: DataSession::new(user), user, ..Connection::default() }
}

/// When a plain write gets through that is sent every 10 ms, each time after `rival`.
fn first_write(store: &Store, from: u64, mut rival: impl FnMut(u64)) -> Option<u64> {
    (from..20_000).step_by(10).find(|now| {
        rival(*now);
        call(store, &mut at(*now), ask(Op::Write, b"k", b"new")).status == Status::Ok
    })
}

#[test]
fn a_client_that_may_only_read_cannot_renew_a_reservation_for_ever() {
    let store = guarded();
    let mut client = reader();
    let mut renew = |now| {
        assert_ne!(reserve(&store, &mut client, wall(0), now), Status::Denied);
    };
    renew(0);
    assert_eq!(first_write(&store, 10, &mut renew), Some(1_500));
    assert_eq!(first_write(&store, 1_600, renew), Some(1_600), "it stays spent");
}

#[test]
fn a_client_that_may_only_read_gains_little_by_new_tickets_that_claim_to_be_old() {
    let store = guarded();
    let mut clients = Vec::new();
    let claim = |now| {
        for made in (0..=now).step_by(100) {
            let began = WallTime(wall(made).0 - 60_000_000);
            reserve(&store, clients.push_mut(reader()), began, now);
        }
    };
    assert_eq!(first_write(&store, 0, claim), Some(1_900));
}

#[test]
fn a_writer_has_a_turn_of_seconds_that_no_renewal_extends() {
    let store = guarded();
    let mut client = Connection::default();
    assert_eq!(reserve(&store, &mut client, wall(0), 0), Status::Ok);
    assert_eq!(reserve(&store, &mut client, wall(1), 3_000), Status::RetryLater);
    let renew = |now| assert_eq!(reserve(&store, &mut client, wall(0), now), Status::Ok);
    assert_eq!(first_write(&store, 4_000, renew), Some(8_000));
}

#[test]
fn a_transaction_that_stalls_in_line_is_soon_passed() {
    let store = guarded();
    let mut first = reader();
    let mut stalled = Connection::default();
    assert_eq!(reserve(&store, &mut first, wall(0), 0), Status::Ok);
    assert_eq!(reserve(&store, &mut stalled, wall(1), 1_400), Status::RetryLater);
    assert_eq!(first_write(&store, 1_500, drop), Some(1_900));
}

#[test]
fn a_reservation_ends_with_its_connection() {
    let store = guarded();
    let mut holder = Some(Connection::default());
    assert_eq!(reserve(&store, holder.as_mut().unwrap(), wall(0), 0), Status::Ok);
    assert_eq!(first_write(&store, 10, |now| drop(holder.take_if(|_| now == 300))), Some(300));
}

#[test]
fn a_new_connection_takes_a_reservation_over_and_does_not_extend_it() {
    let store = guarded();
    let mut client = Connection::default();
    assert_eq!(reserve(&store, &mut client, wall(0), 0), Status::Ok);
    let reconnect = |now| {
        client = Connection::default();
        assert_eq!(reserve(&store, &mut client, wall(0), now), Status::Ok);
    };
    assert_eq!(first_write(&store, 4_000, reconnect), Some(8_000));
}

/// Commits of one key that follow each other without a gap.
struct Commits<'a> {
    store: &'a Store,
    key: &'a [u8],
    client: u64,
    is_locked: bool,
}

impl<'a> Commits<'a> {
    fn new(store: &'a Store, key: &'a [u8]) -> Self {
        Self { store, key, client: 0, is_locked: false }
    }

    /// Ends its lock, and returns whether it gets the next.
    fn step(&mut self, now: u64) -> bool {
        if self.is_locked {
            decide(self.store, self.client, self.key, Decision::Commit);
            decide(self.store, self.client, self.key, Decision::Forget);
        }
        self.client += 1;
        let mut client = Connection { client: ClientId(self.client), rpc: RpcId(1), ..at(now) };
        let item = prepare_item(Change::Write, &value(0), Shrinks::default());
        let reply = call(self.store, &mut client, ask(Op::Prepare, self.key, &item));
        assert!(matches!(reply.status, Status::Ok | Status::Rejected), "{reply:?}");
        self.is_locked = reply.status == Status::Ok;
        self.is_locked
    }
}

/// When a reader gets through that asks every `period`, and when commits go on after that.
fn race(
    mut commits: Commits<'_>,
    period: u64,
    mut read: impl FnMut(u64) -> bool,
) -> Option<(u64, u64)> {
    let served = (0..400).step_by(5).find(|now| {
        commits.step(*now);
        now % period == 0 && read(*now)
    })?;
    let resumed = (served..400).step_by(5).find(|now| commits.step(*now))?;
    Some((served, resumed))
}

#[test]
fn a_read_does_not_starve_behind_commits_however_slowly_it_asks() {
    for (period, served) in [(5, 55), (40, 120)] {
        let store = guarded();
        let read = |now| call(&store, &mut at(now), ask(Op::Read, b"k", b"")).status == Status::Ok;
        assert_eq!(race(Commits::new(&store, b"k"), period, read), Some((served, served + 10)));
    }
}

#[test]
fn the_first_read_of_a_transaction_does_not_starve_behind_commits() {
    let store = guarded();
    let mut item = Vec::new();
    Watch::default().write(&mut item);
    let read = |now| call(&store, &mut at(now), ask(Op::Watch, b"k", &item)).status == Status::Ok;
    assert_eq!(race(Commits::new(&store, b"k"), 5, read), Some((55, 55)));
}

#[test]
fn a_scan_does_not_starve_behind_commits() {
    let store = guarded();
    let item = cursor(EVERYTHING, store.tablets().owned(TABLE, b"k").unwrap().hash().spot(), b"");
    let scan = |now| call(&store, &mut at(now), ask(Op::Scan, b"", &item)).status == Status::Ok;
    assert_eq!(race(Commits::new(&store, b"k"), 5, scan), Some((55, 65)));
}

fn range(store: &Store, now: u64) -> bool {
    let item = request(KeyHash(u64::MAX));
    call(store, &mut at(now), ask(Op::Range, &[0; 8], &item)).status == Status::Ok
}

#[test]
fn a_range_does_not_starve_behind_commits() {
    let store = indexed();
    let raced = race(Commits::new(&store, b"first"), 5, |now| range(&store, now));
    assert_eq!(raced, Some((55, 65)));
}

#[test]
fn a_range_that_waits_for_a_stuck_lock_holds_up_no_other_key() {
    let store = indexed();
    assert!(Commits::new(&store, b"stuck").step(0));
    let mut commits = Commits::new(&store, b"other");
    commits.client = 1;
    for now in (0..200).step_by(10) {
        assert!(commits.step(now) && !range(&store, now));
    }
}

#[test]
fn a_reader_that_gives_up_ends_its_pause() {
    let store = guarded();
    let mut commits = Commits::new(&store, b"k");
    for now in [0, 50] {
        assert!(commits.step(now));
        let read = call(&store, &mut at(now), ask(Op::Read, b"k", b""));
        assert_eq!(read.status, Status::RetryLater);
    }
    assert!(!commits.step(149) && commits.step(150));
}

planted::caught! {
    ramkeep_master::mutants::RESERVE_FOR_EVER => a_client_that_may_only_read_cannot_renew_a_reservation_for_ever,
    ramkeep_master::mutants::READERS_STARVE => a_read_does_not_starve_behind_commits_however_slowly_it_asks,
}
