//! The cleaner and the sweep meet corrupt memory.

use ramkeep_master::store::{Cleaned, ReplayError};
use ramkeep_wire::LogPosition;
use ramkeep_wire::entry::{Entry, NewEntry, Object};
use ramkeep_wire::transaction::Change;

use super::cleaning::{OTHER, SMALL, change, clean, store_of_two_tables};
use super::transactions::{filled, locks};
use crate::rig::{TABLE, contents, corrupt, each, lost, make_durable, store, value_of, whole};

#[test]
fn a_rotten_segment_is_emptied_from_its_copy() {
    let store = store_of_two_tables();
    change(&store, TABLE, 1, Some(b"rotten"));
    (0..100).for_each(|key| change(&store, OTHER, key, Some(&[7; 100])));
    let first = store.writer().log().segments().min().unwrap();
    let mut copy = contents(&store, first);
    let mut place = 0;
    let mut right = Vec::new();
    each(&copy, |at, entry| {
        if let Entry::Object(object) = entry
            && object.table == TABLE
        {
            let entry = NewEntry::Object(Object { value: b"honest", ..object });
            place = at;
            right = vec![0; entry.encoded_len()];
            entry.write(&mut right);
        }
    });
    copy[place..place + right.len()].copy_from_slice(&right);
    // Once, however often it is found.
    for _ in 0..2 {
        store.mark_corrupt(first);
        store.repair(first, copy.clone());
        while store.clean(Some(0)) != Cleaned::Idle {}
    }
    while store.writer().log().info(first).is_some() {
        let _ = store.clean(Some(1_000));
        make_durable(&store);
    }
    assert_eq!(value_of(&store, &1u32.to_le_bytes()).unwrap(), b"honest");
}

#[test]
fn memory_that_rots_is_not_relocated() {
    let store = store_of_two_tables();
    change(&store, TABLE, 1, Some(b"honest"));
    let first = store.writer().log().segments().min().unwrap();
    let place = contents(&store, first).windows(6).position(|bytes| bytes == b"honest");
    corrupt(&store, first, place.unwrap());
    let overwritten = (0..100).chain((0..50).step_by(2));
    overwritten.for_each(|key| change(&store, OTHER, key, Some(&[7; 100])));
    clean(&store, 60);
    let is_there = store.writer().log().info(first).is_some();
    assert!(is_there, "nobody else knows what stood there");
}

#[test]
fn nothing_moves_out_of_a_segment_in_which_rot_is_found_after_a_step_of_verifying() {
    for is_reported in [false, true] {
        let store = store(false, 256 << 10, 8);
        let keys = (0..1_000).chain(0..220).chain(300..450).chain(550..700);
        keys.for_each(|key| change(&store, TABLE, key, Some(&[7; 1_000])));
        let first = store.writer().log().segments().min().unwrap();
        assert_eq!(store.clean(Some(1_000)), Cleaned::Worked);
        match is_reported {
            true => store.mark_corrupt(first),
            false => corrupt(&store, first, contents(&store, first).len() - 1),
        }
        for _ in 0..999 {
            store.clean(Some(1_000));
            make_durable(&store);
        }
        assert_eq!(store.stats().rotten, 1);
        assert!(store.writer().log().info(first).is_some());
    }
}

#[test]
fn a_key_that_rots_ends_nothing_when_its_table_is_dropped() {
    let store = store_of_two_tables();
    (0..100).for_each(|key| change(&store, TABLE, key, Some(&[7; 100])));
    let first = store.writer().log().segments().min().unwrap();
    let written = contents(&store, first);
    let mut place = None;
    each(&written, |at, entry| {
        if matches!(entry, Entry::Object(_)) {
            place.get_or_insert(at);
        }
    });
    // Its key stands before its value.
    let value = written[place.unwrap()..].windows(100).position(|bytes| bytes == [7; 100]);
    corrupt(&store, first, place.unwrap() + value.unwrap() - 1);
    (0..100).for_each(|key| change(&store, OTHER, key, Some(&[7; 100])));
    for table in [TABLE, OTHER] {
        store.drop_tables(&[table]);
        assert!((0..1_000).all(|_| store.sweep(64)), "it waits to be repaired");
    }
    assert_eq!(store.stats().objects, 1, "only that");
    // Buckets are split, so that another waits now.
    store.take_tablets(&[whole(SMALL)]).unwrap();
    (0..600).for_each(|key| change(&store, SMALL, key, Some(b"")));
    let lost = [lost(whole(TABLE), LogPosition::ZERO)];
    let mut replay = store.begin_replay(&lost).unwrap();
    let purged = (0..1_000).find_map(|_| replay.purge(&store).err());
    assert_eq!(purged, Some(ReplayError::Corrupt), "another master can");
    store.end_replay(replay.id());
    store.repair(first, written);
    while store.clean(Some(0)) != Cleaned::Idle {}
    while store.sweep(64) {}
    assert_eq!(store.stats().objects, 600);
}

#[test]
fn a_corrupt_lock_is_swept_after_its_repair_and_leaves_its_key_unlocked() {
    const CLIENT: u64 = 0x5151_5151_5151_5151;
    let store = filled();
    assert!(locks(&store, CLIENT, b"k", Change::Write, b"new"));
    (0..50).for_each(|key| change(&store, TABLE, key, Some(&[7; 100])));
    let first = store.writer().log().segments().min().unwrap();
    let written = contents(&store, first);
    let mut lock = 0;
    each(&written, |at, entry| {
        if matches!(entry, Entry::Object(object) if object.table.is_shadow()) {
            lock = at;
        }
    });
    let client = written[lock..].windows(8).position(|bytes| bytes == CLIENT.to_le_bytes());
    corrupt(&store, first, lock + client.unwrap());
    store.drop_tables(&[TABLE]);
    assert!((0..1_000).all(|_| store.sweep(64)), "it waits to be repaired");
    store.repair(first, written);
    while store.clean(Some(0)) != Cleaned::Idle {}
    while store.sweep(64) {}
    assert_eq!(store.next_record(), None);
}

planted::caught! {
    ramkeep_master::mutants::RELOCATE_UNVERIFIED => memory_that_rots_is_not_relocated,
    ramkeep_master::mutants::RELOCATE_ROT => a_rotten_segment_is_emptied_from_its_copy,
}
