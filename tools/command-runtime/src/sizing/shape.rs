//! Derives a server's `--memory` and `--frames` from the RAM that it may take.
//!
//! The RAM holds two logs: the server's own, and the one that it stands by for. They share one budget, and half of that
//! is the *planned log*. The standby's copy can give way: to a log that has taken a lost server's data, to a burst of
//! clients, or to a snapshot. So `--memory` is as large as the bound allows, and the peaks are not added up. For 4 GiB,
//! in MiB:
//!
//! ```text
//!                 own log   always in use   buffers at their worst   the standby's copy
//!  normally       1,850     395                                      1,850
//!  at the worst   2,206     395             1,220                    275
//! ```
//!
//! # Invariants
//! 1. A setting that is given keeps its value.
//! 2. More RAM never gives less `--memory`, and more `--memory` never holds less data.
//! 3. With derived `--memory` and frames, a server can stand by for one of its own size. But that never makes a used
//!    directory smaller.

use ramkeep_backup::layout::file_len;
use ramkeep_wire::ram::{adoptable_segments, largest_memory, planned_data, usable_memory};

use crate::DEFAULT_REPLICAS;
use crate::disk::MIN_REPLICA_SEGMENTS;
use crate::units::SizeOrAuto;

/// A burst leaves `1 / BURST_DIVISOR` of the planned replicas in RAM, so that the page cache can still work.
const BURST_DIVISOR: u64 = 8;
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
    /// Whether the log takes only the RAM that its data needs, as it does without `--prefault`.
    pub may_share_ram: bool,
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
    /// A server with default settings, TLS, and frames on a disk.
    pub fn usual(segment_size: u64) -> Self {
        Self {
            has_master: true,
            has_backup: true,
            segment_size,
            replicas: Some(DEFAULT_REPLICAS),
            frames: None,
            stored_frames: 0,
            replica_memory: None,
            is_in_memory: false,
            may_share_ram: true,
            workers: 1,
            listeners: 1,
            has_tls: true,
        }
    }

    /// The sizes that go with a `--memory`, if RAM is no concern.
    pub fn with_memory(&self, memory: u64) -> ServerSizes {
        let usual = memory.div_ceil(self.segment_size) * self.frames_per_segment();
        let least = if self.replicas.is_some() { MIN_FRAMES } else { 0 };
        let replica_memory = self.replica_memory.map(|limit| match limit {
            // An eighth of the standby's copy, and the minimum, stay free for the replicas that are being written.
            SizeOrAuto::Auto => {
                memory.saturating_add(memory / 8 + MIN_REPLICA_SEGMENTS * self.segment_size)
            }
            SizeOrAuto::Size(size) => size.0,
        });
        ServerSizes { memory, frames: self.frames.unwrap_or(usual.max(least)), replica_memory }
    }

    fn frames_per_segment(&self) -> u64 {
        self.replicas.map_or(FRAMES_PER_SEGMENT, |copies| FRAMES_PER_REPLICA * u64::from(copies))
    }

    /// The `--memory` for which the directory's frames were made, if their number has followed from it.
    pub(super) fn memory_of_frames(&self) -> Option<u64> {
        let segments = self.stored_frames.checked_div(self.frames_per_segment())?;
        self.frames.is_none().then_some(segments * self.segment_size)
    }

    /// The largest sizes that are `affordable`, or else the least that work.
    pub(super) fn largest(&self, affordable: impl Fn(&ServerSizes) -> bool) -> ServerSizes {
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
    pub fn within(&self, ram: u64) -> ServerSizes {
        self.largest(|sizes| self.need(sizes) <= ram && sizes.memory <= self.largest_with_standby())
    }

    /// The largest `--memory` of invariant 3.
    pub(super) fn largest_with_standby(&self) -> u64 {
        let adoptable = adoptable_segments(self.segment_size as usize) as u64 * self.segment_size;
        let of_frames = self.memory_of_frames().filter(|_| self.has_backup);
        of_frames.map_or(u64::MAX, |memory| memory.max(adoptable))
    }

    /// The sizes around a given `--memory`. Replicas on a disk take what the master leaves of the `ram` by themselves,
    /// but in tmpfs there must be fewer frames.
    pub(super) fn around(&self, memory: u64, ram: u64) -> ServerSizes {
        let mut sizes = self.with_memory(memory);
        let excess = self.bound(&sizes).saturating_sub(ram);
        if excess > 0 && self.has_backup && self.is_in_memory && self.frames.is_none() {
            let dropped = excess.div_ceil(self.segment_size);
            sizes.frames = sizes.frames.saturating_sub(dropped).max(MIN_FRAMES);
        }
        sizes
    }

    /// The bytes of the file with the frames.
    pub fn frame_bytes(&self, sizes: &ServerSizes) -> u64 {
        let frames = sizes.frames.max(self.stored_frames);
        if self.has_backup { file_len(frames, self.segment_size) } else { 0 }
    }

    /// The RAM that a server with these sizes plans for.
    pub fn need(&self, sizes: &ServerSizes) -> u64 {
        let replicas = self.planned_replicas(sizes);
        let in_burst = self.bound(sizes).saturating_add(replicas / BURST_DIVISOR);
        if self.shares_ram(sizes) {
            return in_burst;
        }
        in_burst.max(self.in_steady_use(sizes).saturating_add(replicas))
    }

    /// Whether the own log and the standby's copy share one budget.
    fn shares_ram(&self, sizes: &ServerSizes) -> bool {
        self.may_share_ram
            && self.has_master
            && sizes.replica_memory.is_none()
            && self.planned_replicas(sizes) > 0
    }

    /// The planned log in this much RAM. `None` unless the two logs share it.
    pub fn planned_log(&self, sizes: &ServerSizes, ram: u64) -> Option<u64> {
        let beside_logs = self.in_steady_use(sizes).saturating_sub(sizes.memory);
        self.shares_ram(sizes).then(|| ram.saturating_sub(beside_logs) / 2)
    }

    /// The data that so many `servers` with this RAM hold. After the loss of one, the others are 80 % full.
    pub fn data_that_survives(&self, ram: u64, servers: u64) -> u64 {
        let sizes = self.within(ram);
        let after_loss = usable_memory(sizes.memory, self.segment_size) * (servers - 1) / 10 * 8;
        let in_plans = self.planned_log(&sizes, ram).map(|log| planned_data(log) * servers);
        after_loss.min(in_plans.unwrap_or(u64::MAX))
    }

    /// The bytes of replicas that should stay in RAM, beyond those in the bound. A server without a master stands by
    /// for nobody, and plans for an equal share of the copies of masters with this `--memory`.
    fn planned_replicas(&self, sizes: &ServerSizes) -> u64 {
        if self.is_in_memory {
            return 0;
        }
        let copies = self.replicas.unwrap_or(DEFAULT_REPLICAS);
        let logs = if self.has_master { copies.min(1) } else { copies };
        let wanted = sizes.replica_memory.unwrap_or(sizes.memory.saturating_mul(logs.into()));
        wanted.min(self.frame_bytes(sizes))
    }
}

#[cfg(test)]
mod tests {
    use proptest::option;
    use proptest::prelude::*;
    use proptest::sample::select;
    use ramkeep_backup::layout::Geometry;
    use ramkeep_wire::limits::OVERHEAD_SEGMENTS;
    use ramkeep_wire::ram::segment_limit;

    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    prop_compose! {
        fn shapes()(
            segment_size in select(vec![2 * MIB, 4 * MIB, 8 * MIB]),
            replicas in 0..=3_u8,
            replica_memory in option::of(Just(SizeOrAuto::Auto)),
            is_in_memory: bool,
            may_share_ram: bool,
            workers in 1..=2_u64,
            has_tls: bool,
        ) -> ServerShape {
            ServerShape {
                replicas: Some(replicas),
                replica_memory,
                is_in_memory,
                may_share_ram,
                workers,
                has_tls,
                ..ServerShape::usual(segment_size)
            }
        }
    }

    prop_compose! {
        /// The share of one of 1 to 32 instances, of up to 1 TiB. Each power of two is equally likely.
        fn shares()(instances in 1..=32_u32, place in 0.0..=1.0) -> u64 {
            (GIB as f64 * (1024.0 / f64::from(instances)).powf(place)) as u64
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1_000))]

        #[test]
        fn derived_sizes_fit_and_grow_with_the_ram(shape in shapes(), ram in shares(), more in 0..8 * GIB) {
            let [sizes, larger] = [ram, ram + more].map(|ram| shape.within(ram));
            // Large segments in tmpfs need more than the smallest share.
            prop_assume!(shape.need(&shape.within(0)) <= ram);
            prop_assert!(shape.bound(&sizes) <= shape.need(&sizes) && shape.need(&sizes) <= ram);
            let geometry = Geometry::new(sizes.frames as u32, shape.segment_size as u32).unwrap();
            prop_assert_eq!(shape.frame_bytes(&sizes), geometry.file_len() as u64);

            let [room, larger] = [sizes, larger].map(|it| usable_memory(it.memory, shape.segment_size));
            prop_assert!(room <= larger);
        }

        #[test]
        fn a_standby_has_the_ram_and_the_digest_for_a_log_of_its_own_size(shape in shapes(), ram in shares()) {
            prop_assume!(shape.replicas != Some(0) && shape.need(&shape.within(0)) <= ram);
            let sizes = shape.within(ram);
            let log = shape.planned_log(&sizes, ram).unwrap_or(sizes.memory);
            prop_assert!(2 * log + sizes.memory / 16 < ram && log > sizes.memory / 2);
            let segments = (sizes.memory / shape.segment_size) as usize;
            prop_assert!(3 * segments + OVERHEAD_SEGMENTS < segment_limit(shape.segment_size as usize));
            let used = ServerShape { stored_frames: sizes.frames, ..shape };
            prop_assert_eq!(used.memory_of_frames(), Some(sizes.memory));
        }

        #[test]
        fn two_logs_take_nine_tenths_of_a_large_server(ram in 4 * GIB..256 * GIB) {
            let segment_size = if ram < 16 * GIB { 2 * MIB } else { 8 * MIB };
            let shape = ServerShape::usual(segment_size);
            let planned = shape.planned_log(&shape.within(ram), ram);
            prop_assert!(planned.is_some_and(|log| 2 * log >= ram / 100 * 88));
        }

        #[test]
        fn the_copies_fit_around_a_given_memory(shape in shapes(), ram in shares()) {
            let memory = (ram / 2 - GIB / 4).min(largest_memory(shape.segment_size));
            let sizes = shape.around(memory, ram + GIB / 2);
            prop_assert_eq!(sizes.memory, memory);
            prop_assert!(shape.bound(&sizes) <= ram + GIB / 2);
        }
    }
}
