//! A coordinator's simulated disk: synced contents and pending writes. It can be copied or lost.
//!
//! # Invariants
//! 1. A kill keeps everything reported as synced, and a prefix of the pending writes. A snapshot
//!    survives whole or not at all.
//! 2. One sync covers all writes that were pending when it began, in order.

use std::collections::VecDeque;
use std::time::Duration;

use paxos::{Record, Snapshot, Stored};
use ramkeep_coordinator::DiskJob;

use crate::rng::Rng;

#[derive(Clone, Debug)]
pub struct CoordinatorDisk {
    /// Identifies the disk. Wiping changes it.
    pub incarnation: [u8; 16],
    /// How long a sync takes, microseconds, at least and at most.
    takes: (u64, u64),
    synced: Stored,
    /// The contents before the last snapshot replaced them.
    #[cfg(test)]
    before: Option<Box<Stored>>,
    /// Writes that are not synced yet.
    jobs: VecDeque<DiskJob>,
    /// A sync up to here is under way.
    syncing: Option<u64>,
    /// The factor by which syncs are slowed.
    slow: u64,
}

impl CoordinatorDisk {
    /// An empty disk. `takes` is the shortest and longest sync time in microseconds.
    #[must_use]
    pub fn new(incarnation: [u8; 16], takes: (u64, u64)) -> Self {
        Self {
            incarnation,
            takes,
            synced: Stored::default(),
            #[cfg(test)]
            before: None,
            jobs: VecDeque::new(),
            syncing: None,
            slow: 1,
        }
    }

    /// Replaces the contents, as a tool does while no process runs.
    pub fn rewrite(&mut self, stored: Stored) {
        self.synced = stored;
    }

    /// The synced contents.
    #[must_use]
    pub fn stored(&self) -> Stored {
        self.synced.clone()
    }

    /// Whether all writes are synced.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Whether it holds a snapshot.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn has_snapshot(&self) -> bool {
        self.synced.snapshot.is_some()
    }

    /// Makes later syncs take `factor` times as long.
    pub fn slow_down(&mut self, factor: u64) {
        self.slow = factor;
    }

    /// Restores normal speed. Returns the running sync, if any, and its new duration.
    pub fn repair(&mut self, rng: &mut Rng) -> Option<(u64, Duration)> {
        self.slow = 1;
        self.syncing.map(|seq| (seq, self.delay(rng)))
    }

    fn delay(&self, rng: &mut Rng) -> Duration {
        let (least, most) = self.takes;
        rng.micros(least * self.slow..most * self.slow + 1)
    }

    pub fn queue_write(&mut self, job: DiskJob) {
        self.jobs.push_back(job);
    }

    /// Begins to sync the pending writes, unless a sync is running. Returns its sequence number and
    /// duration.
    pub fn begin_sync(&mut self, rng: &mut Rng) -> Option<(u64, Duration)> {
        if self.syncing.is_some() {
            return None;
        }
        self.syncing = self.jobs.back().map(|job| job.seq);
        self.syncing.map(|seq| (seq, self.delay(rng)))
    }

    /// Completes the sync up to `seq`. Returns false if that sync is not running.
    pub fn sync(&mut self, seq: u64) -> bool {
        if self.syncing != Some(seq) {
            return false;
        }
        self.syncing = None;
        while let Some(job) = self.jobs.pop_front_if(|job| job.seq <= seq) {
            self.take(job.snapshot, job.records);
        }
        true
    }

    /// A copy of the files, taken while the process runs.
    #[must_use]
    pub fn copied(&self, rng: &mut Rng) -> Self {
        let mut copy = self.clone();
        copy.crash(rng);
        copy
    }

    /// Restores an earlier state, no older than the second to last snapshot.
    #[cfg(test)]
    pub(crate) fn roll_back(&mut self, rng: &mut Rng) {
        self.jobs.clear();
        if rng.percent(50)
            && let Some(before) = self.before.take()
        {
            self.synced = *before;
        }
        let kept = rng.index(self.synced.records.len() + 1);
        self.synced.records.truncate(kept);
    }

    /// All files are lost.
    pub fn lose(&mut self, incarnation: [u8; 16]) {
        *self = Self::new(incarnation, self.takes);
    }

    fn take(&mut self, snapshot: Option<Snapshot>, records: Vec<Record>) {
        match snapshot {
            Some(_) => {
                #[cfg(test)]
                self.before.replace(Box::new(self.synced.clone()));
                self.synced = Stored { snapshot, records };
            }
            None => self.synced.records.extend(records),
        }
    }

    /// Simulates a kill: keeps a random prefix of the pending writes.
    pub fn crash(&mut self, rng: &mut Rng) {
        self.syncing = None;
        self.slow = 1;
        let steps = |job: &DiskJob| match job.snapshot {
            Some(_) => 1,
            None => job.records.len(),
        };
        let mut kept = rng.index(self.jobs.iter().map(steps).sum::<usize>() + 1);
        for mut job in std::mem::take(&mut self.jobs) {
            let whole = steps(&job);
            if job.snapshot.is_none() {
                job.records.truncate(kept);
            } else if kept == 0 {
                return;
            }
            self.take(job.snapshot, job.records);
            if kept < whole {
                return;
            }
            kept -= whole;
        }
    }
}

#[cfg(test)]
mod tests {
    use paxos::Slot;

    use super::*;

    fn record(slot: u64) -> Record {
        Record::Decided(Slot(slot))
    }

    fn job(seq: u64, snapshot: Option<Snapshot>, records: Vec<Record>) -> DiskJob {
        DiskJob { seq, snapshot, records }
    }

    fn disk() -> CoordinatorDisk {
        let mut disk = CoordinatorDisk::new([1; 16], (5, 5));
        disk.queue_write(job(1, None, vec![record(1), record(2)]));
        let rng = &mut Rng::new(1);
        let takes = Duration::from_micros(5);
        assert_eq!(disk.begin_sync(rng), Some((1, takes)));
        disk.queue_write(job(2, None, vec![record(3)]));
        assert_eq!(disk.begin_sync(rng), None);
        disk
    }

    #[test]
    fn a_kill_keeps_what_was_synced_and_a_prefix_of_the_rest() {
        let mut rng = Rng::new(1);
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..100 {
            let mut disk = disk();
            assert!(disk.sync(1) && !disk.sync(1));
            disk.crash(&mut rng);
            let records = disk.stored().records;
            assert!(records.len() >= 2 && disk.is_synced());
            seen.insert(records.len());
        }
        assert_eq!(Vec::from_iter(seen), [2, 3]);
    }

    #[test]
    fn a_torn_tail_keeps_its_first_records() {
        let mut rng = Rng::new(1);
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..100 {
            let mut disk = disk();
            disk.crash(&mut rng);
            let records = disk.stored().records;
            let first: Vec<Record> = (1..=3).map(record).collect();
            assert_eq!(records, first[..records.len()]);
            seen.insert(records.len());
        }
        assert_eq!(Vec::from_iter(seen), [0, 1, 2, 3]);
    }

    #[test]
    fn a_copy_is_as_a_kill_leaves_it_and_the_original_goes_on() {
        let mut rng = Rng::new(1);
        let mut disk = disk();
        let copy = disk.copied(&mut rng);
        assert!(copy.is_synced() && !disk.is_synced());
        assert_eq!(copy.incarnation, disk.incarnation);
        assert!(disk.sync(1));
        assert_eq!(disk.stored().records, [record(1), record(2)]);
    }

    #[test]
    fn files_come_back_as_they_once_were() {
        let mut rng = Rng::new(1);
        let group =
            paxos::Group { id: paxos::GroupId([5; 16]), generation: 0, members: Vec::new() };
        let snapshot = Snapshot { slot: Slot(3), group, state: [7].as_slice().into() };
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..100 {
            let mut disk = disk();
            disk.queue_write(job(3, Some(snapshot.clone()), vec![record(4)]));
            assert!(disk.sync(1));
            let (seq, _) = disk.begin_sync(&mut rng).unwrap();
            assert!(disk.sync(seq) && disk.has_snapshot());
            assert_eq!(disk.stored().records, [record(4)]);
            disk.roll_back(&mut rng);
            seen.insert((disk.has_snapshot(), disk.stored().records.len()));
            disk.lose([2; 16]);
            assert_eq!(disk.stored(), Stored::default());
            assert_eq!(disk.incarnation, [2; 16]);
        }
        let all = [(false, 0), (false, 1), (false, 2), (false, 3), (true, 0), (true, 1)];
        assert_eq!(Vec::from_iter(seen), all);
    }
}
