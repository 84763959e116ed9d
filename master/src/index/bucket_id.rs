//! Maps spots to buckets: the growth state, bucket ids, and the tags in index words.
//!
//! Linear hashing in the order of spots ([`Spot`]). At level L there are 2^L buckets, bucket b for
//! the spots whose top L bits are b. The first `split` of them have been replaced by two each:
//! bucket b by 2b and 2b+1 of level L+1. When all are, the level is L+1 and `split` is 0 again. The
//! last two are merged again when the index holds much less than it did.
//!
//! # Invariants
//! 1. At least 13 bits of a tag vary within a bucket, so false matches are rarer than one in a
//!    thousand.

use ramkeep_wire::Spot;

use super::reference::REFERENCE_BITS;

/// Bits of a tag, which is stored above the reference in a word.
const TAG_BITS: u32 = 64 - REFERENCE_BITS;
/// Number of levels after which tags are recomputed from the spot. Other splits move words
/// unchanged, and read no key from the log.
const LEVELS_PER_TAG: u32 = 4;
/// The fewest bits in which the tags of one bucket can differ.
pub(super) const MIN_VARYING_TAG_BITS: u32 = TAG_BITS - (LEVELS_PER_TAG - 1);
/// The last level, far beyond any memory.
pub(super) const MAX_LEVEL: u32 = 40;

const _: () = assert!(MAX_LEVEL + TAG_BITS <= 64);
const _: () = assert!(MIN_VARYING_TAG_BITS >= 13);

/// The state of linear hashing. It fits one word, so readers load it atomically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Growth {
    pub(super) level: u32,
    pub(super) split: u64,
}

/// A bucket: its number at a level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BucketId {
    pub(super) level: u32,
    pub(super) bucket: u64,
}

impl Growth {
    const SPLIT_BITS: u32 = 56;

    #[inline]
    pub(super) fn of_word(word: u64) -> Self {
        let level = (word >> Self::SPLIT_BITS) as u32;
        Self { level, split: word & ((1 << Self::SPLIT_BITS) - 1) }
    }

    pub(super) fn word(self) -> u64 {
        u64::from(self.level) << Self::SPLIT_BITS | self.split
    }

    /// The state after one more split.
    pub(super) fn next(self) -> Self {
        let split = self.split + 1;
        if split == 1 << self.level {
            Self { level: self.level + 1, split: 0 }
        } else {
            Self { split, ..self }
        }
    }

    /// The state before the last split. At least one split must have happened.
    pub(super) fn before(self) -> Self {
        match self.split {
            0 => Self { level: self.level - 1, split: (1 << (self.level - 1)) - 1 },
            split => Self { split: split - 1, ..self },
        }
    }

    /// Buckets in use, without overflow buckets.
    pub(super) fn buckets(self) -> u64 {
        (1 << self.level) + self.split
    }

    #[inline]
    pub(super) fn bucket_id(self, spot: Spot) -> BucketId {
        let bucket = top_bits(spot, self.level);
        if bucket < self.split {
            let level = self.level + 1;
            BucketId { level, bucket: top_bits(spot, level) }
        } else {
            BucketId { level: self.level, bucket }
        }
    }
}

impl BucketId {
    /// The first and the last spot that belong here.
    pub(super) fn spots(self) -> (Spot, Spot) {
        let below = u64::MAX.checked_shr(self.level).unwrap_or(0);
        let first = if self.level == 0 { 0 } else { self.bucket << (64 - self.level) };
        (Spot(first), Spot(first | below))
    }

    /// The tag of `spot` in a word of this bucket.
    #[inline]
    pub(super) fn tag(self, spot: Spot) -> u64 {
        spot.0 << tag_base(self.level) >> REFERENCE_BITS
    }

    /// Whether a key of this bucket can have the tag in `word`.
    pub(super) fn admits(self, word: u64) -> bool {
        let shared = self.level - tag_base(self.level);
        top_bits(Spot(word), shared) == self.bucket & ((1 << shared) - 1)
    }

    /// Whether words can move to the next level as they are.
    pub(super) fn split_keeps_tags(self) -> bool {
        tag_base(self.level) == tag_base(self.level + 1)
    }

    /// Whether a split moves this word to the second child.
    pub(super) fn goes_to_second(self, word: u64) -> bool {
        word << (self.level - tag_base(self.level)) >> 63 == 1
    }

    /// The two buckets that replace this one in a split.
    pub(super) fn children(self) -> [Self; 2] {
        let level = self.level + 1;
        let bucket = self.bucket * 2;
        [Self { level, bucket }, Self { level, bucket: bucket + 1 }]
    }
}

/// How many top bits of the spot the tags of a level leave out.
#[inline]
fn tag_base(level: u32) -> u32 {
    level / LEVELS_PER_TAG * LEVELS_PER_TAG
}

/// The top `bits` bits; none for 0.
#[inline]
fn top_bits(spot: Spot, bits: u32) -> u64 {
    spot.0 >> 1 >> (63 - bits)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn splitting_walks_through_every_bucket_of_every_level() {
        let mut growth = Growth { level: 0, split: 0 };
        for buckets in 1..1000 {
            assert_eq!(growth.buckets(), buckets);
            assert_eq!(Growth::of_word(growth.word()), growth);
            assert!(growth.next().word() > growth.word());
            assert_eq!(growth.next().before(), growth);
            growth = growth.next();
        }
    }

    proptest! {
        #[test]
        fn a_place_covers_its_spots_and_its_tags_tell_where_they_split(
            spot: u64, level in 0..MAX_LEVEL, split: u64,
        ) {
            let spot = Spot(spot);
            let growth = Growth { level, split: split & ((1 << level) - 1) };
            let bucket_id = growth.bucket_id(spot);
            let (first, last) = bucket_id.spots();
            prop_assert!(first <= spot && spot <= last);
            prop_assert_eq!(growth.bucket_id(first), bucket_id);
            prop_assert_eq!(growth.bucket_id(last), bucket_id);
            prop_assert!(bucket_id.tag(spot) < 1 << TAG_BITS);
            let word = bucket_id.tag(spot) << REFERENCE_BITS | 1;
            let child = bucket_id.children()[usize::from(bucket_id.goes_to_second(word))];
            let (first, last) = child.spots();
            prop_assert!(first <= spot && spot <= last);
            if bucket_id.split_keeps_tags() {
                prop_assert_eq!(bucket_id.tag(spot), child.tag(spot));
            }
        }
    }
}
