//! Replay of random logs, against the store that wrote them.

use std::collections::BTreeMap;

use proptest::prelude::*;
use ramkeep_master::store::{Finished, NotTaken, Replay, ReplayError, Store};
use ramkeep_wire::data::{Op, RejectRules, Status};
use ramkeep_wire::entry::Entry;
use ramkeep_wire::order::{LostTablet, RecoveredTablet, TabletGrant};
use ramkeep_wire::segment::ProvedSegment;
use ramkeep_wire::{KeyHash, KeyHasher, LogPosition, ServerId, TableId, Version};

use crate::durable::make_durable;
use crate::replay::{
    Change, SEGMENT, assert_tombstones_name_their_segments, begin, empty, finish, log_of, lost,
    objects_of, recover, replay_segment,
};
use crate::support::{Connection, MASTER, Objects, TABLE, ask, each_entry, owned, store, whole};

fn changes() -> impl Strategy<Value = Vec<Change>> {
    let value = || prop::collection::vec(any::<u8>(), 0..120);
    let change = prop_oneof![
        3 => (0..24u8, value()).prop_map(|(key, value)| Change::Write(key, value)),
        2 => (0..24u8).prop_map(Change::Remove),
    ];
    prop::collection::vec(change, 0..160)
}

#[derive(Clone, Debug)]
struct Plan {
    first_stay: Vec<Change>,
    changes: Vec<Change>,
    /// Between two partitions.
    cut: u64,
    /// Orders the segments of each attempt.
    orders: Vec<u64>,
    /// Segments that an attempt replays before it is given up.
    given_up_after: Vec<usize>,
    same_master: bool,
}

fn plan() -> impl Strategy<Value = Plan> {
    (
        changes(),
        changes(),
        any::<u64>(),
        prop::collection::vec(any::<u64>(), 6),
        prop::collection::vec(0..12usize, 0..3),
        any::<bool>(),
    )
        .prop_map(
            |(first_stay, changes, cut, orders, given_up_after, same_master)| Plan {
                first_stay,
                changes,
                cut: cut.max(1),
                orders,
                given_up_after,
                same_master,
            },
        )
}

pub(crate) fn key(number: u8) -> Vec<u8> {
    format!("key-{number}").into_bytes()
}

/// Makes the changes; returns the highest version that each key has had.
fn change(store: &Store, changes: &[Change]) -> BTreeMap<Vec<u8>, Version> {
    let mut highest = BTreeMap::new();
    for change in changes {
        make_durable(store);
        let (guard, tablets) = (store.pin(), store.tablets());
        let mut writer = store.writer();
        let rules = RejectRules::default();
        let (key, answer) = match change {
            Change::Write(number, value) => {
                let key = key(*number);
                let answer = writer.write(&guard, owned(&tablets, &key), value, rules);
                (key, answer)
            }
            Change::Remove(number) => {
                let key = key(*number);
                let answer = writer.remove(&guard, owned(&tablets, &key), rules);
                (key, answer)
            }
        };
        assert_eq!(answer.status, Status::Ok);
        let known: &mut Version = highest.entry(key).or_default();
        *known = answer.version.max(*known);
    }
    make_durable(store);
    highest
}

fn shuffled(log: &[ProvedSegment], seed: u64) -> Vec<&ProvedSegment> {
    let mut order: Vec<_> = log.iter().collect();
    let rank = |segment: &&ProvedSegment| {
        let id = segment.segment().claim().segment.0;
        (id.wrapping_mul(seed | 1)).rotate_left(29) ^ seed
    };
    order.sort_by_key(rank);
    order
}

/// Replays the log into `store` as the plan says; returns the takeover.
fn follow(
    plan: &Plan,
    store: &Store,
    tablets: &[LostTablet],
    log: &[ProvedSegment],
) -> LogPosition {
    for (attempt, count) in plan.given_up_after.iter().enumerate() {
        let mut replay = begin(store, tablets);
        for segment in shuffled(log, plan.orders[attempt]).into_iter().take(*count) {
            replay_segment(&mut replay, store, segment).unwrap();
        }
        store.end_replay(replay.id());
    }
    let mut replay = begin(store, tablets);
    for segment in shuffled(log, plan.orders[5]) {
        replay_segment(&mut replay, store, segment).unwrap();
    }
    if let Some(again) = log.first() {
        replay_segment(&mut replay, store, again).unwrap();
    }
    finish(&mut replay, store).takeover
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn what_is_replayed_is_what_the_crashed_master_held(plan in plan()) {
        let source = store(true, SEGMENT, 50);
        change(&source, &plan.first_stay);
        source.drop_table(TABLE);
        let takeover = source.take_tablets(&[whole(TABLE)]).unwrap()[0];
        let highest = change(&source, &plan.changes);
        let keys: Vec<_> = (0..24).map(key).collect();
        let held = objects_of(&source, &keys);
        let log = log_of(&source, MASTER);

        let parts = [(0, plan.cut - 1), (plan.cut, u64::MAX)];
        let one = empty(60);
        let other = empty(60);
        let mut recovered = Objects::new();
        for (number, (first, last)) in parts.into_iter().enumerate() {
            let range = TabletGrant { table: TABLE, first: KeyHash(first), last: KeyHash(last) };
            let target = if number == 0 || plan.same_master { &one } else { &other };
            let began = follow(&plan, target, &[lost(range, takeover)], &log);
            prop_assert!(objects_of(target, &keys).keys().all(|key| KeyHasher::default().hash(TABLE, key) < KeyHash(first)),
                "nothing is served before the tablet is taken");
            prop_assert_eq!(target.take_tablets(&[range]).unwrap(), vec![began]);
            prop_assert_eq!(target.take_tablets(&[range]).unwrap(), vec![began]);
            let here = |key: &&Vec<u8>| range.first <= KeyHasher::default().hash(TABLE, key) && KeyHasher::default().hash(TABLE, key) <= range.last;
            let mine: Vec<_> = keys.iter().filter(here).cloned().collect();
            recovered.extend(objects_of(target, &mine));

            // The recovery master crashes, too.
            let next = empty(60);
            recover(&next, &[lost(range, began)], &log_of(target, ServerId(8)));
            next.take_tablets(&[range]).unwrap();
            prop_assert_eq!(objects_of(&next, &mine), objects_of(target, &mine));
        }
        prop_assert_eq!(&recovered, &held);
        let stores = if plan.same_master { vec![&one] } else { vec![&one, &other] };
        let count: u64 = stores.iter().map(|store| store.stats().objects).sum();
        prop_assert_eq!(count, held.len() as u64, "nothing else is in the index");
        for target in stores {
            assert_tombstones_name_their_segments(target);
            for key in &keys {
                if target.tablets().owned(TABLE, key).is_none() {
                    continue;
                }
                let mut connection = Connection::default();
                make_durable(target);
                let id = connection.send(target, &[ask(Op::Write, key, b"next")])[0];
                make_durable(target);
                connection.release(target);
                let written = connection.replies().remove(&id).unwrap();
                prop_assert_eq!(written.status, Status::Ok);
                let used = highest.get(key).copied().unwrap_or_default();
                prop_assert!(written.version > used, "{:?} of {:?} was used before", written.version, used);
            }
        }
    }
}

fn write(store: &Store, key: &[u8]) -> Version {
    make_durable(store);
    let (guard, tablets) = (store.pin(), store.tablets());
    let answer = store
        .writer()
        .write(&guard, owned(&tablets, key), b"v", RejectRules::default());
    assert_eq!(answer.status, Status::Ok);
    answer.version
}

/// SAFETY 20.
#[test]
fn a_tablet_that_came_back_does_not_bring_what_an_earlier_stay_left() {
    let master = store(true, SEGMENT, 50);
    write(&master, b"k");
    master.drop_table(TABLE);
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
    assert_eq!(
        objects_of(&everything, &keys).len(),
        2,
        "the log does hold it"
    );
}

/// SAFETY 21.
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
    let (guard, tablets) = (master.pin(), master.tablets());
    let removed = master
        .writer()
        .remove(&guard, owned(&tablets, b"k"), RejectRules::default());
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
    assert!(
        killed
            .iter()
            .all(|(_, segment)| *segment >= finished.takeover.segment())
    );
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
    let failed = log
        .iter()
        .try_for_each(|segment| replay_segment(&mut replay, &target, segment));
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
    let owned = source.tablets();
    let owned = owned.owned(other, b"k").unwrap();
    source
        .writer()
        .write(&source.pin(), owned, b"v", Default::default());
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
    // What this try left is in the way of the next, and only of that.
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
    let changes: Vec<_> = (0..200)
        .flat_map(|n| [Change::Write(n, vec![]), Change::Remove(n)])
        .collect();
    change(&master, &changes);
    let log = log_of(&master, MASTER);
    let target = empty(40);
    let used = target.stats().used;
    let mut replay = begin(&target, &[lost(whole(TABLE), LogPosition::ZERO)]);
    // Only the newest: it holds removals whose objects are older.
    replay_segment(&mut replay, &target, log.last().unwrap()).unwrap();
    assert!(target.stats().used > used);
    target.end_replay(replay.id());
    assert_eq!(
        target.stats().used % u64::from(SEGMENT),
        used % u64::from(SEGMENT)
    );
}

#[test]
fn a_served_range_is_not_replayed_into_and_one_under_replay_is_not_taken() {
    let target = empty(20);
    let half = |first: u64, last| TabletGrant {
        table: TABLE,
        first: KeyHash(first),
        last: KeyHash(last),
    };
    target.take_tablets(&[half(0, 99)]).unwrap();
    let served = target.begin_replay(&[lost(half(50, 200), LogPosition::ZERO)]);
    assert_eq!(served.err(), Some(ReplayError::Served(half(50, 200))));
    let mut replay = begin(&target, &[lost(half(100, 200), LogPosition::ZERO)]);
    target
        .take_tablets(&[half(100, 200)])
        .expect_err("it is not finished");
    let began = finish(&mut replay, &target).takeover;
    write_elsewhere(&target);
    target
        .take_tablets(&[half(100, 150)])
        .expect_err("only a part of it");
    assert_eq!(target.take_tablets(&[half(100, 200)]), Ok(vec![began]));
    target.end_replay(replay.id());
    assert!(target.tablets().owns_range(TABLE, KeyHash(0), KeyHash(200)));
}

/// Moves the log on.
fn write_elsewhere(store: &Store) {
    let table = TableId(7);
    store.take_tablets(&[whole(table)]).unwrap();
    let (guard, tablets) = (store.pin(), store.tablets());
    let owned = tablets.owned(table, b"k").unwrap();
    let answer = store
        .writer()
        .write(&guard, owned, b"v", RejectRules::default());
    assert_eq!(answer.status, Status::Ok);
}

const OTHER: TableId = TableId(77);

/// A log with one object, the store that replays it, and the tablets. The other table is empty.
fn lost_of_two_tables() -> (Vec<ProvedSegment>, Store, [LostTablet; 2]) {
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
        target.drop_table(dropped);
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
    target.drop_table(TABLE);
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
    let Finished { takeover, .. } = replay.finish(&target).unwrap().unwrap();
    target.drop_table(OTHER);
    while target.sweep(64) {}
    let recovered = |table, takeover| RecoveredTablet {
        range: whole(table),
        takeover,
    };
    assert_eq!(
        target.take_recovered(&[recovered(OTHER, takeover)]),
        Err(NotTaken::NotReplayed(whole(OTHER)))
    );
    assert_eq!(
        target.take_recovered(&[recovered(TABLE, LogPosition(takeover.0 + 1))]),
        Err(NotTaken::NotReplayed(whole(TABLE))),
        "it began elsewhere"
    );
    assert_eq!(
        target.take_recovered(&[recovered(TABLE, takeover)]),
        Ok(vec![takeover])
    );
    assert_eq!(target.stats().objects, 1);
}

planted::caught! {
    ramkeep_master::mutants::REPLAY_LEAVES_NO_TOMBSTONE => an_object_superseded_in_replay_gets_a_tombstone_of_the_recovery_masters_own_segment,
    ramkeep_master::mutants::DROP_ENDS_REPLAY => a_table_dropped_after_its_replay_finished_leaves_what_was_replayed_of_others,
    ramkeep_master::mutants::REPLAY_IGNORES_TAKEOVER => a_tablet_that_came_back_does_not_bring_what_an_earlier_stay_left,
}
