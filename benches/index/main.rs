//! The index alone: lookup and insert over far more entries than the caches hold.
//!
//! Keys are numbers and references encode them, so nothing here touches a log; what a read costs
//! with its object is measured with the store.
//!
//! `cargo bench -p ramkeep-benches --bench index -- [entries]`
#![forbid(unsafe_code)]

use std::hint::black_box;
use std::time::{Duration, Instant};

use ramkeep_benches::store::{cpu_time, size_of_run};
use ramkeep_master::index::{Index, Reference};
use ramkeep_memory::Slot;
use ramkeep_wire::KeyHash;

/// Entries: 155 MB of index.
const ENTRIES: u64 = 10_000_000;
/// The size under `cargo test`.
const ENTRIES_IN_TESTS: u64 = 100_000;
/// With fewer entries, the index's least size decides the bytes per entry.
const FEW: u64 = 16_384;
/// A prime distance between the keys of two lookups.
const STRIDE: u64 = 7_368_787;
/// Operations that are prefetched together, as with a batch of requests.
const BATCH: u64 = 16;
const MAX_BUCKETS: usize = 1 << 24;

fn scramble(number: u64) -> KeyHash {
    let mut x = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    x ^= x >> 32;
    x = x.wrapping_mul(0xd6e8_feb8_6659_fd93);
    KeyHash(x ^ (x >> 32))
}

fn reference(number: u64) -> Reference {
    Reference::new(
        Slot((number >> 20) as u32),
        (number & 0xf_ffff) as usize + 1,
    )
}

fn number(reference: Reference) -> u64 {
    (u64::from(reference.slot().0) << 20) | (reference.offset() as u64 - 1)
}

fn main() {
    let entries = size_of_run(ENTRIES, ENTRIES_IN_TESTS).next_multiple_of(BATCH);
    println!("{entries} entries, one by one");
    measure(entries, scramble, false);
    println!("prefetched by {BATCH}");
    measure(entries, scramble, true);
    println!("one by one, on a master that owns a sixteenth of the hashes");
    measure(entries, |number| KeyHash(scramble(number).0 >> 4), false);
}

/// Grows an index from nothing, and then looks up as many present and absent keys.
fn measure(entries: u64, hash: impl Fn(u64) -> KeyHash, prefetches: bool) {
    let (index, mut writer) = Index::new(MAX_BUCKETS).expect("address space");
    let batch = |first: u64, key: &dyn Fn(u64) -> u64| {
        let keys: [u64; BATCH as usize] = std::array::from_fn(|n| key(first + n as u64));
        if prefetches {
            keys.iter().for_each(|&n| index.prefetch(hash(n)));
        }
        keys
    };
    let firsts = || (0..entries).step_by(BATCH as usize);
    let nanos_since = |begin: Duration| (cpu_time() - begin).as_nanos() as f64 / entries as f64;

    let (begin, mut longest, mut most_bytes) = (cpu_time(), Duration::ZERO, 0.0_f64);
    for first in firsts() {
        let start = Instant::now();
        for n in batch(first, &|n| n) {
            let inserted = writer.insert(hash(n), reference(n), &|entry| hash(number(entry)));
            inserted.expect("the index has room");
        }
        longest = longest.max(start.elapsed());
        if first > FEW {
            most_bytes = most_bytes.max(index.bytes() as f64 / (first + BATCH) as f64);
        }
    }
    let nanos = nanos_since(begin);
    println!("  insert {nanos:6.1} ns; the slowest {BATCH} took {longest:?}");

    for (name, offset) in [("hit", 0), ("miss", entries)] {
        let begin = cpu_time();
        for first in firsts() {
            for n in batch(first, &|n| offset + n * STRIDE % entries) {
                let found = black_box(index.lookup(hash(n), |seen| number(seen) == n));
                assert_eq!(found.is_some(), n < entries);
            }
        }
        println!("  {name:<6} {:6.1} ns", nanos_since(begin));
    }
    println!("  at most {most_bytes:.2} bytes per entry");
}
