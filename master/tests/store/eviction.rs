//! What a full table with a policy loses, and what it keeps.

use std::ops::Range;
use std::time::Duration;

use ramkeep_master::store::Store;
use ramkeep_wire::access::Access;
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::eviction::EvictionPolicy;
use ramkeep_wire::redis_keys::{MARK, PART};
use ramkeep_wire::standby::moves_can_spread;
use ramkeep_wire::transaction::Change;

use super::transactions::locks;
use crate::rig::{Connection, TABLE, ask, call, make_durable, plain, recovered, store};

/// The bytes of a key and its value.
const OBJECT: u64 = 100;

fn cache(policy: EvictionPolicy, objects: Option<u64>, segments: u64) -> Store {
    let store = store(true, 4_096, segments);
    let mut access = Access::default();
    access.set_quota(TABLE, objects.map(|count| count * OBJECT)).unwrap();
    access.set_eviction(TABLE, policy).unwrap();
    store.set_access(access);
    store
}

/// Writes as a client does, which asks again while the master makes room.
fn write(store: &Store, key: u32, ttl: Option<Duration>) -> Status {
    let mut client = Connection::default();
    let mut answers = (0..1_000).map(|_| {
        make_durable(store);
        client.gives.ttl = ttl;
        call(store, &mut client, ask(Op::Write, &key.to_le_bytes(), &[0; OBJECT as usize - 4]))
            .status
    });
    answers.find(|status| *status != Status::RetryLater).expect("the write waits for ever")
}

fn fill(store: &Store, keys: Range<u32>, ttl: Option<Duration>) {
    keys.for_each(|key| assert_eq!(write(store, key, ttl), Status::Ok, "{key}"));
}

fn present(store: &Store, keys: Range<u32>) -> Vec<u32> {
    keys.filter(|key| plain(store, Op::Read, &key.to_le_bytes(), b"").status == Status::Ok)
        .collect()
}

#[test]
fn keys_that_are_read_stay_and_evicted_ones_do_not_return_after_a_crash() {
    let store = cache(EvictionPolicy::All, Some(200), 100);
    for first in (0..800).step_by(20) {
        fill(&store, first..first + 20, None);
        assert_eq!(present(&store, 0..20).len(), 20);
    }
    let kept = present(&store, 0..800);
    assert!((180..=200).contains(&kept.len()), "{kept:?}");
    assert_eq!(present(&store, 720..800).len(), 80);
    assert_eq!(present(&recovered(&store), 0..800), kept);
}

#[test]
#[ignore = "long"]
fn a_table_without_a_quota_takes_many_times_the_memory() {
    let store = cache(EvictionPolicy::All, None, 40);
    fill(&store, 0..6_000, None);
    let strict = cache(EvictionPolicy::None, None, 40);
    let capacity = (0..6_000).take_while(|key| write(&strict, *key, None) == Status::Ok).count();
    let kept = present(&store, 0..6_000).len();
    assert!((capacity * 2 / 3..capacity).contains(&kept), "{kept} of {capacity}");
}

#[test]
#[ignore = "long"]
fn a_full_cache_keeps_the_room_for_a_takeover_and_little_more() {
    for masters in [2, 4, 10] {
        let store = cache(EvictionPolicy::All, None, 40);
        store.keep_room_for_recovery(masters);
        fill(&store, 0..3_000, None);
        let stats = store.stats();
        let spreads = |more| {
            let others = (1..masters).map(|_| (stats.room - more, stats.memory));
            moves_can_spread(stats.takes() + more, others)
        };
        assert!(spreads(0) && !spreads(stats.memory / 8), "{masters}: {stats:?}");
    }
}

#[test]
fn a_full_cache_stays_within_its_planned_log() {
    let store = cache(EvictionPolicy::All, None, 40);
    let planned_data = store.stats().index + (16 << 10);
    store.keep_room_for_recovery(10);
    store.plan_log(Some(planned_data / 3 * 4));
    fill(&store, 0..1_000, None);
    let stats = store.stats();
    let taken = stats.live + stats.index;
    assert!((planned_data / 8 * 7..=planned_data).contains(&taken), "{planned_data}: {stats:?}");
}

#[test]
fn a_policy_for_expiring_keys_spares_the_others_and_then_refuses() {
    let store = cache(EvictionPolicy::Expiring, Some(100), 100);
    fill(&store, 0..50, None);
    fill(&store, 1_000..1_300, Some(Duration::from_secs(100)));
    fill(&store, 50..100, None);
    assert_eq!(write(&store, 100, None), Status::QuotaExceeded);
    assert_eq!(present(&store, 0..1_300), Vec::from_iter(0..100));
}

#[test]
fn neither_a_locked_key_nor_a_part_is_evicted() {
    let store = cache(EvictionPolicy::All, Some(50), 100);
    let kept = [b"locked".to_vec(), [MARK, &[PART; 13]].concat()];
    kept.iter().for_each(|key| drop(plain(&store, Op::Write, key, b"kept")));
    assert!(locks(&store, 1, b"locked", Change::Read, b""));
    fill(&store, 0..500, None);
    assert!(kept.iter().all(|key| plain(&store, Op::Read, key, b"").value == b"kept"));
}

#[test]
fn a_write_that_can_never_fit_evicts_nothing() {
    let store = cache(EvictionPolicy::All, Some(10), 100);
    fill(&store, 0..5, None);
    assert_eq!(plain(&store, Op::Write, b"large", &[0; 1_100]).status, Status::QuotaExceeded);
    fill(&store, 5..6, None);
    assert_eq!(present(&store, 0..6).len(), 6);
}

planted::caught! {
    ramkeep_master::mutants::EVICT_UNLOGGED => keys_that_are_read_stay_and_evicted_ones_do_not_return_after_a_crash,
    ramkeep_master::mutants::EVICT_LOCKED => neither_a_locked_key_nor_a_part_is_evicted,
    ramkeep_master::mutants::EVICT_PARTS => neither_a_locked_key_nor_a_part_is_evicted,
}
