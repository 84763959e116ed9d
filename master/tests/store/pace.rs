//! Writers and the cleaner share the free segments of a full log, while survivors wait for the backups' disks.

use ramkeep_master::mutants;
use ramkeep_master::store::{Cleaned, Store};
use ramkeep_wire::SplitMix64;
use ramkeep_wire::data::Status;

use crate::rig::{TABLE, heads_are_durable, make_durable, put, store};

planted::caught! {
    mutants::CLEANER_TAKES_THE_MARGIN => the_cleaner_leaves_writers_their_margin_while_its_survivors_wait,
    mutants::LEND_THE_DIGESTS_ROOM => writers_leave_room_for_the_digest_that_frees_the_sources,
}

/// Lets the cleaner do all that it can while no survivor gets onto a disk.
fn clean_without_syncs(store: &Store) {
    heads_are_durable(store);
    while matches!(store.clean(None), Cleaned::Worked | Cleaned::Sealed) {}
    heads_are_durable(store);
}

#[test]
fn the_cleaner_leaves_writers_their_margin_while_its_survivors_wait() {
    const SEGMENT: u32 = 64 << 10;
    const VALUE: &[u8] = &[7; 900];
    const KEYS: u64 = 4_000;
    let store = store(true, SEGMENT, 72);
    let mut random = SplitMix64(1);
    for number in 0..2 * KEYS {
        let key = if number < KEYS { number } else { random.below(KEYS) };
        assert_eq!(put(&store, TABLE, &key.to_le_bytes(), VALUE), Status::Ok);
        make_durable(&store);
        assert!(store.writer().review_pace(VALUE.len() as u64).is_zero(), "write {number}");
    }
    let mut costs = Vec::new();
    while put(&store, TABLE, &random.below(KEYS).to_le_bytes(), VALUE) == Status::Ok {
        clean_without_syncs(&store);
        costs.push(store.writer().review_pace(VALUE.len() as u64));
    }
    let per_segment = SEGMENT as usize / VALUE.len();
    assert!(costs.len() > 2 * per_segment, "{} writes", costs.len());
    let last = &costs[costs.len() - per_segment..];
    assert!(last.is_sorted() && !last[0].is_zero(), "they slow down before they stop: {last:?}");
}

/// A growing index can take one segment at any write. The digest needs another, or room in the head
/// (rule `share-memory-with-cleaner`).
#[test]
fn writers_leave_room_for_the_digest_that_frees_the_sources() {
    const SEGMENT: u32 = 16 << 10;
    const DIGEST_ITEM: u32 = 28;
    const KEYS: u64 = 700;
    let store = store(true, SEGMENT, 30);
    let mut random = SplitMix64(1);
    let mut lent = 0;
    for _ in 0..40 {
        while put(&store, TABLE, &random.below(KEYS).to_le_bytes(), &[7; 200]) == Status::Ok {
            let stats = store.stats();
            if stats.memory - stats.used < 2 * u64::from(SEGMENT) {
                let writer = store.writer();
                let head = writer.log().info(writer.log().head()).unwrap();
                assert!(SEGMENT - head.length >= stats.segments * DIGEST_ITEM, "{stats:?}");
                lent += 1;
            }
            clean_without_syncs(&store);
        }
        make_durable(&store);
    }
    assert!(lent > 0 && store.stats().cleaning.written > 40 * u64::from(SEGMENT));
}
