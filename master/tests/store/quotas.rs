//! What a quota refuses, and what it never refuses.

use ramkeep_master::store::Store;
use ramkeep_wire::data::Status;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{KeyHash, LogPosition, SegmentId};

use crate::rig::{
    Connection, MASTER, TABLE, begin, empty, finish, limit, log_of, lost, put, replay_segment,
    store,
};

/// Writes an object of `bytes` bytes, its key included.
fn write(store: &Store, key: u8, bytes: usize) -> Status {
    put(store, TABLE, &[key], &vec![0; bytes - 1])
}

#[test]
fn a_quota_refuses_only_growth() {
    let store = store(false, 64 << 10, 4);
    assert_eq!(write(&store, 1, 60), Status::Ok);
    limit(&store, 100);
    assert_eq!(write(&store, 2, 41), Status::QuotaExceeded);
    assert_eq!(write(&store, 2, 40), Status::Ok);
    assert_eq!(write(&store, 1, 61), Status::QuotaExceeded);
    limit(&store, 30);
    assert_eq!(write(&store, 1, 60), Status::Ok);
    assert_eq!(write(&store, 1, 10), Status::Ok);
    let removed = Connection::default().remove(&store, &[2]);
    assert_eq!(removed.unwrap().status, Status::Ok);
    assert_eq!(write(&store, 3, 21), Status::QuotaExceeded);
    assert_eq!(write(&store, 3, 20), Status::Ok);
}

#[test]
fn the_share_of_a_quota_follows_tablets_and_replays() {
    let half = |first| TabletGrant {
        table: TABLE,
        first: KeyHash(first),
        last: KeyHash(first + u64::MAX / 2),
    };
    let crashed = store(true, 4_096, 4);
    let living = empty(20);
    let upper = half(1 << 63);
    limit(&living, 200);
    living.take_tablets(&[half(0)]).unwrap();
    let is_owned = |key: u8| living.tablets().owned(TABLE, &[key]).is_some();
    let [ours, theirs] = [true, false].map(|so| (0..99).find(|key| is_owned(*key) == so).unwrap());
    assert_eq!(write(&living, ours, 101), Status::QuotaExceeded);
    assert_eq!(write(&crashed, theirs, 150), Status::Ok);
    let replay = || {
        let mut replay = begin(&living, &[lost(upper, LogPosition::new(SegmentId(1), 0))]);
        replay_segment(&mut replay, &living, &log_of(&crashed, MASTER)[0]).unwrap();
        replay
    };

    let abandoned = replay().id();
    assert_eq!(write(&living, ours, 50), Status::Ok);
    living.end_replay(abandoned);
    assert_eq!(write(&living, ours, 100), Status::RetryLater);
    while living.writer().sweep(&living.pin(), usize::MAX) {}
    assert_eq!(write(&living, ours, 100), Status::Ok);

    // The replay takes the table above its quota.
    finish(&mut replay(), &living);
    living.take_tablets(&[upper]).unwrap();
    assert_eq!(write(&living, theirs, 1), Status::Ok);
    assert_eq!(write(&living, ours, 200), Status::QuotaExceeded);
    assert_eq!(write(&living, ours, 199), Status::Ok);
}
