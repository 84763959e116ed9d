//! Derives a server's `--memory`, `--frames` and `--replica-memory` from the RAM that it may take.
//!
//! The server gets the largest `--memory` whose *need* fits. The need is the [bound](ServerRam::bound), and the copies
//! of other servers' logs that stay in RAM. A log is never longer than its `--memory`, so with `k` replicas an equal
//! share of the copies is `k` times that. For 8 GiB, two replicas and frames on a disk, in round numbers:
//!
//! ```text
//!  --memory   2.1 GiB    the log and its indexes
//!  copies     4.2 GiB    of frames for 8.4 GiB
//!  the rest   1.7 GiB    replies, requests, connections, a snapshot, a standby's indexes
//! ```
//!
//! # Invariants
//! 1. A setting that is given keeps its value.
//! 2. More RAM never gives less `--memory`, and more `--memory` never holds less data.

use ramkeep_backup::layout::file_len;
use ramkeep_wire::ram::{FramesPlace, ServerRam, largest_memory};

use crate::disk::{MIN_REPLICA_SEGMENTS, replica_memory_bytes};
use crate::units::SizeOrAuto;

/// The smallest `--memory` that is derived. The cleaner's reserve takes six of these segments.
const MIN_SEGMENTS: u64 = 16;
/// With fewer frames, writes can stop for good.
const MIN_FRAMES: u64 = 16;
/// The frames for each segment of `--memory` that is given without `--ram`. That is enough for two unevenly
/// spread replicas, or for three, plus the quarter that is kept for recoveries.
pub const FRAMES_PER_SEGMENT: u64 = 4;
/// The frames for each segment of a derived `--memory` and each replica. After a loss, fewer servers hold all copies,
/// and a quarter of the frames is kept for recoveries.
const FRAMES_PER_REPLICA: u64 = 2;

/// All that decides the RAM of one server, beside its `--memory`.
#[derive(Clone, Copy, Debug)]
pub struct ServerShape {
    pub has_master: bool,
    pub has_backup: bool,
    pub segment_size: u64,
    /// The cluster's replicas, or `None` for the frames that suit most clusters.
    pub replicas: Option<u8>,
    /// `--frames`, if it is given.
    pub frames: Option<u64>,
    /// The frames that the directory has. They are never removed.
    pub stored_frames: u64,
    pub replica_memory: Option<SizeOrAuto>,
    /// Whether `--data` is in tmpfs.
    pub is_in_memory: bool,
    pub workers: u64,
    pub listeners: u64,
    pub has_tls: bool,
}

/// The settings of size with which one server runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServerSizes {
    /// A server without a master has frames for masters of this size.
    pub memory: u64,
    pub frames: u64,
    pub replica_memory: Option<u64>,
}

impl ServerShape {
    /// The sizes that go with a `--memory`, if RAM is no concern.
    pub fn with_memory(&self, memory: u64) -> ServerSizes {
        let segments = memory.div_ceil(self.segment_size);
        let usual = self.replicas.map_or(segments * FRAMES_PER_SEGMENT, |replicas| {
            (segments * FRAMES_PER_REPLICA * u64::from(replicas)).max(MIN_FRAMES)
        });
        ServerSizes {
            memory,
            frames: self.frames.unwrap_or(usual),
            replica_memory: self
                .replica_memory
                .map(|limit| replica_memory_bytes(limit, memory, self.segment_size)),
        }
    }

    /// The smallest sizes that work.
    pub fn least(&self) -> ServerSizes {
        self.with_memory(MIN_SEGMENTS * self.segment_size)
    }

    /// The largest sizes that are `affordable`, or else the least.
    pub fn largest(&self, affordable: impl Fn(&ServerSizes) -> bool) -> ServerSizes {
        let sizes = |segments: u64| self.with_memory(segments * self.segment_size);
        let mut fitting = MIN_SEGMENTS;
        let mut too_many = largest_memory(self.segment_size) / self.segment_size + 1;
        while fitting + 1 < too_many {
            let middle = fitting.midpoint(too_many);
            *if affordable(&sizes(middle)) { &mut fitting } else { &mut too_many } = middle;
        }
        sizes(fitting)
    }

    /// The sizes for this much RAM. Their [need](Self::need) exceeds it only if no sizes fit.
    pub fn within(&self, ram: u64, given_memory: Option<u64>) -> ServerSizes {
        let Some(memory) = given_memory else {
            return self.largest(|sizes| self.need(sizes) <= ram);
        };
        let mut sizes = self.with_memory(memory);
        let excess = self.need(&sizes).saturating_sub(ram);
        if excess == 0 || !self.has_backup {
            return sizes;
        }
        // The copies get what the master leaves.
        if self.is_in_memory && self.frames.is_none() {
            let dropped = excess.div_ceil(self.segment_size);
            sizes.frames = sizes.frames.saturating_sub(dropped).max(MIN_FRAMES);
        } else if !self.is_in_memory && self.replica_memory.is_none() {
            let left = self.resident_copies(&sizes).saturating_sub(excess);
            sizes.replica_memory = Some(left.max(MIN_REPLICA_SEGMENTS * self.segment_size));
        }
        sizes
    }

    /// The bytes of the file with the frames.
    pub fn frame_bytes(&self, sizes: &ServerSizes) -> u64 {
        let frames = sizes.frames.max(self.stored_frames);
        if self.has_backup { file_len(frames, self.segment_size) } else { 0 }
    }

    /// The most RAM that the server can take and the kernel cannot take back.
    pub fn bound(&self, sizes: &ServerSizes) -> u64 {
        self.ram(sizes).bound()
    }

    /// The bound, and the further copies that are meant to stay in RAM.
    pub fn need(&self, sizes: &ServerSizes) -> u64 {
        let ram = self.ram(sizes);
        ram.bound().saturating_add(self.resident_copies(sizes) - ram.frames_in_memory())
    }

    pub fn frames_place(&self, sizes: &ServerSizes) -> FramesPlace {
        frames_place(self.is_in_memory, sizes.replica_memory)
    }

    fn resident_copies(&self, sizes: &ServerSizes) -> u64 {
        let pinned = self.ram(sizes).frames_in_memory();
        if self.frames_place(sizes) != FramesPlace::Disk(None) {
            return pinned;
        }
        let replicas = self.replicas.unwrap_or(crate::DEFAULT_REPLICAS);
        sizes.memory.saturating_mul(replicas.into()).min(self.frame_bytes(sizes)).max(pinned)
    }

    fn ram(&self, sizes: &ServerSizes) -> ServerRam {
        ServerRam {
            memory: if self.has_master { sizes.memory } else { 0 },
            segment_size: self.segment_size,
            frames: self.frame_bytes(sizes),
            frames_place: self.frames_place(sizes),
            workers: self.workers,
            listeners: self.listeners,
            has_tls: self.has_tls,
        }
    }
}

/// Where frames are. `--replica-memory` has no effect in tmpfs.
pub(crate) fn frames_place(is_in_memory: bool, replica_memory: Option<u64>) -> FramesPlace {
    if is_in_memory { FramesPlace::Memory } else { FramesPlace::Disk(replica_memory) }
}

#[cfg(test)]
mod tests {
    use proptest::option;
    use proptest::prelude::*;
    use proptest::sample::select;
    use ramkeep_backup::layout::Geometry;
    use ramkeep_wire::ram::usable_memory;

    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    prop_compose! {
        fn shapes()(
            segment_size in select(vec![2 * MIB, 4 * MIB, 8 * MIB]),
            replicas in 0..=3_u8,
            replica_memory in option::of(Just(SizeOrAuto::Auto)),
            is_in_memory: bool,
            workers in 1..=2_u64,
            has_tls: bool,
        ) -> ServerShape {
            ServerShape {
                has_master: true,
                has_backup: true,
                segment_size,
                replicas: Some(replicas),
                frames: None,
                stored_frames: 0,
                replica_memory,
                is_in_memory,
                workers,
                listeners: 1,
                has_tls,
            }
        }
    }

    prop_compose! {
        /// The share of one of 1 to 32 instances, of up to 1 TiB. Each power of two is equally likely.
        fn shares()(instances in 1..=32_u32, place in 0.0..=1.0) -> u64 {
            (GIB as f64 * (1024.0 / f64::from(instances)).powf(place)) as u64
        }
    }

    /// The most data that an operator gets by trying sizes, with RAM for the bound and for `1.5 k M` of frames. In
    /// tmpfs no frame can leave RAM, so the operator plans for the `2 k M` of a small cluster.
    fn room_by_hand(shape: &ServerShape, ram: u64) -> u64 {
        let size = shape.segment_size;
        let fits = |memory: &u64| {
            let halves = if shape.is_in_memory { 4 } else { 3 };
            let frames =
                (halves * u64::from(shape.replicas.unwrap()) * memory / size / 2).max(MIN_FRAMES);
            let by_hand = ServerShape { frames: Some(frames), ..*shape };
            let is_in_memory = shape.is_in_memory || shape.replica_memory.is_none();
            let by_hand = ServerShape { is_in_memory, ..by_hand };
            by_hand.bound(&by_hand.with_memory(*memory)) <= ram
        };
        let memories = (1..=1_000).map(|step| ram / 1_000 * step).take_while(fits);
        memories.map(|memory| usable_memory(memory, size)).max().unwrap_or(0)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1_000))]

        #[test]
        fn derived_sizes_fit_and_grow_with_the_ram(shape in shapes(), ram in shares(), more in 0..8 * GIB) {
            let [sizes, larger] = [ram, ram + more].map(|ram| shape.within(ram, None));
            // Large segments in tmpfs need more than the smallest share.
            prop_assume!(shape.need(&shape.least()) <= ram);
            prop_assert!(shape.bound(&sizes) <= shape.need(&sizes) && shape.need(&sizes) <= ram);
            let geometry = Geometry::new(sizes.frames as u32, shape.segment_size as u32).unwrap();
            prop_assert_eq!(shape.frame_bytes(&sizes), geometry.file_len() as u64);

            let [room, larger] = [sizes, larger].map(|it| usable_memory(it.memory, shape.segment_size));
            prop_assert!(room <= larger);
            prop_assert!(room * 10 >= room_by_hand(&shape, ram) * 9);
        }

        #[test]
        fn the_copies_fit_around_a_given_memory(shape in shapes(), ram in shares()) {
            let shape = ServerShape { replica_memory: None, ..shape };
            let memory = (ram / 2 - GIB / 4).min(largest_memory(shape.segment_size));
            let sizes = shape.within(ram + GIB / 2, Some(memory));
            prop_assert_eq!(sizes.memory, memory);
            prop_assert!(shape.need(&sizes) <= ram + GIB / 2);
        }
    }
}
