//! The key hash: places a key in a tablet, a partition and the index.
//!
//! PolymurHash 2.0 (Orson Peters): a polynomial over the key modulo 2^61 - 1, at a secret point.
//! Two keys chosen without the secret collide with a proven probability of at most their length
//! times 2^-60.2. Each cluster draws its own secret and never changes it, because tablet bounds,
//! scan cursors and logs contain hashes. Golden values from the reference implementation pin the
//! function.
//!
//! PolymurHash is faster than SipHash on short keys. Ramkeep implements it, because the crate of
//! that name differs from the reference for long keys.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::TableId;

/// Hash of a key within its table. Uniform over all 64 bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct KeyHash(pub u64);

impl fmt::Debug for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl KeyHash {
    /// The hash in the first eight bytes; 0 if there are fewer.
    #[must_use]
    #[cold]
    pub fn from_prefix(bytes: &[u8]) -> Self {
        Self(u64::from_le_bytes(*bytes.first_chunk().unwrap_or(&[0; 8])))
    }

    /// The position of this hash in the order of the index and of scans.
    #[must_use]
    #[inline]
    pub fn spot(self) -> Spot {
        Spot(self.0.rotate_left(16))
    }
}

/// A position in the order of an index and of scans: the key hash, rotated. Tablets are hash
/// ranges, so a master's hashes share their high bits. The rotation puts these bits last, so that
/// keys spread over the whole index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Spot(pub u64);

impl Spot {
    /// The spot of a log entry whose key has this hash.
    ///
    /// The records of transactions have the hash of the key that they cover, so that they stay in its tablet.
    /// But a key can have thousands of shared locks, which must not fill one bucket of the index. So the spot
    /// of a record depends on its whole key.
    #[must_use]
    #[inline]
    pub fn of_entry(table: TableId, key: &[u8], hash: KeyHash) -> Self {
        if table.is_shadow() { Self::of_record(key) } else { hash.spot() }
    }

    #[cold]
    fn of_record(key: &[u8]) -> Self {
        Self(key.chunks(7).fold(0, |sum, piece| mix(sum ^ up_to_seven(piece))))
    }

    /// The next spot, unless this is the last.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }
}

impl fmt::Debug for Spot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The secret of a cluster's key hashes. Its holder can choose colliding keys, so it stays within
/// the cluster and its clients.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HashSeed(pub [u8; 16]);

impl fmt::Debug for HashSeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HashSeed(..)")
    }
}

/// The modulus: a Mersenne prime.
const PRIME: u64 = (1 << 61) - 1;
/// Generates the multiplicative group modulo [`PRIME`].
const GENERATOR: u64 = 37;
/// The prime factors of `PRIME - 1`.
const FACTORS: [u64; 11] = [3, 5, 7, 11, 13, 31, 41, 61, 151, 331, 1321];
/// Bytes of the longest key that needs no loop.
const SHORT: usize = 49;

/// The hash function of a cluster.
#[derive(Clone, Copy)]
pub struct KeyHasher {
    /// The secret point, and powers of it.
    k: u64,
    k2: u64,
    k3: u64,
    k4: u64,
    k7: u64,
    /// Added to all hashes.
    shift: u64,
}

impl KeyHasher {
    /// Derives the hash function from a seed.
    #[must_use]
    pub const fn new(seed: HashSeed) -> Self {
        let seed = u128::from_le_bytes(seed.0);
        let mut point = seed as u64;
        let shift = (seed >> 64) as u64 ^ 0x6a09_e667_f3bc_c908;
        loop {
            point = point.wrapping_add(0xbb67_ae85_84ca_a73b);
            let exponent = point >> 3 | 1;
            if !is_coprime(exponent) {
                continue;
            }
            let k = power(exponent);
            let k2 = fold(times(k, k));
            let k3 = times(k, k2);
            let k4 = times(k2, k2);
            let k7 = fold(times(k3, k4));
            // With this bound no sum below overflows.
            if k7 < (1 << 60) - (1 << 56) {
                return Self { k, k2, k3, k4, k7, shift };
            }
        }
    }

    /// The hash of `key` in `table`. A key of a shadow begins with its hash.
    #[must_use]
    #[inline]
    pub fn hash(&self, table: TableId, key: &[u8]) -> KeyHash {
        if table.is_shadow() {
            return KeyHash::from_prefix(key);
        }
        let polynomial = match key.len() {
            0..=SHORT => self.end(key, self.k3, self.k4),
            _ => self.long(key),
        };
        let mixed = mix(polynomial.wrapping_add(u64::from(table.0)));
        KeyHash(mixed.wrapping_add(self.shift))
    }

    /// The polynomial of a key, or of what follows its whole blocks.
    #[inline]
    fn end(&self, key: &[u8], k3: u64, k4: u64) -> u64 {
        let len = key.len();
        if len < 8 {
            return times(self.k + up_to_seven(key), self.k2 + len as u64);
        }
        let first = product(self.k2 + word(key, 0), self.k7 + word(key, (len - 7) / 2));
        let last = product(self.k + last_word(key, len), k3 + len as u64);
        if len <= 21 {
            return reduce(first + last);
        }
        let second = product(self.k2 + word(key, 7), self.k7 + word(key, 14));
        let inner = reduce(first) + word(key, len - 21);
        let third = product(inner, k4 + word(key, len - 14));
        reduce(last + second + third)
    }

    #[inline(never)]
    fn long(&self, mut key: &[u8]) -> u64 {
        let Self { k, k2, k7, .. } = *self;
        let k3 = fold(self.k3);
        let k4 = fold(self.k4);
        let k5 = fold(times(k, self.k4));
        let k6 = fold(times(k2, self.k4));
        let mut sum = 0;
        while key.len() > SHORT {
            let next = product(k + word(key, 0), k6 + word(key, 7))
                + product(k2 + word(key, 14), k5 + word(key, 21))
                + product(k3 + word(key, 28), k4 + word(key, 35))
                + product(sum + word(key, 42), k7);
            sum = reduce(next);
            key = &key[SHORT..];
        }
        let blocks = fold(times(fold(sum), times(k7, k7)));
        blocks.wrapping_add(self.end(key, k3, k4))
    }
}

impl Default for KeyHasher {
    /// The hasher of the all-zero seed, for tests.
    fn default() -> Self {
        const OF_ZEROS: KeyHasher = KeyHasher::new(HashSeed([0; 16]));
        OF_ZEROS
    }
}

impl fmt::Debug for KeyHasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyHasher(..)")
    }
}

const fn is_coprime(exponent: u64) -> bool {
    let mut at = 0;
    while at < FACTORS.len() {
        if exponent.is_multiple_of(FACTORS[at]) {
            return false;
        }
        at += 1;
    }
    true
}

/// The generator to this power.
const fn power(mut exponent: u64) -> u64 {
    let mut result = 1;
    let mut square = GENERATOR;
    while exponent > 0 {
        if exponent & 1 == 1 {
            result = (product(result, square) % PRIME as u128) as u64;
        }
        square = (product(square, square) % PRIME as u128) as u64;
        exponent >>= 1;
    }
    result
}

#[inline]
const fn product(a: u64, b: u64) -> u128 {
    a as u128 * b as u128
}

/// Partially reduces `x` modulo [`PRIME`].
#[inline]
const fn reduce(x: u128) -> u64 {
    (x as u64 & PRIME).wrapping_add((x >> 61) as u64)
}

#[inline]
const fn times(a: u64, b: u64) -> u64 {
    reduce(product(a, b))
}

#[inline]
const fn fold(x: u64) -> u64 {
    (x & PRIME) + (x >> 61)
}

#[inline]
fn mix(mut x: u64) -> u64 {
    const FACTOR: u64 = 0x0e98_46af_9b1a_615d;
    x ^= x >> 32;
    x = x.wrapping_mul(FACTOR);
    x ^= x >> 32;
    x = x.wrapping_mul(FACTOR);
    x ^ x >> 28
}

#[inline]
fn eight(key: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*key[at..].first_chunk().expect("the caller looked at the length"))
}

/// Seven bytes from `at` on. The key must have eight there.
#[inline]
fn word(key: &[u8], at: usize) -> u64 {
    eight(key, at) & ((1 << 56) - 1)
}

#[inline]
fn last_word(key: &[u8], len: usize) -> u64 {
    eight(key, len - 8) >> 8
}

/// All bytes of a key that has fewer than eight.
#[inline]
fn up_to_seven(key: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    bytes[..key.len()].copy_from_slice(key);
    u64::from_le_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn golden_values_never_change() {
        let hasher = KeyHasher::default();
        let seen: Vec<u64> = [(1, &b"k"[..]), (1, b"flights/0001"), (2, b"k"), (7, &[0xff; 300])]
            .iter()
            .map(|(table, key)| hasher.hash(TableId(*table), key).0)
            .collect();
        assert_eq!(seen, GOLDEN, "{seen:#x?}");
    }

    const GOLDEN: [u64; 4] = [
        0x2bea_de87_9051_db36,
        0x99c8_6c11_9a3f_a2c5,
        0xbd7b_eb37_4128_fe30,
        0xadfc_3729_1fcf_4699,
    ];

    /// The reference is `polymur-hash.h`, with the table as its tweak.
    #[test]
    fn keys_of_all_lengths_hash_as_by_the_reference() {
        let key: Vec<u8> = (0..400u32).map(|at| (at * 167 + 13) as u8).collect();
        let mut all = 0u64;
        for seed in 0..50u32 {
            let point = u128::from(u64::from(seed).wrapping_mul(0x9e37_79b9_7f4a_7c15));
            let bytes = (u128::from(seed) << 64 | point).to_le_bytes();
            let hasher = KeyHasher::new(HashSeed(bytes));
            for len in 0..key.len() {
                let hash = hasher.hash(TableId(seed), &key[..len]);
                all = all.wrapping_mul(31) ^ hash.0;
            }
        }
        assert_eq!(all, 0x8411_e963_199e_fd99, "{all:#x}");
    }

    /// These keys all collide under XXH3 with a public seed: the first eight bytes cancel the next
    /// eight.
    #[test]
    fn keys_that_are_chosen_for_one_hash_are_spread() {
        const CANCELS: u64 = 0xbe4b_a423_396c_feb8;
        let table = TableId(1);
        let hasher = KeyHasher::new(HashSeed([7; 16]));
        let mut buckets = BTreeMap::new();
        for number in 0..100_000u64 {
            let mut key = [b'.'; 32];
            key[..8].copy_from_slice(&(CANCELS + u64::from(table.0)).to_le_bytes());
            key[8..16].copy_from_slice(&number.to_le_bytes());
            let hash = hasher.hash(table, &key);
            *buckets.entry(hash.0 >> 48).or_insert(0) += 1;
        }
        let fullest = buckets.values().max();
        assert!(fullest < Some(&16), "{fullest:?} keys in a 65,536th of all hashes");
    }
}
