//! The account of a master's memory, which the planner of moves and the forecast of a crash both read.
//!
//! The master keeps the account that limits its memory (`master/src/state/memory.rs`), and reports these sums of
//! it. So the leader counts what the master counts. Say that a master has 128 MiB, in segments of 2 MiB:
//!
//! ```text
//!  its objects                          data, MiB   ends, MiB   free, MiB
//!  300,000 of 100 bytes                        46           0          62
//!  50,000 with seven indexes                   76           0          36
//!  42 of 1 MiB, so one in each segment         42          42          26
//! ```

use serde::{Deserialize, Serialize};

use crate::coordinator::MasterStats;
use crate::large::{LargeObjects, SizeClasses};

/// What a master's objects take, and what is left. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryAccount {
    /// What the objects take on any master: their entries, their future tombstones, their places in the
    /// hash index, and their keys in the sorted indexes.
    pub data: u64,
    /// The part of `data` for sorted indexes.
    pub sorted: u64,
    /// What may be unused at the ends of the segments that hold the objects.
    pub ends: u64,
    /// What is left for more data, if no sorted index is evicted.
    pub free: u64,
    /// The objects that can leave much of a segment unused.
    pub large: LargeObjects,
}

impl MemoryAccount {
    /// The account as far as these figures tell it. They lack the sorted indexes and the sizes of objects.
    #[must_use]
    pub fn from_stats(stats: &MasterStats) -> Self {
        Self {
            data: stats.takes(),
            sorted: 0,
            ends: stats.unused,
            free: stats.room,
            large: LargeObjects::default(),
        }
    }

    /// All that the objects take on this master.
    #[must_use]
    pub fn taken(&self) -> u64 {
        self.data.saturating_add(self.ends)
    }

    /// The sum of two masters' accounts.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            data: self.data.saturating_add(other.data),
            sorted: self.sorted.saturating_add(other.sorted),
            ends: self.ends.saturating_add(other.ends),
            free: self.free.saturating_add(other.free),
            large: self.large.and(&other.large),
        }
    }

    /// The free memory that other masters need for these objects. `heirs` yields the account and the
    /// `--memory` of each.
    ///
    /// A master reserves an unused end in *each* of its segments, as soon as it has enough large objects for
    /// that. So large objects can take more after they are divided. For example, 60 objects of 600 KB fill 20
    /// segments. Three heirs that have only small objects each reserve an end for all 20 objects that they get.
    #[must_use]
    pub fn taken_among(&self, heirs: impl Iterator<Item = (Self, u64)>, segment_size: u32) -> u64 {
        let scale = SizeClasses::of_segments(segment_size as usize);
        let ends_of =
            |large: &LargeObjects, segments: u64| large.waste(scale, segments as usize, 0);
        let mut all_large = self.large;
        let mut all_segments: u64 = 0;
        let mut reserved: u64 = 0;
        for (heir, memory) in heirs {
            let segments = memory / u64::from(segment_size.max(1));
            all_large = all_large.and(&heir.large);
            all_segments = all_segments.saturating_add(segments);
            reserved = reserved.saturating_add(ends_of(&heir.large, segments));
        }
        // Both are upper bounds. The first is the lower one if the heirs have such objects already.
        let unreserved = ends_of(&all_large, all_segments).saturating_sub(reserved);
        let ends = unreserved.min(ends_of(&self.large, all_segments));
        self.data.saturating_add(ends.max(self.ends))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const SEGMENT: u32 = 2 << 20;
    const LEN: u64 = 600_000;

    fn with_large(count: u64) -> MemoryAccount {
        let mut large = LargeObjects::default();
        (0..count).for_each(|_| large.add(SizeClasses::of_segments(SEGMENT as usize), LEN));
        MemoryAccount {
            data: count * LEN,
            ends: count / 3 * LEN,
            large,
            ..MemoryAccount::default()
        }
    }

    #[test]
    fn large_objects_take_more_among_masters_that_have_none_yet() {
        let among = |count| {
            let heirs = [(with_large(count), 128 * MIB); 3];
            with_large(60).taken_among(heirs.into_iter(), SEGMENT)
        };
        assert_eq!(among(0), 120 * LEN);
        assert_eq!(among(100), with_large(60).taken());
    }
}
