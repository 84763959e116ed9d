//! Dead and sparse segments leave a log although its memory is far from full.

use ramkeep_master::store::{Cleaned, Store};
use ramkeep_wire::{LogPosition, Micros};

use super::cleaning::{SEGMENT, change};
use crate::rig::{TABLE, all_is_durable, replay, store};

const VALUE: Option<&[u8]> = Some(&[7; 100]);

pub(crate) fn segments(store: &Store) -> usize {
    store.writer().log().segment_count()
}

/// Runs the cleaner until it is idle, and lets its last digest become durable.
pub(crate) fn shrink(store: &Store) {
    for _ in 0..20 {
        let is_idle = (0..10_000).any(|_| {
            all_is_durable(store);
            store.clean_and_shrink() == Cleaned::Idle
        });
        assert!(is_idle, "{:?}", store.stats());
    }
}

/// Lets the master find that it is quiet, and the cleaner come to rest.
pub(crate) fn rest(store: &Store) {
    for seconds in [0, 100, 200] {
        store.writer().update_write_rate(Micros(seconds * 1_000_000));
    }
    shrink(store);
}

pub(crate) fn recovered_keys(store: &Store) -> Vec<u32> {
    let keys = replay(store, LogPosition(u64::MAX)).into_keys();
    let mut keys = Vec::from_iter(keys.map(|key| u32::from_le_bytes(key.try_into().unwrap())));
    keys.sort_unstable();
    keys
}

#[test]
fn dead_segments_leave_while_clients_write_and_nothing_is_copied() {
    let store = store(true, SEGMENT, 80);
    for number in 0..3_000 {
        change(&store, TABLE, number % 100, VALUE);
        shrink(&store);
        assert!(segments(&store) <= 5, "after {number} writes");
    }
    let work = store.stats().cleaning;
    assert!(work.emptied > 0 && work.relocated == 0, "{work:?}");
}

#[test]
fn a_segment_of_tombstones_stays_as_long_as_their_objects() {
    let store = store(true, SEGMENT, 80);
    (0..2_000).for_each(|key| change(&store, TABLE, key, VALUE));
    let (removed, kept): (Vec<u32>, _) = (0..2_000).partition(|key| key % 10 == 0);
    removed.iter().for_each(|key| change(&store, TABLE, *key, None));
    // Whichever segment is chosen, none may leave with a tombstone that is needed.
    while store.clean(Some(1_000)) != Cleaned::Idle {
        all_is_durable(&store);
    }
    assert_eq!(recovered_keys(&store), kept);
}

#[test]
fn a_quiet_master_packs_its_sparse_segments_and_then_rests() {
    let store = store(true, SEGMENT, 80);
    (0..2_000).for_each(|key| change(&store, TABLE, key, VALUE));
    let (kept, removed): (Vec<u32>, Vec<u32>) = (0..2_000).partition(|key| key % 20 == 0);
    removed.iter().for_each(|key| change(&store, TABLE, *key, None));
    shrink(&store);
    assert!(segments(&store) > 30);
    rest(&store);
    assert!(segments(&store) <= 8, "{:?}", store.stats());
    assert_eq!(recovered_keys(&store), kept);
    let work = store.stats().cleaning;
    store.writer().update_write_rate(Micros(300_000_000));
    assert_eq!(store.clean_and_shrink(), Cleaned::Idle);
    assert_eq!(store.stats().cleaning, work);
}

planted::caught! {
    ramkeep_master::mutants::UNREAD_WITH_TOMBSTONES => a_segment_of_tombstones_stays_as_long_as_their_objects,
}
