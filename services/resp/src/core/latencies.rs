//! Finds out whether a few writes are faster as one transaction than one after the other.
//!
//! A transaction saves round trips, but takes more work and waits for the disks. So the answer depends
//! on the network and on the disks, and the front measures both ways. No result depends on it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::Duration;

use ramkeep_wire::Micros;

/// Write latency below which the saved round trips are not worth the work of a transaction.
const SLOW_WRITE: Duration = Duration::from_millis(1);
/// Number of samples. The minimum is used, so one stall has no effect.
const SAMPLES: usize = 3;
/// Number of choices between probes of the slower strategy, which may have become faster.
const PROBE_INTERVAL: u32 = 256;
/// The samples in a period of [`ShortestSlice`].
const SLICE_PERIOD: u32 = 256;
/// Stall threshold of a transaction, as a multiple of the write latency. See also [`MIN_STALL`].
const STALL_WRITES: u32 = 8;
const MIN_STALL: Duration = Duration::from_millis(100);

/// The latest latency samples of one strategy. With too few samples, it counts as fast.
#[derive(Debug, Default)]
pub(super) struct RecentTimes(Cell<[Duration; SAMPLES]>);

impl RecentTimes {
    pub(super) fn record(&self, took: Duration) {
        let mut times = self.0.get();
        times.rotate_right(1);
        times[0] = took;
        self.0.set(times);
    }

    fn minimum(&self) -> Duration {
        self.0.get().into_iter().min().unwrap_or_default()
    }
}

/// The shortest time of a slice among the last hundreds. Under load, most times are those of queues. A transaction
/// passes fewer of those, so it would look faster, and then take more work than the slices.
#[derive(Debug, Default)]
pub(super) struct ShortestSlice {
    /// Of the last period and of the present one.
    times: Cell<[Duration; 2]>,
    samples: Cell<u32>,
}

impl ShortestSlice {
    pub(super) fn record(&self, took: Duration) {
        let [last, present] = self.times.get();
        self.times.set(match self.samples.get() {
            0 => [took, took],
            samples if samples.is_multiple_of(SLICE_PERIOD) => [present, took],
            _ => [last, present.min(took)],
        });
        self.samples.update(|samples| samples % SLICE_PERIOD + 1);
    }

    fn get(&self) -> Duration {
        self.times.get().into_iter().min().unwrap_or_default()
    }
}

/// The recent write latencies of a front.
#[derive(Debug, Default)]
pub(super) struct WriteLatencies {
    /// A write as one operation.
    pub(super) alone: RecentTimes,
    /// The first slice of a long pipeline, if it writes.
    pub(super) slice: ShortestSlice,
    /// A pipeline as one transaction across masters.
    pub(super) together: RecentTimes,
    choices: Cell<u32>,
    /// When the chosen transactions began, oldest first.
    open: RefCell<VecDeque<Weak<Micros>>>,
}

impl WriteLatencies {
    /// Counts a chosen transaction as open until the result is dropped.
    pub(super) fn begin(&self, now: Micros) -> Rc<Micros> {
        let began = Rc::new(now);
        self.open.borrow_mut().push_back(Rc::downgrade(&began));
        began
    }

    /// Whether a master seems to be down. Further transactions would lock the keys of healthy masters.
    pub(super) fn has_stalled(&self, now: Micros) -> bool {
        let mut open = self.open.borrow_mut();
        while open.pop_front_if(|began| began.strong_count() == 0).is_some() {}
        let limit = MIN_STALL.max(self.alone.minimum() * STALL_WRITES);
        open.front().and_then(Weak::upgrade).is_some_and(|began| now.since(*began) > limit)
    }

    /// Chooses whether a short pipeline of `len` commands runs as one transaction.
    pub(super) fn choose_transaction(&self, len: usize) -> bool {
        let alone = self.alone.minimum();
        if alone < SLOW_WRITE {
            return false;
        }
        self.choose_against(alone * len as u32)
    }

    /// Chooses whether a long pipeline runs as one transaction instead of `count` slices.
    pub(super) fn choose_transaction_for_slices(&self, count: usize) -> bool {
        let all = self.slice.get() * count as u32;
        // Two phases take at least as long as two slices.
        count > 2 && all >= SLOW_WRITE && self.choose_against(all)
    }

    fn choose_against(&self, other: Duration) -> bool {
        self.choices.update(|choices| (choices + 1) % PROBE_INTERVAL);
        let is_probe = self.choices.get() == 0;
        let is_faster = self.together.minimum() < other;
        is_faster != is_probe
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of [`PROBE_INTERVAL`] pipelines become transactions at these latencies
    /// (microseconds).
    fn transactions(latencies: &WriteLatencies, alone: u64, together: u64) -> u32 {
        let mut count = 0;
        for _ in 0..PROBE_INTERVAL {
            if latencies.choose_transaction(3) {
                latencies.together.record(Duration::from_micros(together));
                count += 1;
            } else {
                latencies.alone.record(Duration::from_micros(alone));
            }
        }
        count
    }

    #[test]
    fn slices_give_way_to_a_transaction_on_a_long_link_but_not_under_load() {
        let latencies = WriteLatencies::default();
        let chooses = |slices: &[u64], together| {
            (0..SAMPLES).for_each(|_| latencies.together.record(Duration::from_micros(together)));
            for micros in slices.iter().cycle().take(2 * SLICE_PERIOD as usize) {
                latencies.slice.record(Duration::from_micros(*micros));
            }
            [2, 11].map(|count| latencies.choose_transaction_for_slices(count))
        };
        assert_eq!(chooses(&[100], 2_000), [false, false]);
        assert_eq!(chooses(&[1_500, 1_500, 1_500, 300], 6_000), [false, false]);
        assert_eq!(chooses(&[40_000], 65_000), [false, true]);
    }

    #[test]
    fn a_stall_lasts_until_its_transaction_ends() {
        let latencies = WriteLatencies::default();
        drop(latencies.begin(Micros(0)));
        let hanging = latencies.begin(Micros(1_000_000));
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
