//! Self-checking values. Each holds its table, key and sequence number, and filler derived from
//! them, so a reader notices any wrong byte.
//!
//! ```text
//!  0       4     12         20
//!  | table | key | sequence | filling ...
//!  |  u32  | u64 |   u64    |
//! ```

use std::ops::RangeInclusive;
use std::time::Duration;

use paxos::rng::SplitMix;
use ramkeep_client::TableId;
use ramkeep_command_runtime::units;

/// Shortest value.
pub(crate) const MIN_VALUE: usize = 20;

/// The key of an object's number.
pub(crate) fn key(number: u64) -> String {
    format!("object {number:08}")
}

/// The value of that object's write of this sequence number, `len` bytes long.
pub(crate) fn value(table: TableId, number: u64, sequence: u64, len: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(len.max(MIN_VALUE) + 8);
    bytes.extend_from_slice(&table.0.to_le_bytes());
    bytes.extend_from_slice(&number.to_le_bytes());
    bytes.extend_from_slice(&sequence.to_le_bytes());
    let mut filling = SplitMix(u64::from(table.0) ^ number.rotate_left(32) ^ sequence);
    while bytes.len() < len {
        bytes.extend_from_slice(&filling.draw().to_le_bytes());
    }
    bytes.truncate(len.max(MIN_VALUE));
    bytes
}

/// The sequence number of a value, if the value is intact and belongs to this object.
pub(crate) fn sequence_of(table: TableId, number: u64, found: &[u8]) -> Option<u64> {
    let bytes = found.get(12..MIN_VALUE)?;
    let sequence = u64::from_le_bytes(bytes.try_into().ok()?);
    (found == value(table, number, sequence, found.len())).then_some(sequence)
}

/// Parses the sizes of values, for clap. Each value needs room for its header.
pub(crate) fn sizes(text: &str) -> Result<RangeInclusive<usize>, String> {
    let sizes = units::value_sizes(text)?;
    if *sizes.start() < MIN_VALUE {
        return Err(format!("write N or MIN..MAX, from {MIN_VALUE} bytes up"));
    }
    Ok(sizes)
}

/// A random length with a log-uniform distribution.
pub(crate) fn length(sizes: &RangeInclusive<usize>, random: &mut SplitMix) -> usize {
    let min = *sizes.start() as f64;
    let max = *sizes.end() as f64;
    let share = random.draw() as f64 / u64::MAX as f64;
    (min * (max / min).powf(share)).round() as usize
}

/// The mean of such lengths.
pub(crate) fn mean(sizes: &RangeInclusive<usize>) -> f64 {
    let min = *sizes.start() as f64;
    let max = *sizes.end() as f64;
    if max > min { (max - min) / (max / min).ln() } else { min }
}

/// A random time up to `max`.
pub(crate) fn within(max: Duration, random: &mut SplitMix) -> Duration {
    Duration::from_micros(random.below(max.as_micros() as u64 + 1))
}

/// A random element. `among` must not be empty.
pub(crate) fn pick<'a, T>(random: &mut SplitMix, among: &'a [T]) -> &'a T {
    &among[random.below(among.len() as u64) as usize]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_tells_its_sequence_and_any_other_byte_is_noticed() {
        let table = TableId(3);
        let whole = value(table, 7, 42, 101);
        assert_eq!(whole.len(), 101);
        assert_eq!(sequence_of(table, 7, &whole), Some(42));
        assert_eq!(sequence_of(table, 8, &whole), None);
        assert_eq!(sequence_of(TableId(4), 7, &whole), None);
        for at in 0..whole.len() {
            let mut other = whole.clone();
            other[at] ^= 1;
            assert_ne!(sequence_of(table, 7, &other), Some(42), "byte {at}");
        }
        assert_eq!(sequence_of(table, 7, &[]), None);
    }

    #[test]
    fn sizes_of_values_are_one_number_or_two_in_order() {
        assert_eq!(sizes("1000"), Ok(1000..=1000));
        assert_eq!(sizes("20..4096"), Ok(20..=4096));
        for wrong in ["", "19", "30..20", "20..", "1..2..3", "20..99999999"] {
            assert!(sizes(wrong).is_err(), "{wrong}");
        }
    }
}
