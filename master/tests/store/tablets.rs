//! Owning tablets, and giving them up.

use ramkeep_master::store::Cleaned;
use ramkeep_wire::data::Status;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{KeyHash, TableId};

use crate::rig::{Connection, Reply, TABLE, put, store, whole};

#[test]
fn nothing_is_served_of_a_table_that_is_not_owned() {
    let store = store(false, 64 << 10, 4);
    let mut connection = Connection::default();
    assert_eq!(connection.write(&store, b"k", b"v").unwrap().status, Status::Ok);
    assert!(store.drop_tables(&[TABLE]));
    let refused = Some(Reply::new(Status::WrongServer, 0, b""));
    assert_eq!(connection.read(&store, b"k"), refused);
    assert_eq!(connection.write(&store, b"k", b"v"), refused);
    assert_eq!(connection.remove(&store, b"k"), refused);
    assert!(!store.drop_tables(&[TABLE]));
}

#[test]
fn a_takeover_stays_where_it_was_when_the_grant_is_repeated() {
    let store = store(false, 64 << 10, 4);
    let mut connection = Connection::default();
    let grant =
        |first, last| TabletGrant { table: TableId(2), first: KeyHash(first), last: KeyHash(last) };
    let taken = store.take_tablets(&[grant(0, 9), grant(10, 19)]).unwrap();
    assert_eq!(taken[0], store.writer().log().appended_position());
    connection.write(&store, b"k", b"v").unwrap();
    assert_eq!(store.take_tablets(&[grant(10, 19)]).unwrap(), taken[1..]);
    assert!(store.take_tablets(&[grant(20, 29)]).unwrap()[0] > taken[0]);
    store.take_tablets(&[grant(40, 49), grant(5, 12)]).expect_err("overlaps");
    assert!(!store.tablets().owns_range(TableId(2), KeyHash(40), KeyHash(49)), "all or nothing");
}

#[test]
fn a_dropped_tables_objects_leave_the_index_and_others_stay() {
    let store = store(false, 64 << 10, 40);
    store.take_tablets(&[whole(TableId(2))]).unwrap();
    let mut connection = Connection::default();
    for n in 0..3000u32 {
        connection.write(&store, &n.to_le_bytes(), b"value").unwrap();
    }
    let alone = store.stats();
    for n in 0..3000u32 {
        assert_eq!(put(&store, TableId(2), &n.to_le_bytes(), b"x"), Status::Ok);
    }
    assert_eq!(store.stats().objects, 6000);
    store.drop_tables(&[TableId(2)]);
    let mut steps = 0;
    while store.sweep(64) {
        steps += 1;
    }
    assert!(steps > 10, "swept in steps");
    let left = store.stats();
    assert_eq!(
        (left.objects, left.live, left.payload, left.reserved),
        (alone.objects, alone.live, alone.payload, alone.reserved)
    );
    assert_eq!(
        connection.read(&store, &7u32.to_le_bytes()),
        Some(Reply::new(Status::Ok, 1, b"value"))
    );
}

#[test]
fn a_table_is_swept_however_often_others_are_dropped() {
    let store = store(false, 64 << 10, 40);
    let mut connection = Connection::default();
    for n in 0..3000u32 {
        connection.write(&store, &n.to_le_bytes(), b"value").unwrap();
    }
    store.drop_tables(&[TABLE]);
    for n in 2..200 {
        store.sweep(64);
        store.take_tablets(&[whole(TableId(n))]).unwrap();
        store.drop_tables(&[TableId(n)]);
    }
    assert_eq!(store.stats().objects, 0);
}

#[test]
fn memory_that_a_dropped_table_gives_back_is_waited_for() {
    let store = store(false, 64 << 10, 4);
    store.take_tablets(&[whole(TableId(2))]).unwrap();
    let mut connection = Connection::default();
    let mut fill = |n: u32| {
        let reply = connection.write(&store, &n.to_le_bytes(), &[7; 1000]);
        reply.map(|reply| reply.status)
    };
    let refused = (0..).map(&mut fill).find(|told| *told != Some(Status::Ok));
    assert_eq!(refused, Some(Some(Status::OutOfMemory)));
    store.drop_tables(&[TABLE]);
    let write = || put(&store, TableId(2), b"key", &[7; 1000]);
    assert_eq!(write(), Status::RetryLater);
    while store.sweep(64) {}
    while store.clean(None) == Cleaned::Worked {}
    assert_eq!(write(), Status::Ok);
}

#[test]
fn what_an_earlier_stay_left_does_not_come_to_light_again() {
    let store = store(false, 64 << 10, 4);
    let mut connection = Connection::default();
    connection.write(&store, b"k", b"v").unwrap();
    store.drop_tables(&[TABLE]);
    store.take_tablets(&[whole(TABLE)]).unwrap();
    assert_eq!(connection.read(&store, b"k"), Some(Reply::new(Status::Absent, 0, b"")));
}
