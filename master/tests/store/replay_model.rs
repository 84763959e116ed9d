//! Replay of random logs, against the store that wrote them.

use std::collections::BTreeMap;

use proptest::prelude::*;
use ramkeep_master::store::Store;
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::order::{LostTablet, TabletGrant};
use ramkeep_wire::segment::OwnedSegment;
use ramkeep_wire::{KeyHash, KeyHasher, LogPosition, ServerId, Version};

use super::replay::assert_tombstones_name_their_segments;
use crate::rig::{
    Connection, MASTER, Objects, SEGMENT, TABLE, ask, begin, empty, finish, log_of, lost,
    make_durable, mutate, objects_of, recover, replay_segment, store, whole,
};

#[derive(Clone, Debug)]
pub(crate) enum Change {
    Write(u8, Vec<u8>),
    Remove(u8),
}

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
        .prop_map(|(first_stay, changes, cut, orders, given_up_after, same_master)| Plan {
            first_stay,
            changes,
            cut: cut.max(1),
            orders,
            given_up_after,
            same_master,
        })
}

fn key(number: u8) -> Vec<u8> {
    format!("key-{number}").into_bytes()
}

/// Makes the changes; returns the highest version that each key has had.
pub(crate) fn change(store: &Store, changes: &[Change]) -> BTreeMap<Vec<u8>, Version> {
    let mut highest = BTreeMap::new();
    for change in changes {
        make_durable(store);
        let (key, value) = match change {
            Change::Write(number, value) => (key(*number), Some(&value[..])),
            Change::Remove(number) => (key(*number), None),
        };
        let answer = mutate(store, TABLE, &key, value);
        assert_eq!(answer.status, Status::Ok);
        let known: &mut Version = highest.entry(key).or_default();
        *known = answer.version.max(*known);
    }
    make_durable(store);
    highest
}

fn shuffled(log: &[OwnedSegment], seed: u64) -> Vec<&OwnedSegment> {
    let mut order: Vec<_> = log.iter().collect();
    let rank = |segment: &&OwnedSegment| {
        let id = segment.segment().claim().segment.0;
        id.wrapping_mul(seed | 1).rotate_left(29) ^ seed
    };
    order.sort_by_key(rank);
    order
}

/// Replays the log into `store` as the plan says; returns the takeover.
fn follow(plan: &Plan, store: &Store, tablets: &[LostTablet], log: &[OwnedSegment]) -> LogPosition {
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
        source.drop_tables(&[TABLE]);
        let takeover = source.take_tablets(&[whole(TABLE)]).unwrap()[0];
        let highest = change(&source, &plan.changes);
        let keys: Vec<_> = (0..24).map(key).collect();
        let held = objects_of(&source, &keys);
        let log = log_of(&source, MASTER);

        let parts = [(0, plan.cut - 1), (plan.cut, u64::MAX)];
        let first_store = empty(60);
        let other = empty(60);
        let mut recovered = Objects::new();
        for (number, (first, last)) in parts.into_iter().enumerate() {
            let range = TabletGrant { table: TABLE, first: KeyHash(first), last: KeyHash(last) };
            let target = if number == 0 || plan.same_master { &first_store } else { &other };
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
        let stores = if plan.same_master { vec![&first_store] } else { vec![&first_store, &other] };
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
                let written = connection.call_durably(target, ask(Op::Write, key, b"next"));
                prop_assert_eq!(written.status, Status::Ok);
                let used = highest.get(key).copied().unwrap_or_default();
                prop_assert!(written.version > used, "{:?} of {:?} was used before", written.version, used);
            }
        }
    }
}
