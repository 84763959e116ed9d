//! Estimates whether polling is cheaper than sleeping. Times are in microseconds.
//!
//! Each arrival adds the cost of one saved wake to a balance, and the wait for it subtracts its
//! length. A thread keeps this balance also while it sleeps, and polls only while it is positive.
//!
//! With the usual credit of 60:
//!
//! ```text
//! gap before an arrival   20     60   200     5,000
//! change of the balance   + 40   0    - 140   - 940 (a gap costs at most 1,000)
//! ```

use std::cell::Cell;

use ramkeep_wire::Micros;

use crate::net::clock;

/// The credit for an arrival. Two peers that both sleep must get their gaps below it, so it is
/// above the time of two wakes.
pub(super) const DENSE_GAP: u64 = 60;
/// A shorter gap usually lies between the steps of one request, where no wake is saved.
const STEP_GAP: u64 = 3;
/// The credit for an arrival after such a gap. It is enough for back-to-back requests.
const STEP_CREDIT: u64 = 6;
/// The cap on the cost of one gap, so that a single pause does not end polling.
const MAX_COUNTED_GAP: u64 = 1_000;
/// The bounds of the balance, which limit the influence of earlier arrivals and waits.
const MAX_BALANCE: i64 = 2_500;
const MAX_DEBT: i64 = 1_000;

thread_local! {
    /// The requests of a thread that serves clients through a runtime, and when the last one came.
    static REQUESTS: Cell<Option<(Density, Micros)>> = const { Cell::new(None) };
}

/// The credit of past arrivals, minus the time spent waiting for them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Density {
    balance: i64,
}

impl Density {
    /// Records an arrival that earns `credit` after a wait of `gap`.
    #[inline]
    pub(super) fn record(&mut self, gap: u64, credit: u64) {
        let earned = if gap < STEP_GAP { STEP_CREDIT } else { credit };
        let balance = self.balance + earned as i64 - gap.min(MAX_COUNTED_GAP) as i64;
        self.balance = balance.clamp(-MAX_DEBT, MAX_BALANCE);
    }

    #[inline]
    pub(super) fn is_dense(self) -> bool {
        self.balance > 0
    }
}

/// Records a request on a connection that has been waiting from the time `since`. Afterwards this
/// thread polls for the answers of servers only while such requests are dense.
pub fn record_request(since: Micros) {
    record_request_at(clock::now(), since);
}

/// The gap is short if requests follow each other closely, or if a client sends its next request as
/// soon as it has a reply. Each wake would then lower that client's rate.
fn record_request_at(now: Micros, since: Micros) {
    let (mut density, last) = REQUESTS.get().unwrap_or_default();
    density.record(now.0.saturating_sub(since.max(last).0), DENSE_GAP);
    REQUESTS.set(Some((density, now)));
}

/// Whether this thread has called [`record_request`].
#[must_use]
#[inline]
pub fn records_requests() -> bool {
    REQUESTS.get().is_some()
}

/// Whether this thread records requests, and they are not dense.
#[inline]
pub(super) fn has_light_load() -> bool {
    REQUESTS.get().is_some_and(|(density, _)| !density.is_dense())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_is_light_unless_requests_are_close_or_a_client_waits_for_each_reply() {
        assert!(!has_light_load(), "a thread that notes no requests");
        let mut now = 0;
        for (gap, waited, is_light) in
            [(100, 1_600, true), (20, 1_000, false), (100, 1_600, true), (150, 30, false)]
        {
            for _ in 0..200 {
                now += gap;
                record_request_at(Micros(now), Micros(now.saturating_sub(waited)));
            }
            assert_eq!(has_light_load(), is_light, "{gap} {waited}");
        }
    }
}
