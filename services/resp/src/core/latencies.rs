//! Measures whether a pipeline across masters is faster as one transaction, or as [slices](super::slicing)
//! that run one after the other. The answer affects only speed, never a reply.
//!
//! A transaction saves round trips, but takes more work and waits for the disks. So the answer depends on the
//! network and on the disks, and the front times both strategies. Say that one write takes 2 ms, and a
//! transaction across masters takes 7 ms. Three slices then take 6 ms, and win. Four slices take 8 ms, and
//! lose.
//!
//! Load must not be mistaken for a slow network. Under load, a write spends most of its time in queues. A
//! transaction passes through fewer queues than its slices, so it would look faster. But it would lock hot
//! keys until the disks have synced. So only a write that ran alone can raise the estimate for one write.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::Duration;

use ramkeep_wire::Micros;

/// If one write is faster than this, the front always uses slices: the round trips that a transaction saves
/// are not worth its extra work.
const SLOW_WRITE: Duration = Duration::from_millis(1);
/// Number of samples for each estimate. The estimate is their minimum, so one slow sample has no effect.
const SAMPLES: usize = 3;
/// Once in this many choices, the front probes the slower strategy, because that may have become faster.
const PROBE_INTERVAL: u32 = 256;
/// A transaction counts as stalled when it has run this many times as long as one write, and for at least
/// [`MIN_STALL`].
const STALL_WRITES: u32 = 8;
const MIN_STALL: Duration = Duration::from_millis(100);

/// The latest latency samples of one strategy. Missing samples are zero, so a strategy counts as fast until
/// it has been tried [`SAMPLES`] times.
#[derive(Debug, Default)]
struct RecentTimes(Cell<[Duration; SAMPLES]>);

impl RecentTimes {
    fn record(&self, took: Duration) {
        let mut times = self.0.get();
        times.rotate_right(1);
        times[0] = took;
        self.0.set(times);
    }

    /// Records a sample that may include time in queues. Once all samples exist, it can only lower the
    /// estimate.
    fn record_at_most(&self, took: Duration) {
        let mut times = self.0.get();
        if times.contains(&Duration::ZERO) {
            return self.record(took);
        }
        times[0] = times[0].min(took);
        self.0.set(times);
    }

    fn minimum(&self) -> Duration {
        self.0.get().into_iter().min().unwrap_or_default()
    }
}

/// The recent write latencies of a front.
#[derive(Debug, Default)]
pub(super) struct WriteLatencies {
    /// The latency of a single write.
    one_write: RecentTimes,
    /// The latency of a pipeline that runs as one transaction across masters.
    across_masters: RecentTimes,
    choices: Cell<u32>,
    /// The start times of the timed transactions, oldest first. A pointer dies when its transaction ends.
    open: RefCell<VecDeque<Weak<Micros>>>,
    /// Each running group holds a clone, so the reference count tells how many groups run.
    running: Rc<()>,
}

/// The estimate that a timed group updates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LatencySample {
    OneWrite,
    AcrossMasters,
}

/// A group that is being timed.
#[derive(Debug)]
pub(super) struct TimedGroup {
    sample: LatencySample,
    began: Rc<Micros>,
    was_quiet: bool,
}

/// The estimates for a *distant* cluster, where one write takes at least [`SLOW_WRITE`]. Only there can a
/// transaction across masters be faster than slices.
#[derive(Clone, Copy, Debug)]
pub(super) struct DistantLatencies {
    pub(super) one_write: Duration,
    pub(super) across_masters: Duration,
    /// Whether the next choice takes the slower strategy, to measure it again.
    pub(super) is_probe: bool,
}

impl DistantLatencies {
    /// Whether this number of slices should run as one transaction.
    pub(super) fn prefers_transaction(self, slices: usize) -> bool {
        let is_faster = self.across_masters < self.one_write * slices as u32;
        is_faster != self.is_probe
    }
}

impl WriteLatencies {
    /// Counts a group of commands as running until the result is dropped.
    pub(super) fn run(&self) -> Rc<()> {
        self.running.clone()
    }

    /// Whether only the caller's group runs. The two references are `self.running` and that group's clone.
    fn is_quiet(&self) -> bool {
        Rc::strong_count(&self.running) <= 2
    }

    /// Begins to time a group. A transaction counts as open until the result is dropped.
    pub(super) fn begin(&self, now: Micros, sample: LatencySample) -> TimedGroup {
        let began = Rc::new(now);
        if sample == LatencySample::AcrossMasters {
            let mut open = self.open.borrow_mut();
            while open.pop_front_if(|began| began.strong_count() == 0).is_some() {}
            open.push_back(Rc::downgrade(&began));
        }
        TimedGroup { sample, began, was_quiet: self.is_quiet() }
    }

    pub(super) fn end(&self, now: Micros, group: &TimedGroup) {
        let took = now.since(*group.began);
        match group.sample {
            LatencySample::AcrossMasters => self.across_masters.record(took),
            LatencySample::OneWrite if group.was_quiet && self.is_quiet() => {
                self.one_write.record(took);
            }
            LatencySample::OneWrite => self.one_write.record_at_most(took),
        }
    }

    /// The estimates for choosing a strategy. `None` means that slices must be used, because writes are fast
    /// or a master seems to be down.
    pub(super) fn distant(&self, now: Micros) -> Option<DistantLatencies> {
        let one_write = self.one_write.minimum();
        (one_write >= SLOW_WRITE && !self.has_stalled(now)).then(|| DistantLatencies {
            one_write,
            across_masters: self.across_masters.minimum(),
            is_probe: self.choices.get() + 1 == PROBE_INTERVAL,
        })
    }

    /// Counts a choice that was based on [`Self::distant`]. The count tells when the next probe is due.
    pub(super) fn count_choice(&self) {
        self.choices.update(|choices| (choices + 1) % PROBE_INTERVAL);
    }

    /// Whether a transaction has stalled, which suggests that a master is down. Further transactions would
    /// stall too, and meanwhile hold their locks on the healthy masters.
    fn has_stalled(&self, now: Micros) -> bool {
        let limit = MIN_STALL.max(self.one_write.minimum() * STALL_WRITES);
        let oldest = self.open.borrow().iter().find_map(Weak::upgrade);
        oldest.is_some_and(|began| now.since(*began) > limit)
    }
}

#[cfg(test)]
mod tests {
    use super::LatencySample::{AcrossMasters, OneWrite};
    use super::*;

    fn choose_transaction(latencies: &WriteLatencies, slices: usize) -> bool {
        let distant = latencies.distant(Micros(0)).inspect(|_| latencies.count_choice());
        distant.is_some_and(|distant| distant.prefers_transaction(slices))
    }

    /// How many of [`PROBE_INTERVAL`] pipelines become transactions at these latencies
    /// (microseconds).
    fn transactions(latencies: &WriteLatencies, alone: u64, together: u64) -> u32 {
        let mut count = 0;
        for _ in 0..PROBE_INTERVAL {
            if choose_transaction(latencies, 3) {
                latencies.across_masters.record(Duration::from_micros(together));
                count += 1;
            } else {
                latencies.one_write.record(Duration::from_micros(alone));
            }
        }
        count
    }

    #[test]
    fn queues_are_not_taken_for_distance() {
        let latencies = WriteLatencies::default();
        let write = |micros| latencies.end(Micros(micros), &latencies.begin(Micros(0), OneWrite));
        let _own = latencies.run();
        let other = latencies.run();
        [1_500, 1_500, 1_500, 1_500, 300, 1_500, 1_500, 1_500].into_iter().for_each(write);
        assert!(!choose_transaction(&latencies, 11));
        drop(other);
        [40_000; SAMPLES].into_iter().for_each(write);
        assert!(choose_transaction(&latencies, 11));
    }

    #[test]
    fn a_stall_lasts_until_its_transaction_ends() {
        let latencies = WriteLatencies::default();
        drop(latencies.begin(Micros(0), AcrossMasters));
        let hanging = latencies.begin(Micros(1_000_000), AcrossMasters);
        assert!(!latencies.has_stalled(Micros(1_050_000)));
        assert!(latencies.has_stalled(Micros(1_200_000)));
        drop(hanging);
        assert!(!latencies.has_stalled(Micros(1_200_000)));
    }

    #[test]
    fn the_choice_follows_the_network_and_the_disks_as_they_change() {
        let latencies = WriteLatencies::default();
        let settled = |alone, together| {
            transactions(&latencies, alone, together);
            transactions(&latencies, alone, together)
        };
        assert_eq!(settled(4_000, 4_500), PROBE_INTERVAL - 1, "a far cluster");
        assert_eq!(settled(4_000, 20_000), 1, "slow disks");
        assert_eq!(settled(4_000, 4_500), PROBE_INTERVAL - 1, "fast disks");
        assert_eq!(settled(100, 150), 0, "a near cluster");
    }
}
