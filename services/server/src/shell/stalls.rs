//! Measures for how long the workers were held up, and by what.

use std::fs;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ramkeep_master::share::SLICE;
use ramkeep_wire::report::{StallCause, WorkerReport};

/// The position of `minflt` in `/proc/PID/stat` after the thread's name. `majflt` is two further.
const MINOR_FAULTS_FIELD: usize = 7;

const BULK_CAUSES: [StallCause; 3] = [StallCause::Scan, StallCause::Move, StallCause::Snapshot];

/// The microseconds of each [`StallCause`].
#[derive(Debug, Default)]
pub(super) struct Stalls([AtomicU64; StallCause::ALL.len()]);

impl Stalls {
    /// Records a turn of a worker. Bulk work always counts, and other work if it exceeds a slice.
    #[inline]
    pub(super) fn record(&self, cause: StallCause, took: Duration) {
        if BULK_CAUSES.contains(&cause) || took > SLICE {
            self.0[cause as usize].fetch_add(took.as_micros() as u64, Relaxed);
        }
    }

    /// The microseconds of all bulk work.
    pub(super) fn bulk_us(&self) -> u64 {
        BULK_CAUSES.iter().map(|cause| self.0[*cause as usize].load(Relaxed)).sum()
    }

    /// Reads `/proc`, so do not call it on a worker.
    pub(super) fn report(&self) -> WorkerReport {
        let held_up_us = self.0.each_ref().map(|micros| micros.load(Relaxed));
        let mut report = WorkerReport { held_up_us, ..WorkerReport::default() };
        for thread in fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
            let read = |name| fs::read_to_string(thread.path().join(name)).unwrap_or_default();
            if let Some(faults) = faults_of_worker(&read("stat")) {
                *report.page_faults.get_or_insert(0) += faults;
                if let Some(nanos) = field(&read("schedstat"), 1) {
                    *report.cpu_wait_us.get_or_insert(0) += nanos / 1_000;
                }
            }
        }
        report
    }
}

/// The page faults in a thread's `stat`. `None` unless it is a worker.
fn faults_of_worker(stat: &str) -> Option<u64> {
    let (name, fields) = stat.rsplit_once(") ")?;
    let faults = field(fields, MINOR_FAULTS_FIELD)? + field(fields, MINOR_FAULTS_FIELD + 2)?;
    name.contains("(ramkeep-worker").then_some(faults)
}

fn field(fields: &str, position: usize) -> Option<u64> {
    fields.split_whitespace().nth(position)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use ramkeep_rpc::{PollMode, Wake, WorkerPool};

    use super::*;

    #[test]
    fn short_turns_count_only_for_bulk_work() {
        let stalls = Stalls::default();
        for cause in [StallCause::Scan, StallCause::Requests] {
            stalls.record(cause, SLICE / 2);
            stalls.record(cause, SLICE * 2);
        }
        let micros = stalls.report().held_up_us;
        assert_eq!(micros[StallCause::Scan as usize], 250);
        assert_eq!(micros[StallCause::Requests as usize], 200);
    }

    #[test]
    fn the_page_faults_of_workers_are_counted() {
        let pool = WorkerPool::start(1, PollMode::Never).unwrap();
        let (sender, touched) = std::sync::mpsc::channel();
        pool.first_worker().repeat(Wake::new(), move || {
            sender.send(vec![1_u8; 8 << 20]).unwrap();
            None
        });
        touched.recv().unwrap();
        assert!(Stalls::default().report().page_faults >= Some(4));
        assert_eq!(faults_of_worker("9 (ramkeep-worker-) S 1 2 3 0 -1 64 70 0 5 0"), Some(75));
        assert_eq!(faults_of_worker("9 (clean) S 1 2 3 0 -1 64 70 0 5 0"), None);
    }
}
