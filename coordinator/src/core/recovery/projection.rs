//! Predicts the reports of all servers after clients have added objects like the present ones.
//!
//! Say that a cluster has 1,000 objects, with 150 KB of entries and 60 KB of sorted indexes. A master that gets 2,000
//! more then has 300 KB more of entries, and 120 KB more of indexes. Its backups get the frames for those entries.
//!
//! # Invariants
//! 1. With no further objects, the prediction equals the last reports.

use std::collections::BTreeMap;

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{ASSUMED_PAYLOAD, BackupStats, MasterStats, ShortageKind};
use ramkeep_wire::entry::{completion_len, object_len};
use ramkeep_wire::large::{LargeObjects, SizeClasses};
use ramkeep_wire::limits::{INDEX_RESERVE, LOW_WATERMARK_DIVISOR, RESTART_RESERVE};
use ramkeep_wire::memory::MemoryAccount;

use super::capacity::placeable;
use super::view::RecoveryView;

/// The cleaner keeps the dead entries of a log at rest below `1 / DEAD_DIVISOR` of its data.
const DEAD_DIVISOR: u64 = 8;

/// A master's statistics and its account.
pub(super) type MasterFigures = (MasterStats, MemoryAccount);

/// The predicted reports. A server that is missing keeps its last report.
#[derive(Debug, Default)]
pub(super) struct Projection {
    pub(super) masters: BTreeMap<ServerId, MasterFigures>,
    pub(super) backups: BTreeMap<ServerId, BackupStats>,
    /// The resource for which the cluster would refuse some of the objects.
    pub(super) exhausted: Option<ShortageKind>,
}

/// What further objects take, and which masters get them.
pub(super) struct GrowthModel<'a> {
    view: &'a RecoveryView<'a>,
    /// The sums over all masters, or one assumed object if there is none.
    sample: MasterFigures,
    /// The masters that get data, each with the weight of its share.
    masters: Vec<(ServerId, u64, MasterFigures)>,
}

impl<'a> GrowthModel<'a> {
    pub(super) fn new(
        view: &'a RecoveryView<'a>,
        total: &MasterFigures,
        shares: &[(ServerId, u64)],
    ) -> Self {
        let live = object_len(0, ASSUMED_PAYLOAD as usize) as u64;
        let assumed = MasterStats { objects: 1, payload: ASSUMED_PAYLOAD, live, ..<_>::default() };
        let sample = match total.0.objects {
            0 => (assumed, MemoryAccount::from_stats(&assumed)),
            _ => *total,
        };
        let figures = |&(id, share)| Some((id, share, (view.master_stats(id)?, view.account(id)?)));
        Self { view, sample, masters: shares.iter().filter_map(figures).collect() }
    }

    /// The keys and values of so many objects.
    pub(super) fn payload_of(&self, objects: u64) -> u64 {
        scaled(self.sample.0.payload, objects as f64 / self.sample.0.objects as f64)
    }

    /// The memory that so many objects take, with their headers, their indexes and the ends of segments that they leave unused.
    pub(super) fn memory_of(&self, objects: u64) -> u64 {
        let grown = self.after(objects).masters;
        let added = self.masters.iter().filter_map(|(id, _, (_, before))| {
            Some(grown.get(id)?.1.taken().saturating_sub(before.taken()))
        });
        added.sum()
    }

    /// An upper bound of the objects that fit.
    pub(super) fn max_objects(&self) -> u64 {
        let free = self.masters.iter().map(|(.., (_, account))| account.free);
        let each = (self.sample.0.live / self.sample.0.objects).max(1);
        free.fold(0, u64::saturating_add) / each
    }

    /// The reports after so many further objects.
    pub(super) fn after(&self, objects: u64) -> Projection {
        let samples = objects as f64 / self.sample.0.objects as f64;
        let weights = self.weights(samples * self.sample.1.data as f64);
        let all_weights: f64 = weights.iter().sum();
        let mut projection = Projection::default();
        let mut log_bytes: u64 = 0;
        for ((id, _, before), weight) in self.masters.iter().zip(weights) {
            if weight > 0.0 && objects > 0 {
                let (stats, account) = self.grown(before, samples * weight / all_weights);
                if account.free <= stats.memory / RESTART_RESERVE + stats.index / INDEX_RESERVE {
                    projection.exhausted = Some(ShortageKind::Memory);
                }
                let added = (stats.live - before.0.live) + (stats.unused - before.0.unused);
                log_bytes = log_bytes.saturating_add(added);
                projection.masters.insert(*id, (stats, account));
            }
        }
        // Each insert leaves its saved result as a dead entry, which takes frames too.
        let dead =
            objects.saturating_mul(completion_len(false) as u64).min(log_bytes / DEAD_DIVISOR);
        self.take_frames(log_bytes.saturating_add(dead), &mut projection);
        projection
    }

    /// How `added` bytes are divided among the masters.
    ///
    /// A small table lies on one master, and spreads when it grows. So at first, each master gets what it lacks of its
    /// share. Once a master is half full, moves may be off or may find no room, so the data grows where it lies.
    fn weights(&self, added: f64) -> Vec<f64> {
        let accounts = || self.masters.iter().map(|(.., (_, account))| account);
        if accounts().any(|account| account.data > account.free) {
            return accounts().map(|account| account.data as f64).collect();
        }
        let total = added + accounts().map(|account| account.data as f64).sum::<f64>();
        let all_shares: f64 = self.masters.iter().map(|(_, share, _)| *share as f64).sum();
        let each = self.masters.iter().map(|(_, share, (_, account))| {
            (total * *share as f64 / all_shares - account.data as f64).max(0.0)
        });
        each.collect()
    }

    /// A master's figures with `samples` times the sample added. This follows `master/src/state/memory.rs`.
    fn grown(&self, before: &MasterFigures, samples: f64) -> MasterFigures {
        let (mut stats, mut account) = *before;
        let (of_stats, of_account) = &self.sample;
        let segment = self.view.segment_layout().0;
        let scale = SizeClasses::of_segments(segment as usize);
        let add = |figure: &mut u64, more| *figure = figure.saturating_add(more);
        let in_log = scaled(of_stats.live.saturating_add(of_stats.reserved), samples);
        let data = scaled(of_account.data, samples);

        // Indexes take whole segments from the log, and each segment that is left may have an unused end.
        let segments = |stats: &MasterStats| stats.memory.saturating_sub(stats.index) / segment;
        let capacity = |stats: &MasterStats, large: &LargeObjects| {
            let ends = large.waste(scale, segments(stats) as usize, 0);
            (segments(stats) * segment).saturating_sub(ends)
        };
        let earlier_capacity = capacity(&stats, &account.large);
        add(&mut stats.index, data.saturating_sub(in_log));
        add(&mut stats.live, scaled(of_stats.live, samples));
        account.large = account.large.and(&of_account.large.scaled(samples));
        let lost = earlier_capacity.saturating_sub(capacity(&stats, &account.large));
        account.free = account.free.saturating_sub(in_log).saturating_sub(lost);

        let filled_of_each = segment.saturating_sub(account.large.waste(scale, 1, 0)).max(1);
        let ends = account.large.waste(scale, stats.live.div_ceil(filled_of_each) as usize, 0);
        stats.unused = stats.unused.max(ends);
        account.ends = account.ends.max(ends);
        add(&mut account.data, data);
        add(&mut account.sorted, scaled(of_account.sorted, samples));
        (stats, account)
    }

    /// Places the copies of `bytes` of log. Each backup takes them in proportion to its frames for growing logs.
    fn take_frames(&self, bytes: u64, projection: &mut Projection) {
        let (segment, copies) = self.view.segment_layout();
        let backups = self.view.shared_backups().into_iter();
        let backups =
            Vec::from_iter(backups.filter_map(|id| Some((id, self.view.backup_stats(id)?))));
        let available = Vec::from_iter(backups.iter().map(|(_, stats)| frames_for_growth(stats)));
        let segments = bytes.div_ceil(segment);
        if copies > 0 && placeable(&available, copies) < segments {
            projection.exhausted.get_or_insert(ShortageKind::Frames);
        }
        let part = segments as f64 * copies as f64 / available.iter().sum::<u64>().max(1) as f64;
        for ((id, mut stats), available) in backups.into_iter().zip(available) {
            stats.used += scaled(available, part.min(1.0)) as u32;
            projection.backups.insert(id, stats);
        }
    }
}

/// The frames that logs can take before the backup asks their masters to stop growing.
pub(super) fn frames_for_growth(stats: &BackupStats) -> u64 {
    let kept = u64::from(stats.kept);
    let free = u64::from(stats.frames.saturating_sub(stats.used));
    free.saturating_sub(kept + kept.div_ceil(LOW_WATERMARK_DIVISOR as u64))
}

fn scaled(figure: u64, factor: f64) -> u64 {
    (figure as f64 * factor).round() as u64
}
