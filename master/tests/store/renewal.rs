//! Operations that set, keep or renew a deadline in the same step as their other effect.

use std::time::Duration;

use ramkeep_master::store::{DataSession, MasterLease, Store, WallClock};
use ramkeep_wire::access::{Access, AccessChange, Rights, Scope};
use ramkeep_wire::data::{Op, RejectRules, Status};
use ramkeep_wire::limits::MAX_VALUE;
use ramkeep_wire::{ClientId, RpcId, Version, WallTime};

use crate::rig::{Ask, Connection, Reply, ask, call, header, make_durable, recovered, store};

const ONE: &[u8] = &1i64.to_le_bytes();

/// Runs an operation at the time `now`, with a time to live. Both are in microseconds.
fn at(store: &Store, now: u64, ttl: Option<u64>, ask: Ask<'_>) -> Reply {
    as_call(store, 0, now, ttl, ask)
}

/// The same as the call `rpc` of a client; 0 for no call.
fn as_call(store: &Store, rpc: u64, now: u64, ttl: Option<u64>, ask: Ask<'_>) -> Reply {
    let mut client = Connection {
        client: ClientId(rpc.min(1)),
        rpc: RpcId(rpc),
        wall: WallTime(now),
        ..Connection::default()
    };
    client.gives.ttl = ttl.map(Duration::from_micros);
    call(store, &mut client, ask)
}

/// The version and the deadline of `k`.
fn state(store: &Store) -> (u64, Option<u128>) {
    let mut client = Connection::default();
    let read = call(store, &mut client, ask(Op::Read, b"k", b""));
    (read.version.0, client.told.ttl.map(|ttl| ttl.as_micros()))
}

fn if_version(op: Op, value: &[u8], version: u64) -> Ask<'_> {
    let rules = RejectRules { unless_version: Some(Version(version)), ..RejectRules::default() };
    Ask { rules, ..ask(op, b"k", value) }
}

#[test]
fn an_increment_sets_a_deadline_only_where_there_is_none() {
    let store = store(true, 4_096, 8);
    let add = |now, ttl| at(&store, now, ttl, ask(Op::Increment, b"k", ONE)).value[0];
    assert_eq!((add(0, None), state(&store)), (1, (1, None)));
    assert_eq!((add(10, Some(100)), state(&store)), (2, (2, Some(110))));
    assert_eq!((add(20, Some(100)), state(&store)), (3, (3, Some(110))));
    assert_eq!((add(110, Some(100)), state(&store)), (1, (4, Some(210))));
}

#[test]
fn a_write_keeps_the_deadline_of_a_living_object_and_obeys_its_rules() {
    let store = store(true, 4_096, 8);
    at(&store, 0, Some(100), ask(Op::Write, b"k", b"a"));
    let swap = |now, version| at(&store, now, None, if_version(Op::WriteKeepingTtl, b"b", version));
    assert_eq!(swap(50, 7), Reply::new(Status::Rejected, 1, b""));
    assert_eq!(swap(50, 1), Reply::new(Status::Ok, 2, b""));
    assert_eq!(state(&store), (2, Some(100)));
    assert_eq!(swap(100, 2), Reply::new(Status::Rejected, 0, b""));
    at(&store, 100, None, ask(Op::WriteKeepingTtl, b"k", b"c"));
    assert_eq!(state(&store), (3, None));
}

#[test]
fn only_the_holder_of_a_version_renews_it() {
    let store = store(true, 4_096, 8);
    at(&store, 0, Some(100), ask(Op::Write, b"k", b"mine"));
    let renew = |now, version| at(&store, now, Some(100), if_version(Op::Expire, b"", version));
    assert_eq!(renew(50, 1), Reply::new(Status::Ok, 2, b""));
    assert_eq!(renew(60, 1), Reply::new(Status::Rejected, 2, b""));
    assert_eq!(state(&store), (2, Some(150)));
    assert_eq!(renew(150, 2), Reply::new(Status::Rejected, 0, b""));
}

#[test]
fn each_runs_once_also_at_the_master_that_recovers_it() {
    let sum = 6i64.to_le_bytes();
    for (op, value, ttl, answer, deadline) in [
        (Op::Increment, ONE, Some(500), &sum[..], 100),
        (Op::WriteKeepingTtl, &b"new"[..], None, b"", 100),
        (Op::Touch, b"", Some(500), b"5", 510),
    ] {
        let store = store(true, 4_096, 8);
        at(&store, 0, Some(100), ask(Op::Write, b"k", b"5"));
        let run = |store: &Store, now| {
            let reply = as_call(store, 1, now, ttl, ask(op, b"k", value));
            assert_eq!(reply, Reply::new(Status::Ok, 2, answer), "{op:?}");
            assert_eq!(state(store), (2, Some(deadline)), "{op:?}");
        };
        run(&store, 10);
        run(&store, 20);
        run(&recovered(&store), 30);
    }
}

#[test]
fn a_repeated_touch_shows_what_came_after_it_and_renews_nothing() {
    let store = store(true, 4_096, 8);
    let touch = |rpc| as_call(&store, rpc, 0, Some(500), ask(Op::Touch, b"k", b""));
    assert_eq!(touch(1).status, Status::Absent);
    at(&store, 0, None, ask(Op::Write, b"k", b"a"));
    assert_eq!(touch(1).status, Status::Absent);
    assert_eq!(touch(2), Reply::new(Status::Ok, 2, b"a"));
    at(&store, 0, Some(7), ask(Op::Write, b"k", b"b"));
    assert_eq!(touch(2), Reply::new(Status::Ok, 3, b"b"));
    assert_eq!(state(&store), (3, Some(7)));
    at(&store, 0, None, ask(Op::Remove, b"k", b""));
    assert_eq!(touch(2).status, Status::Absent);
}

#[test]
fn touches_of_a_large_value_wait_for_the_backups_and_copy_a_bounded_amount() {
    let store = store(true, 4 << 20, 8);
    let mut client = Connection::default();
    let value = vec![7; MAX_VALUE];
    at(&store, 0, None, ask(Op::Write, b"k", &value));
    for version in 2..5 {
        let (payload, ids) = client.request(&[(); 20].map(|()| ask(Op::Touch, b"k", b"")));
        let mut batch = client.session.begin(&store, WallClock::STOPPED, &mut client.out);
        assert_eq!(batch.run_items(&header(), &payload, 0), Ok(Some(1)));
        batch.end(|| MasterLease::Held);
        assert!(client.replies().is_empty());
        assert!(client.session.pending_bytes() < 2 * MAX_VALUE);
        while client.session.has_pending_replies() {
            make_durable(&store);
            client.release(&store);
        }
        assert!(client.replies()[&ids[0]] == Reply::new(Status::Ok, version, &value));
    }
}

#[test]
fn a_touch_needs_both_rights_and_a_restore_needs_an_operator() {
    let store = store(true, 4_096, 8);
    at(&store, 0, None, ask(Op::Write, b"k", b"secret"));
    for (id, lacking, touch, write) in [
        (1, Rights::NONE, Status::Ok, Status::Ok),
        (2, Rights::READ, Status::Denied, Status::Ok),
        (3, Rights::WRITE, Status::Denied, Status::Denied),
    ] {
        let mut access = Access::default();
        let change = AccessChange { scope: Scope::default(), rights: lacking, granted: false };
        access.change(&change).unwrap();
        store.set_access(access);
        let mut client = Connection {
            session: DataSession::new(Some("alice")),
            user: Some("alice"),
            ..Connection::default()
        };
        let mut status = |ask| call(&store, &mut client, ask).status;
        assert_eq!(status(ask(Op::Touch, b"k", b"")), touch);
        assert_eq!(status(if_version(Op::Restore, b"v", 99)), Status::Denied);
        // A touch under the rpc id of a write finds that write's result.
        client.client = ClientId(id);
        for (op, expected) in [(Op::WriteKeepingTtl, write), (Op::Touch, touch)] {
            client.rpc = RpcId(1);
            assert_eq!(call(&store, &mut client, ask(op, b"k", b"v")).status, expected);
        }
    }
}
