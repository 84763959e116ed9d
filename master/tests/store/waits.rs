//! When a master answers a wait.

use ramkeep_master::store::{MasterLease, Store, WallClock};
use ramkeep_wire::data::{KeyWait, Op, Status};
use ramkeep_wire::limits::{MAX_KEY, MAX_WAIT_TIME, MAX_WAITS, WAIT_HEARTBEAT};
use ramkeep_wire::{Micros, Version};

use crate::rig::{Connection, Reply, TABLE, ask, make_durable, store};

/// A connection with the given number of waits for the key `k`.
fn waiting(store: &Store, seen: u64, count: usize) -> Connection {
    let mut connection = Connection::default();
    let wait = KeyWait { seen: Version(seen), queued_since: None }.to_bytes();
    for _ in 0..count {
        connection.send(store, &[ask(Op::Wait, b"k", &wait)]);
    }
    connection
}

pub(super) fn answers(store: &Store, connection: &mut Connection) -> Vec<Reply> {
    let mut batch = connection.session.begin(store, WallClock::STOPPED, &mut connection.out);
    batch.answer_waits();
    batch.end(|| MasterLease::Held);
    connection.release(store);
    connection.replies().into_values().collect()
}

#[test]
fn a_wait_shows_a_change_of_its_key_once_the_backups_have_it() {
    let store = store(true, 4_096, 8);
    let mut watcher = waiting(&store, 0, 1);
    Connection::default().write(&store, b"other", b"1");
    make_durable(&store);
    assert_eq!(answers(&store, &mut watcher), []);
    Connection::default().write(&store, b"k", b"2");
    assert_eq!(answers(&store, &mut watcher), []);
    make_durable(&store);
    let changed = answers(&store, &mut watcher);
    assert_eq!(changed[0].value, b"2");
    assert_eq!(answers(&store, &mut waiting(&store, 0, 1)), changed);
}

#[test]
fn a_wait_ends_with_its_tablet() {
    let store = store(false, 4_096, 8);
    let mut watcher = waiting(&store, 0, 1);
    store.drop_tables(&[TABLE]);
    let refusal = Connection::default().read(&store, b"k").unwrap();
    assert_eq!(answers(&store, &mut watcher), [refusal]);
}

#[test]
fn idle_waits_are_answered_one_at_a_time_and_all_in_the_end() {
    let store = store(false, 4_096, 8);
    let mut watcher = waiting(&store, 0, 100);
    let counts = [WAIT_HEARTBEAT / 2, WAIT_HEARTBEAT, MAX_WAIT_TIME].map(|time| {
        store.tick_waits(Micros(0) + time);
        answers(&store, &mut watcher).len()
    });
    assert_eq!(counts, [0, 1, 99]);
}

#[test]
fn a_wait_beyond_the_limit_must_be_repeated() {
    let store = store(false, 4_096, 8);
    let mut watcher = waiting(&store, 0, MAX_WAITS + 1);
    assert_eq!(answers(&store, &mut watcher), [Reply::new(Status::RetryLater, 0, b"")]);
}

#[test]
fn a_connection_leaves_memory_for_the_waits_of_others() {
    let store = store(false, 4_096, 8);
    let wait = KeyWait { seen: Version(0), queued_since: None }.to_bytes();
    let is_parked = |connection: &mut Connection| {
        connection.try_call(&store, ask(Op::Wait, &[0; MAX_KEY], &wait)).is_none()
    };
    let mut greedy = Connection::default();
    while is_parked(&mut greedy) {}
    assert!(is_parked(&mut Connection::default()));
}

planted::caught! {
    ramkeep_master::mutants::WAIT_SURVIVES_TABLET => a_wait_ends_with_its_tablet,
}
