//! The index against a model, against its budget of memory, and with readers beside the writer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use proptest::prelude::*;
use ramkeep_memory::Slot;
use ramkeep_wire::KeyHash;

use super::writer::MAX_CHAIN;
use super::*;

/// Scrambles a number into a hash, reversibly, so that a reference can stand for its key.
fn scramble(number: u64) -> Spot {
    let mut x = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    x ^= x >> 32;
    x = x.wrapping_mul(0xd6e8_feb8_6659_fd93);
    Spot(x ^ x >> 32)
}

fn reference(number: u64) -> Reference {
    Reference::new(Slot((number >> 20) as u32), (number & 0xf_ffff) as usize + 1)
}

fn number(reference: Reference) -> u64 {
    u64::from(reference.slot().0) << 20 | (reference.offset() as u64 - 1)
}

fn hash_of_number(reference: Reference) -> Spot {
    scramble(number(reference))
}

fn empty(max_buckets: usize) -> (Arc<Index>, IndexWriter) {
    Index::new(max_buckets).expect("address space")
}

fn scan(index: &Index, hash_of: impl Fn(Reference) -> Spot) -> Vec<Reference> {
    let mut all = Vec::new();
    let mut bucket = Vec::new();
    let mut cursor = Spot(0);
    loop {
        let range = index.bucket_at(cursor, &mut bucket);
        assert!(range.contains(&cursor), "ranges leave nothing out");
        all.extend(bucket.iter().filter(|&&seen| hash_of(seen) >= cursor));
        match range.end().next() {
            Some(next) => cursor = next,
            None => return all,
        }
    }
}

#[test]
#[should_panic(expected = "the chains have another number of entries")]
fn a_lost_word_violates_the_invariants() {
    let (index, mut writer) = empty(4);
    writer.insert(scramble(1), reference(1), &hash_of_number).unwrap();
    index.chain(scramble(1)).first[0].store(0, Ordering::Relaxed);
    writer.check_invariants();
}

#[derive(Clone, Debug)]
enum Step {
    Insert(Spot),
    Replace(usize),
    Remove(usize),
    RemoveAbsent(Spot),
    /// Removes most entries, then shrinks the index.
    RemoveMost(usize),
}

fn step() -> impl Strategy<Value = Step> {
    // Some hashes crowd into a few buckets, down to the same hash, so that chains grow long.
    let hash = prop_oneof![
        any::<u64>(),
        (0..4u64).prop_map(|crowd| crowd << 62 | 5),
        (0..200u64).prop_map(|low| 0x8000_0000_0000_0000 | low),
    ]
    .prop_map(|hash| KeyHash(hash).spot());
    prop_oneof![
        8 => hash.clone().prop_map(Step::Insert),
        2 => any::<usize>().prop_map(Step::Replace),
        5 => any::<usize>().prop_map(Step::Remove),
        1 => hash.prop_map(Step::RemoveAbsent),
        1 => (1..80usize).prop_map(Step::RemoveMost),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn the_index_holds_what_a_sorted_map_holds(steps in prop::collection::vec(step(), 1..600)) {
        let (index, mut writer) = empty(64);
        let mut model: BTreeMap<Reference, Spot> = BTreeMap::new();
        let mut fresh = 0;
        for step in steps {
            let pick = |at: usize| model.iter().nth(at % model.len().max(1)).map(|(r, h)| (*r, *h));
            match step {
                Step::Insert(hash) => {
                    let new = reference(fresh);
                    fresh += 1;
                    let mut known = model.clone();
                    known.insert(new, hash);
                    prop_assert_eq!(writer.insert(hash, new, &|r: Reference| known[&r]), Ok(()));
                    model = known;
                }
                Step::Replace(at) => if let Some((old, hash)) = pick(at) {
                    let new = reference(fresh);
                    fresh += 1;
                    prop_assert!(writer.replace(hash, old, new));
                    prop_assert!(!writer.replace(hash, old, new));
                    model.remove(&old);
                    model.insert(new, hash);
                },
                Step::Remove(at) => if let Some((old, hash)) = pick(at) {
                    prop_assert!(writer.remove(hash, old));
                    prop_assert!(!writer.remove(hash, old));
                    model.remove(&old);
                },
                Step::RemoveAbsent(hash) => {
                    prop_assert!(!writer.remove(hash, reference(1 << 40)));
                    prop_assert_eq!(index.lookup(hash, |_| false), None);
                }
                Step::RemoveMost(merges) => {
                    let most: Vec<_> = model.iter().skip(1).map(|(r, h)| (*r, *h)).collect();
                    for (old, hash) in most.iter().take(model.len() * 9 / 10) {
                        prop_assert!(writer.remove(*hash, *old));
                        model.remove(old);
                    }
                    writer.shrink(merges, &|r: Reference| model[&r]);
                    writer.check_invariants();
                }
            }
            prop_assert_eq!(index.len(), model.len() as u64);
        }
        for (&present, &hash) in &model {
            prop_assert_eq!(index.lookup(hash, |seen| seen == present), Some(present));
        }
        let mut scanned = scan(&index, |seen| model[&seen]);
        scanned.sort_unstable();
        prop_assert_eq!(scanned, model.keys().copied().collect::<Vec<_>>());
        writer.check_invariants();
        for (present, hash) in model {
            prop_assert!(writer.remove(hash, present));
        }
        prop_assert!(index.is_empty());
        writer.check_invariants();
    }
}

#[test]
#[ignore = "long"]
fn growing_to_two_million_entries_takes_at_most_16_bytes_per_entry_at_any_stage() {
    let (index, mut writer) = empty(1 << 24);
    let mut worst = 0.0;
    let mut worst_case = 0;
    for n in 0..2_000_000u64 {
        writer.insert(scramble(n), reference(n), &hash_of_number).unwrap();
        if n >= 100_000 {
            let per_entry = index.bytes() as f64 / (n + 1) as f64;
            if per_entry > worst {
                worst = per_entry;
                worst_case = n + 1;
            }
        }
    }
    println!("at worst {worst:.2} bytes per entry, with {worst_case} entries");
    assert!(worst <= 16.0, "{worst} bytes per entry with {worst_case} entries");
    assert!(worst > 64.0 / 7.0, "no index of full buckets takes {worst}");
    for n in (0..2_000_000).step_by(37) {
        let found = index.lookup(scramble(n), |seen| number(seen) == n);
        assert_eq!(found, Some(reference(n)));
    }
    for n in 2_000_000..2_010_000 {
        assert_eq!(index.lookup(scramble(n), |seen| number(seen) == n), None);
    }
}

#[test]
fn few_other_keys_are_looked_at_on_the_way_to_one() {
    let (index, mut writer) = empty(1 << 20);
    for n in 0..200_000 {
        writer.insert(scramble(n), reference(n), &hash_of_number).unwrap();
    }
    let mut looked_at = 0;
    for n in 0..200_000 {
        let matches = |seen| {
            looked_at += 1;
            number(seen) == n
        };
        assert!(index.lookup(scramble(n), matches).is_some());
    }
    assert!(looked_at < 200_400, "{} keys were read in vain", looked_at - 200_000);
}

#[test]
fn churn_at_a_steady_size_does_not_pile_up_overflow_buckets() {
    let (index, mut writer) = empty(1 << 20);
    for n in 0..20_000 {
        writer.insert(scramble(n), reference(n), &hash_of_number).unwrap();
    }
    for n in 20_000..400_000 {
        assert!(writer.remove(scramble(n - 20_000), reference(n - 20_000)));
        writer.insert(scramble(n), reference(n), &hash_of_number).unwrap();
    }
    writer.check_invariants();
    let per_entry = index.bytes() as f64 / index.len() as f64;
    assert!(per_entry < 17.0, "{per_entry} bytes per entry after churn");
}

#[test]
#[ignore = "long"]
fn an_index_that_lost_most_of_its_entries_gives_their_memory_back_and_grows_again() {
    let (index, mut writer) = empty(1 << 20);
    let insert = |writer: &mut IndexWriter, n| {
        writer.insert(scramble(n), reference(n), &hash_of_number).unwrap();
    };
    for round in 0..3 {
        let first = round * 200_000;
        (first + 500..first + 200_000).for_each(|n| insert(&mut writer, n));
        (first..first + 500).for_each(|n| insert(&mut writer, n));
        let most = index.bytes();
        assert!(!writer.shrink(1_000, &hash_of_number), "it needs them");
        for n in first + 500..first + 200_000 {
            assert!(writer.remove(scramble(n), reference(n)));
        }
        while writer.shrink(1_000, &hash_of_number) {}
        let entries = index.len();
        assert!(index.bytes() < most / 50, "{} of {most}", index.bytes());
        assert!(index.bytes() <= 64 + 2 * entries * 16, "{entries} entries");
        writer.check_invariants();
        for n in (0..=round).flat_map(|round| round * 200_000..round * 200_000 + 500) {
            let found = index.lookup(scramble(n), |seen| seen == reference(n));
            assert!(found.is_some(), "{n}");
        }
    }
}

#[test]
fn a_full_index_refuses_and_goes_on_with_what_it_has() {
    let (index, mut writer) = empty(4);
    let mut inserted = 0;
    while writer.insert(scramble(inserted), reference(inserted), &hash_of_number).is_ok() {
        inserted += 1;
    }
    assert!(inserted >= 4 * 7, "{inserted} entries in 4 buckets and 4 overflow buckets");
    assert_eq!(index.len(), inserted);
    for n in 0..inserted {
        assert!(index.lookup(scramble(n), |seen| number(seen) == n).is_some());
    }
    assert!(writer.remove(scramble(0), reference(0)));
    writer.check_invariants();
}

#[test]
fn hashes_that_are_all_the_same_make_a_long_chain_and_nothing_worse() {
    let (index, mut writer) = empty(1 << 10);
    let same = |_: Reference| Spot(u64::MAX);
    for n in 0..500 {
        writer.insert(Spot(u64::MAX), reference(n), &same).unwrap();
    }
    for n in 0..500 {
        assert!(index.lookup(Spot(u64::MAX), |seen| number(seen) == n).is_some());
    }
    writer.check_invariants();
}

#[test]
fn populating_ahead_changes_nothing_a_reader_sees() {
    let (index, mut writer) = empty(1 << 12);
    index.populate_ahead();
    for n in 0..16_000 {
        writer.insert(scramble(n), reference(n), &hash_of_number).unwrap();
        let bytes = index.bytes();
        if n % 7 == 0 {
            index.populate_ahead();
        }
        assert_eq!(index.bytes(), bytes);
    }
    assert_eq!(scan(&index, hash_of_number).len(), 16_000);
    writer.check_invariants();
}

/// A stable set that readers must always find, while the writer grows, shrinks and moves the rest.
#[test]
fn readers_find_what_stays_while_the_writer_works() {
    const STABLE: u64 = 500;
    let (index, mut writer) = empty(1 << 16);
    for n in 0..STABLE {
        writer.insert(scramble(n), reference(n), &hash_of_number).unwrap();
    }
    let done = AtomicBool::new(false);
    let scans = AtomicU64::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                for n in 0..STABLE {
                    let found = index.lookup(scramble(n), |seen| number(seen) == n);
                    assert_eq!(found, Some(reference(n)), "{n} was there all the time");
                }
            }
        });
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) || scans.load(Ordering::Relaxed) == 0 {
                let seen = scan(&index, hash_of_number);
                let stable: Vec<_> = seen.iter().filter(|&&seen| number(seen) < STABLE).collect();
                let distinct: BTreeSet<_> = stable.iter().copied().collect();
                assert_eq!(distinct.len() as u64, STABLE, "a scan missed an entry");
                assert_eq!(stable.len(), distinct.len(), "a scan repeated an entry");
                scans.fetch_add(1, Ordering::Relaxed);
            }
        });
        let mut oldest = STABLE;
        for n in STABLE..150_000 {
            writer.insert(scramble(n), reference(n), &hash_of_number).unwrap();
            if n % 5 > 0 && n > 5_000 {
                assert!(writer.remove(scramble(oldest), reference(oldest)));
                oldest += 1;
            }
            if n % 30_000 == 0 {
                for gone in oldest..n {
                    assert!(writer.remove(scramble(gone), reference(gone)));
                }
                oldest = n;
                while writer.shrink(1, &hash_of_number) {}
            }
        }
        done.store(true, Ordering::Relaxed);
    });
    writer.check_invariants();
}

/// A fake log with one entry that is temporarily unreadable.
struct Corrupt(std::cell::Cell<bool>);

impl EntrySpots for Corrupt {
    fn spot_of(&self, reference: Reference) -> Option<Spot> {
        let is_lost = self.0.get() && number(reference) == 7;
        (!is_lost).then(|| hash_of_number(reference))
    }
}

#[test]
#[ignore = "slow"]
fn nothing_is_lost_while_the_log_can_not_say_where_an_entry_belongs() {
    let (index, mut writer) = empty(1 << 14);
    let log = Corrupt(true.into());
    let mut insert = |n| writer.insert(scramble(n), reference(n), &log).unwrap();
    (0..20_000).for_each(&mut insert);
    let held_up = index.bytes();
    log.0.set(false);
    (20_000..40_000).for_each(insert);
    assert!(index.bytes() > 2 * held_up, "it grows again");
    writer.check_invariants();
    assert_eq!(writer.take_corrupt(), Some(reference(7)));
    for n in 0..40_000 {
        let found = index.lookup(scramble(n), |seen| seen == reference(n));
        assert!(found.is_some(), "{n}");
    }
}

/// Inserts the entries that the index does not refuse as crowded, and counts them.
fn admitted(writer: &mut IndexWriter, count: u64, hash: fn(Reference) -> Spot) -> u64 {
    let mut admitted = 0;
    for new in (0..count).map(reference) {
        if !writer.is_crowded(hash(new)) {
            writer.insert(hash(new), new, &hash).expect("there is room");
            admitted += 1;
        }
    }
    admitted
}

#[test]
fn no_bucket_is_filled_with_keys_that_were_chosen_for_it() {
    let (_, mut writer) = empty(1 << 16);
    let of_one_bucket = |new| Spot(hash_of_number(new).0 >> 40);
    let most = 8 * MAX_CHAIN;
    assert!(admitted(&mut writer, 20_000, of_one_bucket) < most);
}

#[test]
fn keys_that_nobody_chose_are_never_too_many() {
    let (_, mut writer) = empty(1 << 16);
    assert_eq!(admitted(&mut writer, 100_000, hash_of_number), 100_000);
    // The hashes of one tablet of a table that is spread over 4,096 masters.
    let (_, mut writer) = empty(1 << 16);
    let of_small_tablet = |new| KeyHash(hash_of_number(new).0 >> 12).spot();
    assert_eq!(admitted(&mut writer, 100_000, of_small_tablet), 100_000);
}

#[test]
fn chosen_keys_with_different_tags_do_not_fill_a_bucket_either() {
    let (_, mut writer) = empty(1 << 16);
    for n in 100_000..200_000 {
        writer.insert(scramble(n), reference(n), &hash_of_number).unwrap();
    }
    let of_one_bucket = |new| match number(new) {
        100_000.. => hash_of_number(new),
        _ => Spot(hash_of_number(new).0 >> 16),
    };
    assert!(admitted(&mut writer, 20_000, of_one_bucket) < 9 * MAX_CHAIN);
}

/// The numbers below `count`, in the order in which a scan or a move meets their keys.
fn in_scan_order(count: u64) -> Vec<u64> {
    let mut numbers = Vec::from_iter(0..count);
    numbers.sort_by_cached_key(|n| scramble(*n));
    numbers
}

#[test]
fn keys_that_arrive_in_the_order_of_a_scan_are_never_too_many() {
    let (_, mut writer) = empty(1 << 15);
    for n in in_scan_order(100_000) {
        assert!(!writer.is_crowded(scramble(n)), "at {} entries", writer.index().len());
        writer.insert(scramble(n), reference(n), &hash_of_number).unwrap();
    }
}

#[test]
fn keys_that_a_removing_scan_has_left_are_never_too_many() {
    let (_, mut writer) = empty(1 << 15);
    assert_eq!(admitted(&mut writer, 100_000, hash_of_number), 100_000);
    let numbers = in_scan_order(100_000);
    let (removed, left) = numbers.split_at(99_500);
    removed.iter().for_each(|n| assert!(writer.remove(scramble(*n), reference(*n))));
    while writer.shrink(1_000, &hash_of_number) {}
    assert!(left.iter().all(|n| !writer.is_crowded(scramble(*n))));
}
