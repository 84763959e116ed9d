//! Objects that expire, and counters that know their kind.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_master::store::{Cleaned, Gate, Store};
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::{ClientId, LogPosition, RpcId, SplitMix64, WallTime};

use super::scan::everything;
use crate::rig::{
    Connection, MASTER, Reply, TABLE, ask, call, empty, log_of, lost, make_durable, recover,
    replay, segments, store, whole,
};

const TTL: Duration = Duration::from_micros(100);
const DEADLINE: WallTime = WallTime(100);
const ONE: &[u8] = &1i64.to_le_bytes();

fn write_for(store: &Store, client: &mut Connection, key: &[u8], value: &[u8]) -> Status {
    client.gives.ttl = Some(TTL);
    call(store, client, ask(Op::Write, key, value)).status
}

/// A store in which `k` expires at [`DEADLINE`].
fn with_object() -> (Store, Connection) {
    let store = store(true, 4_096, 8);
    let mut client = Connection::default();
    assert_eq!(write_for(&store, &mut client, b"k", b"5"), Status::Ok);
    (store, client)
}

/// The time that `k` has left.
fn left(store: &Store, client: &mut Connection) -> Option<Duration> {
    assert_eq!(call(store, client, ask(Op::Read, b"k", b"")).status, Status::Ok);
    client.told.ttl
}

/// More steps than the search of a small log takes.
fn remove_overdue(store: &Store, now: WallTime) -> u64 {
    (0..100).map(|_| store.remove_overdue(now).removed).sum()
}

#[test]
fn no_answer_calls_an_object_expired_before_its_tombstone_is_durable() {
    let cursor = everything();
    for (asked, status, value) in [
        (ask(Op::Read, b"k", b""), Status::Absent, &b""[..]),
        (ask(Op::Expire, b"k", b""), Status::Absent, b""),
        (ask(Op::Remove, b"k", b""), Status::Ok, b""),
        (ask(Op::Scan, b"", &cursor), Status::Ok, &[0xff; 8]),
    ] {
        let (store, mut client) = with_object();
        client.wall = DEADLINE;
        let id = client.send(&store, &[asked])[0];
        (0..100).for_each(|_| client.release(&store));
        assert!(client.replies().is_empty());
        make_durable(&store);
        client.release(&store);
        assert_eq!(client.replies()[&id], Reply::new(status, 0, value));
        assert!(replay(&store, store.durability().position()).is_empty());
        client.wall = WallTime(0);
        assert_eq!(client.read(&store, b"k").unwrap().status, Status::Absent);
    }
}

#[test]
fn a_large_value_is_removed_at_its_deadline_without_a_read() {
    let store = store(true, 1 << 20, 16);
    let value = vec![7; 100_000];
    assert_eq!(write_for(&store, &mut Connection::default(), b"k", &value), Status::Ok);
    assert_eq!(remove_overdue(&store, DEADLINE), 1);
}

#[test]
fn a_master_that_cannot_append_says_nothing_of_an_overdue_object() {
    let (store, mut client) = with_object();
    store.set_write_gate(Gate::NotEnoughBackups);
    client.wall = DEADLINE;
    for asked in [ask(Op::Read, b"k", b""), ask(Op::Scan, b"", &everything())] {
        assert_eq!(call(&store, &mut client, asked).status, Status::RetryLater);
    }
    assert_eq!(remove_overdue(&store, DEADLINE), 0);
}

#[test]
fn an_increment_keeps_the_deadline_and_a_write_clears_it() {
    let (store, mut client) = with_object();
    client.wall = WallTime(50);
    let sum = call(&store, &mut client, ask(Op::Increment, b"k", ONE));
    assert_eq!(sum.value, 6i64.to_le_bytes());
    assert_eq!(left(&store, &mut client), Some(TTL / 2));
    client.gives.ttl = Some(TTL);
    call(&store, &mut client, ask(Op::Expire, b"k", b""));
    assert_eq!(left(&store, &mut client), Some(TTL));
    assert!(client.told.counter);
    call(&store, &mut client, ask(Op::Write, b"k", ONE));
    assert_eq!(left(&store, &mut client), None);
    assert!(!client.told.counter);
    assert_eq!(remove_overdue(&store, WallTime(1_000)), 0);
}

#[test]
fn a_counter_is_written_with_8_bytes_and_begins_anew_when_it_has_expired() {
    let (store, mut client) = with_object();
    for (value, status) in [(&b"1"[..], Status::Invalid), (ONE, Status::Ok)] {
        client.gives.counter = true;
        assert_eq!(write_for(&store, &mut client, b"k", value), status);
    }
    for (wall, version, sum) in [(WallTime(0), 3, 2i64), (DEADLINE, 4, 1)] {
        client.wall = wall;
        let reply = call(&store, &mut client, ask(Op::Increment, b"k", ONE));
        assert_eq!(reply, Reply::new(Status::Ok, version, &sum.to_le_bytes()));
    }
    assert_eq!(left(&store, &mut client), None);
}

#[test]
fn an_expire_that_is_sent_again_does_not_move_the_deadline() {
    let (store, mut client) = with_object();
    client.client = ClientId(1);
    for wall in [WallTime(10), WallTime(60)] {
        client.wall = wall;
        client.rpc = RpcId(1);
        client.gives.ttl = Some(TTL);
        let reply = call(&store, &mut client, ask(Op::Expire, b"k", b""));
        assert_eq!(reply, Reply::new(Status::Ok, 2, b""));
    }
    assert_eq!(left(&store, &mut client), Some(TTL / 2));
}

#[test]
fn a_deadline_outlives_cleaning_and_recovery_and_only_the_owner_acts_on_it() {
    let (dead, mut client) = with_object();
    let first = segments(&dead)[0];
    for _ in 0..100 {
        call(&dead, &mut client, ask(Op::Write, b"other", &[0; 500]));
        while dead.clean(Some(1_000)) == Cleaned::Worked {}
        make_durable(&dead);
    }
    assert!(!segments(&dead).contains(&first));
    let recovery_master = empty(40);
    let tablet = lost(whole(TABLE), LogPosition::ZERO);
    recover(&recovery_master, &[tablet], &log_of(&dead, MASTER));
    assert_eq!(remove_overdue(&recovery_master, DEADLINE), 0);
    recovery_master.take_tablets(&[whole(TABLE)]).unwrap();
    assert_eq!(left(&recovery_master, &mut client), Some(TTL));
    assert_eq!(remove_overdue(&recovery_master, DEADLINE), 1);
}

#[test]
fn writers_wait_for_a_master_that_is_full_of_overdue_objects() {
    let store = store(false, 64 << 10, 4);
    let mut client = Connection::default();
    let write = |client: &mut Connection, number: u64| {
        write_for(&store, client, &number.to_le_bytes(), &[0; 1_000])
    };
    let full = (0..1_000).find(|number| write(&mut client, *number) == Status::OutOfMemory);
    let full = full.unwrap();
    client.wall = DEADLINE;
    assert_eq!(write(&mut client, full), Status::RetryLater);
    assert_eq!(remove_overdue(&store, DEADLINE), full);
    for number in 0..full {
        while store.clean(None) != Cleaned::Idle {}
        assert_eq!(write(&mut client, number), Status::Ok);
    }
    assert_eq!(write(&mut client, full), Status::OutOfMemory);
}

#[test]
fn one_renewed_deadline_does_not_hide_that_memory_is_full() {
    let store = store(false, 64 << 10, 4);
    let mut client = Connection::default();
    write_for(&store, &mut client, b"k", b"v");
    let write = |client: &mut Connection, number: u64| {
        client.gives.ttl = None;
        call(&store, client, ask(Op::Write, &number.to_le_bytes(), &[0; 1_000])).status
    };
    let full = (0..1_000).find(|number| write(&mut client, *number) == Status::OutOfMemory);
    for (now, expected) in [(100, Status::RetryLater), (200, Status::OutOfMemory)] {
        client.wall = WallTime(now - 1);
        assert_eq!(write_for(&store, &mut client, b"k", b"v"), Status::Ok);
        client.wall = WallTime(now);
        assert_eq!(write(&mut client, full.unwrap()), expected);
        assert_eq!(remove_overdue(&store, client.wall), 0);
    }
}

#[test]
fn the_work_of_expiry_does_not_grow_with_lasting_objects() {
    let work_beside = |lasting: u32| {
        let store = store(false, 64 << 10, 40);
        let mut client = Connection::default();
        write_for(&store, &mut client, b"k", b"v");
        client.gives.ttl = None;
        for number in 0..lasting {
            call(&store, &mut client, ask(Op::Write, &number.to_le_bytes(), b"v"));
        }
        let before = store.work();
        assert_eq!(store.remove_overdue(DEADLINE).removed, 1);
        assert_eq!(store.next_expiry(), WallTime::NEVER);
        store.work() - before
    };
    assert_eq!(work_beside(10_000), work_beside(0));
}

/// The cleaner moves the objects again and again, and slots are reused.
#[test]
#[ignore = "long"]
fn each_object_is_removed_at_its_last_deadline() {
    let store = store(false, 64 << 10, 8);
    let mut client = Connection::default();
    let mut random = SplitMix64(1);
    let mut deadlines = BTreeMap::new();
    for now in (0..20_000).map(WallTime) {
        client.wall = now;
        let overdue = deadlines.extract_if(.., |_, deadline| *deadline <= now).count();
        assert_eq!(store.remove_overdue(now).removed, overdue as u64, "at {now:?}");
        let key = random.below(600).to_le_bytes();
        let ttl = Some(random.below(5_000) + 1).filter(|micros| *micros < 4_000);
        client.gives.ttl = ttl.map(Duration::from_micros);
        deadlines.insert(key, client.gives.ttl.map_or(WallTime::NEVER, |ttl| now + ttl));
        while store.clean(None) != Cleaned::Idle {}
        assert_eq!(call(&store, &mut client, ask(Op::Write, &key, &[0; 300])).status, Status::Ok);
    }
}
