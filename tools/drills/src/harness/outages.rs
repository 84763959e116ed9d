//! Derives outages from the operations that failed or took long.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ramkeep_wire::ServerId;

/// An answered operation that takes this long belongs to an outage. A shorter gap does not end one.
pub(crate) const MIN_OUTAGE: Duration = Duration::from_millis(100);

/// A time in which some keys were not served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ObservedOutage {
    pub(crate) from: Instant,
    pub(crate) to: Instant,
    /// The servers that owned these keys at the start of the drill.
    pub(crate) first_owners: BTreeSet<u64>,
}

impl ObservedOutage {
    pub(crate) fn length(&self) -> Duration {
        self.to - self.from
    }
}

/// All outages, in order and without overlaps.
#[derive(Debug, Default)]
pub(crate) struct OutageLog(Mutex<Vec<ObservedOutage>>);

impl OutageLog {
    /// Records an operation that failed or took long. Operations are recorded in the order of their ends.
    pub(crate) fn record(&self, first_owner: ServerId, from: Instant, to: Instant) {
        let mut all = self.0.lock();
        let mut outage = ObservedOutage { from, to, first_owners: [first_owner.0].into() };
        while let Some(earlier) = all.pop_if(|earlier| earlier.to + MIN_OUTAGE > outage.from) {
            outage.from = outage.from.min(earlier.from);
            outage.first_owners.extend(earlier.first_owners);
        }
        all.push(outage);
    }

    pub(crate) fn all(&self) -> Vec<ObservedOutage> {
        self.0.lock().clone()
    }
}

#[test]
fn operations_that_overlap_make_one_outage() {
    let start = Instant::now();
    let at = |ms| start + Duration::from_millis(ms);
    let log = OutageLog::default();
    for (owner, from, to) in [(1, 0, 200), (2, 1_100, 1_300), (2, 1_600, 1_800), (3, 1_000, 2_000)]
    {
        log.record(ServerId(owner), at(from), at(to));
    }
    let first = ObservedOutage { from: at(0), to: at(200), first_owners: [1].into() };
    let second = ObservedOutage { from: at(1_000), to: at(2_000), first_owners: [2, 3].into() };
    assert_eq!(log.all(), [first, second]);
}
