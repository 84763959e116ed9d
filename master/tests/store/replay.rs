//! Replay of one store's log into others (rules `ignore-entries-before-takeover` and `replay-writes-own-tombstones`).

use std::collections::BTreeMap;

use ramkeep_master::store::{FinishedReplay, NotTaken, Replay, ReplayError, Store};
use ramkeep_wire::certificate::Claim;
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::entry::{Entry, NewEntry, Object, Tombstone};
use ramkeep_wire::order::{LostTablet, RecoveredTablet, TabletGrant};
use ramkeep_wire::segment::OwnedSegment;
use ramkeep_wire::transaction::{self, Decision};
use ramkeep_wire::{KeyHash, LogPosition, SegmentId, TableId, Version};

use super::replay_model::{Change, change};
use super::transactions::{decide, locks};
use crate::rig::{
    CLUSTER, Connection, KEY, MASTER, SEGMENT, TABLE, append_entry, ask, begin, certify,
    each_entry, empty, finish, log_of, lost, make_durable, mutate, objects_of, put, recover,
    replay_segment, run_steps, store, whole,
};

/// Every tombstone of a log names the segment of that log in which its object stands.
pub(crate) fn assert_tombstones_name_their_segments(store: &Store) {
    let mut stands: BTreeMap<(Vec<u8>, Version), Vec<SegmentId>> = BTreeMap::new();
    let mut dead = Vec::new();
    let everything = LogPosition(u64::MAX);
    each_entry(store, everything, |end, entry| match entry {
        Entry::Object(object) => {
            stands.entry((object.key.to_vec(), object.version)).or_default().push(end.segment());
        }
        Entry::Tombstone(entry) => dead.push((entry.key.to_vec(), entry.version, entry.segment)),
        _ => {}
    });
    for (key, version, segment) in dead {
        let at = stands.get(&(key.clone(), version));
        assert!(
            at.is_some_and(|at| at.contains(&segment)),
            "a tombstone of {key:?} {version:?} names {segment:?}, but it stood in {at:?}"
        );
    }
}

fn write(store: &Store, key: &[u8]) {
    make_durable(store);
    assert_eq!(put(store, TABLE, key, b"v"), Status::Ok);
}

/// Rule `ignore-entries-before-takeover`.
#[test]
fn a_tablet_that_came_back_does_not_bring_what_an_earlier_stay_left() {
    let master = store(true, SEGMENT, 50);
    write(&master, b"k");
    master.drop_tables(&[TABLE]);
    let takeover = master.take_tablets(&[whole(TABLE)]).unwrap()[0];
    write(&master, b"other");
    let log = log_of(&master, MASTER);
    let next = empty(50);
    recover(&next, &[lost(whole(TABLE), takeover)], &log);
    next.take_tablets(&[whole(TABLE)]).unwrap();
    let keys = [b"k".to_vec(), b"other".to_vec()];
    let found: Vec<_> = objects_of(&next, &keys).into_keys().collect();
    assert_eq!(found, [b"other".to_vec()]);
    let everything = empty(50);
    recover(&everything, &[lost(whole(TABLE), LogPosition::ZERO)], &log);
    everything.take_tablets(&[whole(TABLE)]).unwrap();
    assert_eq!(objects_of(&everything, &keys).len(), 2, "the log does hold it");
}

/// Rule `replay-writes-own-tombstones`.
#[test]
fn an_object_superseded_in_replay_gets_a_tombstone_of_the_recovery_masters_own_segment() {
    let master = store(true, SEGMENT, 50);
    write(&master, b"k");
    // The rest of a segment, so that the two writes of k are in different ones.
    for number in 0..60 {
        write(&master, format!("filler {number}").as_bytes());
    }
    write(&master, b"k");
    make_durable(&master);
    let removed = mutate(&master, TABLE, b"k", None);
    assert_eq!(removed.version, Version(2));
    let log = log_of(&master, MASTER);
    let target = empty(60);
    // Something before, so that segments are numbered otherwise.
    let mut earlier = begin(&target, &[lost(whole(TABLE), LogPosition::ZERO)]);
    for segment in &log {
        replay_segment(&mut earlier, &target, segment).unwrap();
    }
    target.end_replay(earlier.id());
    let mut replay = begin(&target, &[lost(whole(TABLE), LogPosition::ZERO)]);
    // The oldest first: k appears, is superseded, and is removed.
    for segment in &log {
        replay_segment(&mut replay, &target, segment).unwrap();
    }
    let finished = finish(&mut replay, &target);
    assert_tombstones_name_their_segments(&target);
    let mut killed = Vec::new();
    each_entry(&target, finished.end, |end, entry| match entry {
        Entry::Tombstone(dead) if dead.key == b"k" && end > finished.takeover => {
            killed.push((dead.version, dead.segment));
        }
        _ => {}
    });
    assert_eq!(killed.len(), 2, "one for each object of k: {killed:?}");
    assert!(killed.iter().all(|(_, segment)| *segment >= finished.takeover.segment()));
}

#[test]
fn a_replay_without_memory_gives_up_and_leaves_nothing() {
    let master = store(true, SEGMENT, 50);
    for number in 0..400 {
        write(&master, format!("key {number}").as_bytes());
    }
    let log = log_of(&master, MASTER);
    let target = empty(6);
    let before = target.stats();
    let mut replay = begin(&target, &[lost(whole(TABLE), LogPosition::ZERO)]);
    let failed = log.iter().try_for_each(|segment| replay_segment(&mut replay, &target, segment));
    assert_eq!(failed, Err(ReplayError::OutOfMemory));
    assert!(target.stats().objects > 0);
    target.end_replay(replay.id());
    assert_eq!(replay.finish(&target), Err(ReplayError::Ended));
    while target.sweep(64) {}
    let after = target.stats();
    let figures = |stats: &ramkeep_wire::coordinator::MasterStats| {
        (stats.objects, stats.live, stats.reserved, stats.payload)
    };
    assert_eq!(figures(&after), figures(&before));
}

#[test]
fn a_range_that_was_never_here_needs_no_sweep() {
    let other = TableId(5);
    let source = store(true, SEGMENT, 6);
    source.take_tablets(&[whole(other)]).unwrap();
    put(&source, other, b"k", b"v");
    let store = store(true, 1 << 20, 8);
    let mut connection = Connection::default();
    for key in 0..10_000u32 {
        connection.write(&store, &key.to_le_bytes(), b"");
        make_durable(&store);
        connection.release(&store);
    }
    let swept = |replay: &mut Replay| {
        let steps = (0..).take_while(|_| replay.purge(&store).unwrap());
        steps.count()
    };
    let elsewhere = lost(whole(other), LogPosition::ZERO);
    let mut replay = store.begin_replay(&[elsewhere]).unwrap();
    assert_eq!(swept(&mut replay), 0);
    for segment in log_of(&source, MASTER) {
        replay_segment(&mut replay, &store, &segment).unwrap();
    }
    // The leftovers of this attempt block only the next attempt.
    let refused = store.begin_replay(&[elsewhere]);
    assert_eq!(refused.err(), Some(ReplayError::InUse));
    store.end_replay(replay.id());
    let mut again = store.begin_replay(&[elsewhere]).unwrap();
    assert!(swept(&mut again) > 0);
    store.end_replay(again.id());
    let mut third = store.begin_replay(&[elsewhere]).unwrap();
    assert_eq!(swept(&mut third), 0);
}

#[test]
fn remembered_tombstones_are_in_the_account() {
    let master = store(true, SEGMENT, 50);
    let changes: Vec<_> =
        (0..200).flat_map(|n| [Change::Write(n, vec![]), Change::Remove(n)]).collect();
    change(&master, &changes);
    let log = log_of(&master, MASTER);
    let target = empty(40);
    let used = target.stats().used;
    let mut replay = begin(&target, &[lost(whole(TABLE), LogPosition::ZERO)]);
    // Only the newest: it holds removals whose objects are older.
    replay_segment(&mut replay, &target, log.last().unwrap()).unwrap();
    assert!(target.stats().used > used);
    target.end_replay(replay.id());
    assert_eq!(target.stats().used % u64::from(SEGMENT), used % u64::from(SEGMENT));
}

#[test]
fn a_served_range_is_not_replayed_into_and_one_under_replay_is_not_taken() {
    let target = empty(20);
    let half =
        |first: u64, last| TabletGrant { table: TABLE, first: KeyHash(first), last: KeyHash(last) };
    target.take_tablets(&[half(0, 99)]).unwrap();
    let served = target.begin_replay(&[lost(half(50, 200), LogPosition::ZERO)]);
    assert_eq!(served.err(), Some(ReplayError::Served(half(50, 200))));
    let mut replay = begin(&target, &[lost(half(100, 200), LogPosition::ZERO)]);
    target.take_tablets(&[half(100, 200)]).expect_err("it is not finished");
    let began = finish(&mut replay, &target).takeover;
    write_elsewhere(&target);
    target.take_tablets(&[half(100, 150)]).expect_err("only a part of it");
    assert_eq!(target.take_tablets(&[half(100, 200)]), Ok(vec![began]));
    target.end_replay(replay.id());
    assert!(target.tablets().owns_range(TABLE, KeyHash(0), KeyHash(200)));
}

/// Moves the log on.
fn write_elsewhere(store: &Store) {
    let table = TableId(7);
    store.take_tablets(&[whole(table)]).unwrap();
    assert_eq!(put(store, table, b"k", b"v"), Status::Ok);
}

const OTHER: TableId = TableId(77);

/// A log with one object, the store that replays it, and the tablets. The other table is empty.
fn lost_of_two_tables() -> (Vec<OwnedSegment>, Store, [LostTablet; 2]) {
    let master = store(true, SEGMENT, 50);
    write(&master, b"k");
    let tablets = [TABLE, OTHER].map(|table| lost(whole(table), LogPosition::ZERO));
    (log_of(&master, MASTER), empty(20), tablets)
}

#[test]
fn a_replay_goes_on_without_the_tables_that_are_dropped() {
    let (log, target, tablets) = lost_of_two_tables();
    for (dropped, left) in [(OTHER, 1), (TABLE, 0)] {
        let mut replay = begin(&target, &tablets);
        target.drop_tables(&[dropped]);
        replay_segment(&mut replay, &target, &log[0]).unwrap();
        assert_eq!(target.stats().objects, 1);
        finish(&mut replay, &target);
        while target.sweep(64) {}
        assert_eq!(target.stats().objects, left);
        target.end_replay(replay.id());
    }
}

#[test]
fn a_replay_ends_when_all_its_tables_are_dropped() {
    let master = store(true, SEGMENT, 50);
    write(&master, b"k");
    let log = log_of(&master, MASTER);
    let target = empty(20);
    let mut replay = begin(&target, &[lost(whole(TABLE), LogPosition::ZERO)]);
    replay_segment(&mut replay, &target, &log[0]).unwrap();
    assert_eq!(target.stats().objects, 1);
    target.drop_tables(&[TABLE]);
    assert_eq!(replay.finish(&target), Err(ReplayError::Ended));
    while target.sweep(64) {}
    assert_eq!(target.stats().objects, 0);
}

/// A sweep of both tables would let the other table's tablet be taken over empty.
#[test]
fn a_table_dropped_after_its_replay_finished_leaves_what_was_replayed_of_others() {
    let (log, target, tablets) = lost_of_two_tables();
    let mut replay = begin(&target, &tablets);
    replay_segment(&mut replay, &target, &log[0]).unwrap();
    let FinishedReplay { takeover, .. } = replay.finish(&target).unwrap().unwrap();
    target.drop_tables(&[OTHER]);
    while target.sweep(64) {}
    let recovered = |table, takeover| RecoveredTablet { range: whole(table), takeover };
    assert_eq!(
        target.take_recovered(&[recovered(OTHER, takeover)]),
        Err(NotTaken::NotReplayed(whole(OTHER)))
    );
    assert_eq!(
        target.take_recovered(&[recovered(TABLE, LogPosition(takeover.0 + 1))]),
        Err(NotTaken::NotReplayed(whole(TABLE))),
        "it began elsewhere"
    );
    assert_eq!(target.take_recovered(&[recovered(TABLE, takeover)]), Ok(vec![takeover]));
    assert_eq!(target.stats().objects, 1);
}

#[test]
fn a_batch_of_ended_transactions_that_needs_several_heads_is_applied_once() {
    let source = store(true, 8 * SEGMENT, 8);
    for client in 1..=20 {
        assert!(locks(&source, client, b"k", transaction::Change::Write, &[7; 1_000]));
        decide(&source, client, b"k", Decision::Abort);
    }
    let [segment] = &log_of(&source, MASTER)[..] else { panic!("the log has several segments") };
    // Whatever room the head has left, its records and tombstones end up on both sides of a roll.
    for filler in (0..SEGMENT as usize * 3 / 4).step_by(200) {
        let target = empty(200);
        target.take_tablets(&[whole(OTHER)]).unwrap();
        assert_eq!(put(&target, OTHER, b"filler", &vec![0; filler]), Status::Ok);
        let mut replay = begin(&target, &[lost(whole(TABLE), LogPosition::ZERO)]);
        run_steps(&target, |at| {
            let step = replay.step(&target, &segment.segment(), at);
            let mut records = 0;
            each_entry(&target, LogPosition(u64::MAX), |_, entry| {
                records += usize::from(matches!(entry, Entry::Object(it) if it.table.is_shadow()));
            });
            assert!(records <= 20, "20 records were appended {records} times");
            step
        })
        .unwrap();
    }
}

planted::caught! {
    ramkeep_master::mutants::REPLAY_REPEATS_BATCH => a_batch_of_ended_transactions_that_needs_several_heads_is_applied_once,
    ramkeep_master::mutants::REPLAY_LEAVES_NO_TOMBSTONE => an_object_superseded_in_replay_gets_a_tombstone_of_the_recovery_masters_own_segment,
    ramkeep_master::mutants::DROP_ENDS_REPLAY => a_table_dropped_after_its_replay_finished_leaves_what_was_replayed_of_others,
    ramkeep_master::mutants::REPLAY_IGNORES_TAKEOVER => a_tablet_that_came_back_does_not_bring_what_an_earlier_stay_left,
}

/// The first segment of a log, with these entries at its end.
fn with_entries(log: &OwnedSegment, entries: &[NewEntry<'_>]) -> OwnedSegment {
    let mut contents = log.segment().contents().to_vec();
    entries.iter().for_each(|entry| append_entry(&mut contents, entry));
    let Claim { segment, kind, .. } = *log.segment().claim();
    let claim = Claim::closed(CLUSTER, MASTER, segment, kind, contents.len() as u32);
    OwnedSegment::verify(claim, certify(&KEY, &claim, &contents), contents, &KEY.into()).unwrap()
}

#[test]
fn a_log_that_names_the_last_version_takes_none_from_others() {
    let last = Version(u64::MAX);
    let object = Object {
        table: TABLE,
        version: last,
        expiry: None,
        counter: false,
        replaces: None,
        key: b"last",
        value: b"v",
    };
    let removed = Tombstone { table: TABLE, version: last, segment: SegmentId(1), key: b"removed" };
    let entries =
        [NewEntry::Object(object), NewEntry::Tombstone(removed), NewEntry::SafeVersion(last)];
    let log = log_of(&store(true, SEGMENT, 4), MASTER);
    let recovery_master = empty(20);
    let tablets = [lost(whole(TABLE), LogPosition::ZERO)];
    recover(&recovery_master, &tablets, &[with_entries(&log[0], &entries)]);
    recovery_master.take_tablets(&[whole(TABLE)]).unwrap();
    let mut connection = Connection::default();
    let mut call = |op, key: &[u8]| {
        let reply = connection.call_durably(&recovery_master, ask(op, key, b"w"));
        (reply.status, reply.version)
    };
    assert_eq!(call(Op::Write, b"last"), (Status::Overflow, Version(0)));
    assert_eq!(call(Op::Remove, b"last"), (Status::Ok, last));
    for key in [&b"last"[..], b"removed", b"new"] {
        let (status, first) = call(Op::Write, key);
        assert_eq!((status, first), (Status::Ok, Version(1 << 63)));
        assert_eq!(call(Op::Write, key), (Status::Ok, first.next()));
    }
}
