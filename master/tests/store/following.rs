//! A master's RAM follows its live data, and its budget is only the limit.

use std::cell::RefCell;
use std::time::Duration;

use ramkeep_master::share::Share;
use ramkeep_master::store::{Cleaned, Store};
use ramkeep_wire::data::Status;
use ramkeep_wire::{Micros, SplitMix64};

use super::cleaning::change;
use super::shrinking::{recovered_keys, rest, segments, shrink};
use crate::rig::{Connection, TABLE, all_is_durable, put, store, value_of};

/// Large beside a digest.
const SEGMENT: u32 = 64 << 10;
const VALUE: &[u8] = &[7; 900];
const KEYS: u32 = 4_000;
/// The segments of the budget. The keys fill about a sixth of them.
const BUDGET: u64 = 400;
/// The head, an open survivor, and the sources that wait for that.
const IN_TRANSIT: usize = 7;

fn filled(follows: bool) -> Store {
    let store = store(true, SEGMENT, BUDGET);
    if follows {
        store.make_memory_elastic();
    }
    (0..KEYS).for_each(|key| change(&store, TABLE, key, Some(VALUE)));
    store
}

fn live_segments(store: &Store) -> usize {
    store.stats().live.div_ceil(u64::from(SEGMENT)) as usize
}

/// Makes `count` overwrites, none of which is refused. Calls `after` with the time that each must take.
/// Returns the greatest length of the log.
fn overwrite(store: &Store, count: u32, after: impl Fn(Duration)) -> usize {
    let mut random = SplitMix64(1);
    let mut longest = 0;
    for _ in 0..count {
        let key = (random.below(KEYS.into()) as u32).to_le_bytes();
        assert_eq!(put(store, TABLE, &key, VALUE), Status::Ok);
        store.writer().update_write_rate(Micros(0));
        let cost = store.writer().review_pace(VALUE.len() as u64);
        all_is_durable(store);
        after(cost);
        longest = longest.max(segments(store));
    }
    longest
}

/// Lets the master find that its writes pause. It is not quiet yet.
fn pause(store: &Store) {
    for seconds in [0, 1, 2] {
        store.writer().update_write_rate(Micros(seconds * 1_000_000));
    }
}

/// Lets the cleaner pack until it wants no more.
fn pack(store: &Store) {
    pause(store);
    store.allow_packing();
    let ends = (0..1_000).any(|_| {
        shrink(store);
        !store.allow_packing()
    });
    assert!(ends, "{:?}", store.stats());
}

#[test]
#[ignore = "long"]
fn under_overwrites_a_log_stays_a_third_above_its_live_data() {
    let store = filled(true);
    let longest = overwrite(&store, 4 * KEYS, |cost| {
        assert_eq!(cost, Duration::ZERO, "the cleaner keeps up");
        shrink(&store);
    });
    assert!(longest <= live_segments(&store) * 4 / 3 + IN_TRANSIT, "{longest}");
    let work = store.stats().cleaning;
    assert!(work.relocated < work.written * 3 / 2, "{work:?}");
}

/// Overwrites while no time passes. Returns the greatest length of the log, and the percentage of the
/// written bytes that the cleaner copies once the log has grown.
fn overwrite_heavily(store: &Store, room_in_segments: usize) -> (usize, u64) {
    store.writer().set_log_room(room_in_segments as u64 * u64::from(SEGMENT));
    let mut random = SplitMix64(1);
    let mut longest = 0;
    let [first, last] = [3 * KEYS, 2 * KEYS].map(|count| {
        for _ in 0..count {
            let key = (random.below(KEYS.into()) as u32).to_le_bytes();
            // Only the writes of clients count as heavy.
            Connection::default().write(store, &key, VALUE);
            store.writer().update_write_rate(Micros(0));
            all_is_durable(store);
            shrink(store);
            longest = longest.max(segments(store));
        }
        store.stats().cleaning
    });
    (longest, (last.relocated - first.relocated) * 100 / (last.written - first.written))
}

#[test]
#[ignore = "long"]
fn heavy_overwrites_let_a_log_grow_and_copy_little_until_they_end() {
    let store = filled(true);
    let live = live_segments(&store);
    let (longest, copied_percent) = overwrite_heavily(&store, BUDGET as usize);
    assert!((2 * live..=live * 5 / 2 + IN_TRANSIT).contains(&longest), "{longest}");
    assert!(copied_percent <= 30, "{copied_percent}");
    for key in 0..700 {
        change(&store, TABLE, key, Some(VALUE));
        store.writer().update_write_rate(Micros(u64::from(key) * 100_000));
        assert!(!store.is_throttled(), "light writers do not pay for the heavy ones");
    }
    shrink(&store);
    assert!(segments(&store) <= live * 4 / 3 + IN_TRANSIT, "{:?}", store.stats());
    assert!((0..KEYS).all(|key| value_of(&store, &key.to_le_bytes()).as_deref() == Some(VALUE)));
}

#[test]
#[ignore = "long"]
fn heavy_overwrites_keep_a_log_within_the_room_of_its_backups() {
    let store = filled(true);
    let room = live_segments(&store) * 7 / 4;
    let (longest, _) = overwrite_heavily(&store, room);
    assert!((room * 7 / 8..=room).contains(&longest), "{longest} of {room}");
}

#[test]
#[ignore = "long"]
fn heavy_overwrites_keep_a_log_within_its_plan() {
    let store = filled(true);
    let room = live_segments(&store) * 7 / 4;
    store.plan_log(Some(room as u64 * u64::from(SEGMENT) + store.stats().index));
    let (longest, _) = overwrite_heavily(&store, BUDGET as usize);
    assert!((room * 7 / 8..=room).contains(&longest), "{longest} of {room}");
}

#[test]
fn a_log_that_does_not_follow_its_data_is_not_copied_while_it_has_room() {
    let store = filled(false);
    let longest = overwrite(&store, 2 * KEYS, |_| shrink(&store));
    assert!(longest > 2 * live_segments(&store));
    pack(&store);
    assert_eq!(store.stats().cleaning.relocated, 0);
}

#[test]
fn writers_that_outrun_the_cleaner_slow_down_until_it_has_caught_up() {
    let store = filled(true);
    store.writer().update_write_rate(Micros(0));
    let costs = RefCell::new(Vec::new());
    overwrite(&store, KEYS, |cost| costs.borrow_mut().push(cost));
    let costs = costs.take();
    let free = costs.iter().take_while(|cost| cost.is_zero()).count();
    assert!((KEYS as usize / 3..KEYS as usize * 2 / 3).contains(&free), "{free}");
    let samples = Vec::from_iter(costs[free..].iter().step_by(100));
    assert!(samples.is_sorted() && *samples[samples.len() - 1] > 100 * *samples[0], "{samples:?}");
    assert_eq!(store.writer().share_of_cleaner(), Share::ALL);
    shrink(&store);
    store.writer().update_write_rate(Micros(0));
    assert!(!store.is_throttled());
}

#[test]
fn no_write_is_refused_for_the_limit() {
    let store = filled(true);
    assert!(overwrite(&store, 3 * KEYS, |_| ()) > 3 * live_segments(&store));
    assert_eq!(store.stats().cleaning.waits, 0);
}

#[test]
fn when_writes_pause_the_log_is_packed_at_the_callers_pace_and_the_cleaner_rests() {
    let store = filled(true);
    overwrite(&store, 2 * KEYS, |_| shrink(&store));
    let begun = || store.writer().log().cleaner_steps().begun;
    let before = begun();
    pause(&store);
    store.allow_packing();
    shrink(&store);
    assert_eq!(begun(), before + 1);
    pack(&store);
    assert!(segments(&store) <= live_segments(&store) * 9 / 8 + 2, "{:?}", store.stats());
    assert_eq!(store.clean_and_shrink(), Cleaned::Idle);
    assert_eq!(recovered_keys(&store), Vec::from_iter(0..KEYS));
}

#[test]
fn sparse_segments_within_the_limit_are_merged_and_not_copied_forever() {
    let store = filled(true);
    let (removed, kept): (Vec<u32>, _) = (0..KEYS).partition(|key| *key < 250 && key % 5 > 0);
    removed.iter().for_each(|key| change(&store, TABLE, *key, None));
    let length = segments(&store);
    rest(&store);
    assert!(segments(&store) <= length - 2, "{:?}", store.stats());
    assert_eq!(recovered_keys(&store), kept);
}

#[test]
fn free_segments_give_their_memory_back_after_a_moment_but_not_if_it_was_prefaulted() {
    for follows in [true, false] {
        let store = filled(follows);
        let resident = |seconds: u64| {
            (0..10).for_each(|_| store.memory().reclaim());
            while store.populate_ahead(Micros(seconds * 1_000_000), 0) {}
            store.memory().touched_slots()
        };
        let full = resident(0);
        (0..KEYS).for_each(|key| change(&store, TABLE, key, None));
        pack(&store);
        assert!(segments(&store) <= 2);
        assert!(resident(1) >= full);
        assert_eq!(resident(2) == segments(&store), follows);
    }
}
