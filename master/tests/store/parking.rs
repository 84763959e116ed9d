//! When a master answers the read of a transaction that is far back in the line for a key.

use std::time::Duration;

use ramkeep_master::store::Store;
use ramkeep_wire::Micros;
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::limits::MAX_IN_FLIGHT_ITEMS;
use ramkeep_wire::transaction::{Priority, UseMode, Watch, WatchPurpose};

use super::waits::answers;
use crate::rig::{Connection, Reply, TABLE, ask, store};

fn send(store: &Store, connection: &mut Connection, ticket: u64, purpose: WatchPurpose) {
    send_in_mode(store, connection, ticket, purpose, UseMode::Exclusive);
}

fn send_in_mode(
    store: &Store,
    connection: &mut Connection,
    ticket: u64,
    purpose: WatchPurpose,
    mode: UseMode,
) {
    let priority = Priority { ticket, age: Duration::ZERO };
    let mut item = Vec::new();
    Watch { priority, hold: Duration::from_secs(1), mode, purpose }.write(&mut item);
    connection.send(store, &[ask(Op::Watch, b"k", &item)]);
}

/// Lets six transactions reserve a key. Returns their connections, of which the last three get no answer.
fn parked(store: &Store) -> [Connection; 6] {
    [1, 2, 3, 4, 5, 6].map(|ticket| {
        let mut connection = Connection::default();
        send(store, &mut connection, ticket, WatchPurpose::Read);
        assert_eq!(answers(store, &mut connection).is_empty(), ticket > 3);
        connection
    })
}

fn retry() -> [Reply; 1] {
    [Reply::new(Status::RetryLater, 1, b"")]
}

#[test]
fn the_end_of_a_turn_wakes_one_read_and_passes_closed_connections() {
    let store = store(false, 4_096, 8);
    let [_first, _second, _third, closed, mut next, mut last] = parked(&store);
    drop(closed);
    send(&store, &mut Connection::default(), 1, WatchPurpose::Validate);
    assert_eq!(answers(&store, &mut next), retry());
    assert_eq!(answers(&store, &mut last), []);
}

#[test]
fn a_parked_read_ends_with_the_heartbeat_its_tablet_or_its_transaction() {
    let ends: [fn(&Store); 3] = [
        |store| store.tick_waits(Micros(400_000)),
        |store| _ = store.drop_tables(&[TABLE]),
        |store| send(store, &mut Connection::default(), 6, WatchPurpose::Validate),
    ];
    for end in ends {
        let store = store(false, 4_096, 8);
        let mut connections = parked(&store);
        end(&store);
        assert_eq!(answers(&store, &mut connections[5]), retry());
    }
}

#[test]
fn parked_reads_leave_a_connection_room_for_other_operations() {
    let store = store(false, 4_096, 8);
    let mut connection = Connection::default();
    for ticket in 1..=MAX_IN_FLIGHT_ITEMS as u64 {
        send(&store, &mut connection, ticket, WatchPurpose::Read);
    }
    assert_eq!(answers(&store, &mut connection).len(), MAX_IN_FLIGHT_ITEMS / 4);
}

#[test]
fn the_heartbeats_of_a_long_line_are_spread_over_time() {
    let store = store(false, 4_096, 8);
    let mut connection = Connection::default();
    (1..=1_003).for_each(|ticket| send(&store, &mut connection, ticket, WatchPurpose::Read));
    assert_eq!(answers(&store, &mut connection).len(), 3);
    let woken = Vec::from_iter((1..=80).map(|tick| {
        store.tick_waits(Micros(tick * 5_000));
        answers(&store, &mut connection).len()
    }));
    assert!(
        woken.iter().sum::<usize>() == 1_000 && woken.iter().all(|count| *count < 80),
        "{woken:?}"
    );
}

#[test]
fn those_who_share_a_mode_are_woken_together_up_to_the_next_rival() {
    for (mode, rival) in [(UseMode::Shared, UseMode::Blind), (UseMode::Blind, UseMode::Exclusive)] {
        let store = store(false, 4_096, 8);
        let [mut rivals, mut crowd, mut late] = [(); 3].map(|()| Connection::default());
        let read = |connection: &mut Connection, tickets: std::ops::Range<u64>, mode| {
            tickets.for_each(|it| send_in_mode(&store, connection, it, WatchPurpose::Read, mode));
            let replies = answers(&store, connection);
            let served = replies.iter().filter(|reply| reply.status == Status::Absent).count();
            (served, replies.len() - served)
        };
        assert_eq!(read(&mut rivals, 1..2, rival), (1, 0));
        assert_eq!(read(&mut crowd, 100..600, mode), (0, 2), "only the front polls");
        assert_eq!(read(&mut rivals, 700..701, rival), (0, 0));
        assert_eq!(read(&mut late, 800..900, mode), (0, 0));
        send(&store, &mut rivals, 1, WatchPurpose::Validate);
        assert_eq!(read(&mut crowd, 100..101, mode), (1, 498), "the first wakes the others");
        assert_eq!(read(&mut crowd, 101..600, mode), (499, 0));
        assert_eq!(answers(&store, &mut late), []);
    }
}
