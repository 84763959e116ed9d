//! Which key an operation is on: uniform, scrambled zipfian or latest, as in YCSB (Cooper et al.,
//! SoCC'10; the zipfian generator is Gray et al.'s, SIGMOD'94).

use fastrand::Rng;

/// YCSB's zipfian constant.
const THETA: f64 = 0.99;
/// The ranks that a scrambled zipfian draws from, as in YCSB. They far outnumber the keys, so their
/// hashes reach every key.
const SCRAMBLED_RANKS: u64 = 10_000_000_000;
/// The terms of the zeta function that are summed. An integral approximates the rest.
const EXACT_ZETA_TERMS: u64 = 10_000;
/// Bytes of a key: `user` and 16 decimal digits.
pub(crate) const KEY_LEN: usize = 20;

/// How keys are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Distribution {
    /// Each as likely as any other.
    Uniform,
    /// Few are hot, spread over the key space.
    Zipfian,
    /// The newest are hot.
    Latest,
}

/// Chooses keys among `0..items`.
#[derive(Clone, Debug)]
pub(crate) struct KeyChooser {
    distribution: Distribution,
    items: u64,
    ranks: u64,
    zeta: f64,
    eta: f64,
    alpha: f64,
    half_power: f64,
}

impl KeyChooser {
    /// A chooser over `items` keys.
    pub(crate) fn new(distribution: Distribution, items: u64) -> Self {
        let items = items.max(1);
        let zeta_of_two = zeta(2);
        let ranks = if distribution == Distribution::Zipfian { SCRAMBLED_RANKS } else { items };
        let zeta = zeta(ranks);
        let eta = (1.0 - (2.0 / ranks as f64).powf(1.0 - THETA)) / (1.0 - zeta_of_two / zeta);
        let alpha = 1.0 / (1.0 - THETA);
        let half_power = 1.0 + 0.5f64.powf(THETA);
        Self { distribution, items, ranks, zeta, eta, alpha, half_power }
    }

    /// Chooses an existing key. `newest` is the number of the last key.
    pub(crate) fn choose(&self, random: &mut Rng, newest: u64) -> u64 {
        match self.distribution {
            Distribution::Uniform => random.u64(..self.items),
            Distribution::Zipfian => scramble(self.rank(random)) % self.items,
            Distribution::Latest => newest.saturating_sub(self.rank(random)),
        }
    }

    /// Draws a zipfian rank. Rank 0 is the hottest.
    fn rank(&self, random: &mut Rng) -> u64 {
        let u = random.f64();
        let uz = u * self.zeta;
        if uz < 1.0 {
            return 0;
        }
        if uz < self.half_power {
            return 1;
        }
        let rank = self.ranks as f64 * (self.eta * u - self.eta + 1.0).powf(self.alpha);
        (rank as u64).min(self.ranks - 1)
    }
}

fn zeta(ranks: u64) -> f64 {
    let exact = ranks.min(EXACT_ZETA_TERMS);
    let sum: f64 = (1..=exact).map(|rank| (rank as f64).powf(-THETA)).sum();
    let integral = |rank: u64| (rank as f64 + 0.5).powf(1.0 - THETA) / (1.0 - THETA);
    sum + integral(ranks) - integral(exact)
}

/// Spreads hot keys over the key space. This is YCSB's hash: the magnitude of FNV-1a.
fn scramble(rank: u64) -> u64 {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0100_0000_01b3;
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(PRIME);
    rank.to_le_bytes().into_iter().fold(OFFSET_BASIS, step).cast_signed().unsigned_abs()
}

pub(crate) fn key_text(number: u64) -> [u8; KEY_LEN] {
    let mut text = *b"user0000000000000000";
    let mut rest = number;
    for digit in text[4..].iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(distribution: Distribution) -> Vec<u32> {
        let keys = KeyChooser::new(distribution, 1000);
        let mut random = Rng::with_seed(1);
        let mut counts = vec![0; 1000];
        for _ in 0..100_000 {
            counts[keys.choose(&mut random, 999) as usize] += 1;
        }
        counts
    }

    #[test]
    fn uniform_keys_are_even() {
        assert!(counts(Distribution::Uniform).iter().all(|count| (40..200).contains(count)));
    }

    #[test]
    fn the_zipfian_reaches_every_key_and_gives_the_hottest_four_percent() {
        let mut counts = counts(Distribution::Zipfian);
        counts.sort_unstable();
        assert!(counts[0] > 0);
        assert!((3_500..4_300).contains(&counts[999]), "{}", counts[999]);
        // YCSB has this sum as a constant.
        assert!((zeta(SCRAMBLED_RANKS) - 26.469_028).abs() < 1e-5);
    }

    #[test]
    fn latest_keys_are_the_newest() {
        let latest = counts(Distribution::Latest);
        assert!(latest[999] > latest[0] * 10 && latest[999] > 5_000);
    }

    #[test]
    fn key_texts_are_distinct_and_of_one_length() {
        assert_eq!(&key_text(42), b"user0000000000000042");
        assert_ne!(key_text(1), key_text(10));
    }
}
