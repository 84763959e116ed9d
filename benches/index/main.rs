//! The index alone: lookups in far more entries than the caches hold.
//!
//! Keys are numbers and references encode them, so nothing here touches a log.
#![forbid(unsafe_code)]

use std::hint::black_box;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use ramkeep_master::index::{Index, IndexWriter, Reference};
use ramkeep_memory::Slot;
use ramkeep_wire::Spot;

/// Entries for lookups: 155 MB of index.
const ENTRIES: u64 = 10_000_000;
/// Lookups in flight at a time when batched, as with a batch of requests.
const BATCH: u64 = 16;
const MAX_BUCKETS: usize = 1 << 24;

fn scramble(number: u64) -> Spot {
    let mut x = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    x ^= x >> 32;
    x = x.wrapping_mul(0xd6e8_feb8_6659_fd93);
    Spot(x ^ (x >> 32))
}

fn reference(number: u64) -> Reference {
    Reference::new(Slot((number >> 20) as u32), (number & 0xf_ffff) as usize + 1)
}

fn number(reference: Reference) -> u64 {
    (u64::from(reference.slot().0) << 20) | (reference.offset() as u64 - 1)
}

fn hash_of(reference: Reference) -> Spot {
    scramble(number(reference))
}

fn insert(writer: &mut IndexWriter, n: u64) {
    writer.insert(scramble(n), reference(n), &hash_of).expect("the index has room");
}

fn lookups(c: &mut Criterion) {
    let (index, mut writer) = Index::new(MAX_BUCKETS).expect("address space");
    (0..ENTRIES).for_each(|n| insert(&mut writer, n));
    let mut group = c.benchmark_group("index lookup in 10M");
    group.throughput(Throughput::Elements(1));
    let mut next = 0;
    let mut key = move || {
        next = (next + 7_368_787) % ENTRIES;
        next
    };
    group.bench_function("hit", |b| {
        b.iter(|| {
            let n = key();
            black_box(index.lookup(scramble(n), |seen| number(seen) == n)).expect("it is there")
        });
    });
    group.bench_function("miss", |b| {
        b.iter(|| black_box(index.lookup(scramble(key() + ENTRIES), |_| false)).is_none());
    });
    group.throughput(Throughput::Elements(BATCH));
    group.bench_function("16 hits, prefetched", |b| {
        b.iter(|| {
            let keys: [u64; BATCH as usize] = std::array::from_fn(|_| key());
            keys.iter().for_each(|&n| index.prefetch(scramble(n)));
            for n in keys {
                black_box(index.lookup(scramble(n), |seen| number(seen) == n))
                    .expect("it is there");
            }
        });
    });
    group.finish();
}

criterion_group!(benches, lookups);
criterion_main!(benches);
