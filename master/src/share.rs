//! The one rule for background work: it gets a share of a thread's time, which depends on what is at
//! stake (`docs/design/latency.md`).
//!
//! Work with a sixth of the time runs for a slice, and then leaves five times as long to clients:
//!
//! ```text
//!  us   0     100                      600   700
//!       |slice|         pause          |slice|
//! ```
//!
//! # Invariants
//! 1. A whole slice follows each pause, so the work advances under any load.
//! 2. Work that frees memory gives way only as far as it keeps up with the writes.
//! 3. Only routine work gets less time under a light load than under a heavy one.
//!
//! # Limits
//! - Only a server's own clients make it pause. The writes that it stores for other masters do not.
//! - A long batch of one client, or a page of a range, runs until its budget of work is spent.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ramkeep_wire::Micros;

/// The least time for which background work runs before it gives way.
pub const SLICE: Duration = Duration::from_micros(100);
/// A shorter sleep would mostly be the lateness of its timer. So a large share has longer slices.
const MIN_PAUSE: Duration = Duration::from_micros(500);
/// A slice that has lost its core must not stop the work for long.
const MAX_PAUSE: Duration = Duration::from_millis(5);
/// For this long after a request, background work gives way.
const GIVES_WAY_FOR: Duration = Duration::from_millis(2);
/// The same for routine work under a light load, whose gaps it must outlast: at 700 requests a second,
/// a quarter of them exceed 2 ms, and the request after a gap would meet work at full speed.
const GIVES_WAY_IN_LIGHT_LOAD_FOR: Duration = Duration::from_millis(20);
/// A load is light if its requests have taken less than this percentage of the last period.
const LIGHT_LOAD_PERCENT: u64 = 5;
const LOAD_PERIOD: Duration = Duration::from_millis(250);

/// What depends on a piece of background work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stake {
    /// Operations of clients wait for it, as for the end of a move.
    Blocking,
    /// A copy is missing, or a standby is far behind.
    Repair,
    /// An operator or the leader waits: drains, balancing and snapshots.
    Planned,
    /// Somebody waits, but others come first: scans, and planned moves during a repair.
    Deferrable,
    /// Nobody waits: expiry, and a standby's indexing.
    Routine,
    /// Nobody waits yet: the cleaner, whose share grows as its log nears a limit (`state/cleaner_pace/`).
    Cleaning,
}

/// A part of a thread's time, as the number of pauses for each slice of the same length.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share(u32);

impl Share {
    pub const ALL: Self = Self(0);
    /// This costs a repair little, because other servers have their part to do during the pauses.
    pub const HALF: Self = Self(1);
    pub const THIRD: Self = Self(2);
    /// With this, cleaning keeps up with several MiB of writes a second.
    pub const SIXTH: Self = Self(5);
    /// A slice also makes work for backups and a standby, which its own time does not show.
    pub const TWENTIETH: Self = Self(19);
    pub const NONE: Self = Self(u32::MAX);

    /// The smallest share that is at least `part / whole`.
    pub(crate) fn at_least(part: u64, whole: u64) -> Self {
        let slices = whole.checked_div(part).and_then(|slices| u32::try_from(slices).ok());
        slices.map_or(Self::NONE, |slices| Self(slices.saturating_sub(1)))
    }

    /// The larger of two shares.
    #[must_use]
    pub fn or_more(self, other: Self) -> Self {
        Self(self.0.min(other.0))
    }
}

/// The state from which workers and background threads derive their shares.
#[derive(Debug, Default)]
pub struct ClientPriority {
    /// Zero until the first request.
    last_request: AtomicU64,
    /// The microseconds that requests have taken since `period_began`.
    busy_us: AtomicU64,
    period_began: AtomicU64,
    /// Whether memory or frames are short, or would soon be.
    is_maintenance_urgent: AtomicBool,
    is_load_light: AtomicBool,
    /// The [`Share`] that the cleaner needs.
    cleaner: AtomicU32,
}

impl ClientPriority {
    /// The share of work with this `stake`.
    #[must_use]
    #[inline]
    pub fn share(&self, now: Micros, stake: Stake) -> Share {
        let (share, period) = match stake {
            Stake::Blocking => return Share::ALL,
            Stake::Deferrable => (Share::SIXTH, GIVES_WAY_FOR),
            Stake::Cleaning => {
                let (least, period) = self.routine();
                (least.or_more(Share(self.cleaner.load(Relaxed))), period)
            }
            _ if self.is_maintenance_urgent.load(Relaxed) => return Share::ALL,
            Stake::Repair => (Share::HALF, GIVES_WAY_FOR),
            Stake::Planned => (Share::THIRD, GIVES_WAY_FOR),
            Stake::Routine => self.routine(),
        };
        if self.has_had_requests(now, period) { share } else { Share::ALL }
    }

    /// The share of routine work, and for how long after a request it holds.
    fn routine(&self) -> (Share, Duration) {
        if self.is_load_light.load(Relaxed) {
            (Share::TWENTIETH, GIVES_WAY_IN_LIGHT_LOAD_FOR)
        } else {
            (Share::SIXTH, GIVES_WAY_FOR)
        }
    }

    pub(crate) fn set_share_of_cleaner(&self, share: Share) {
        self.cleaner.store(share.0, Relaxed);
    }

    /// Records that a worker has run reads or mutations from `began` until `now`.
    #[inline]
    pub fn record_requests(&self, began: Micros, now: Micros) {
        self.last_request.store(now.0, Relaxed);
        self.busy_us.fetch_add(now.0.saturating_sub(began.0), Relaxed);
    }

    /// Whether a request has come in the last `period`.
    #[must_use]
    #[inline]
    pub fn has_had_requests(&self, now: Micros, period: Duration) -> bool {
        let last = self.last_request.load(Relaxed);
        last != 0 && now < Micros(last) + period
    }

    pub(crate) fn set_maintenance_urgent(&self, is_urgent: bool) {
        self.is_maintenance_urgent.store(is_urgent, Relaxed);
    }

    /// Finds out whether the load is light. It is not unless `are_writes_light`, because routine work
    /// must keep up with them.
    pub(crate) fn review_load(&self, now: Micros, are_writes_light: bool) {
        let began = Micros(self.period_began.load(Relaxed));
        if now >= began + LOAD_PERIOD {
            self.period_began.store(now.0, Relaxed);
            let busy_percent = self.busy_us.swap(0, Relaxed) * 100 / (now.0 - began.0);
            self.is_load_light
                .store(are_writes_light && busy_percent < LIGHT_LOAD_PERCENT, Relaxed);
        } else if !are_writes_light {
            self.is_load_light.store(false, Relaxed);
        }
    }
}

/// Keeps one scan, transfer or background thread within its share.
#[derive(Clone, Copy, Debug, Default)]
pub struct SlicePace {
    spent: Duration,
    paused_until: Micros,
}

impl SlicePace {
    /// Records a step that has taken `spent` until `now`. Returns the end of the pause, if one begins.
    pub fn charge(&mut self, now: Micros, spent: Duration, share: Share) -> Option<Micros> {
        self.spent += spent;
        let pause = self.spent * share.0;
        if self.spent < SLICE || (share != Share::ALL && pause < MIN_PAUSE) {
            return None;
        }
        self.spent = Duration::ZERO;
        self.paused_until = now + pause.min(MAX_PAUSE);
        self.is_paused(now).then_some(self.paused_until)
    }

    /// Whether the next step must wait.
    #[must_use]
    #[inline]
    pub fn is_paused(&self, now: Micros) -> bool {
        now < self.paused_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(priority: &ClientPriority, now: Micros) -> [Share; 4] {
        [Stake::Repair, Stake::Planned, Stake::Deferrable, Stake::Routine]
            .map(|of| priority.share(now, of))
    }

    #[test]
    fn work_gives_way_after_a_request_by_its_stake_unless_memory_demands_it() {
        let priority = ClientPriority::default();
        let now = Micros(0) + LOAD_PERIOD;
        assert_eq!(shares(&priority, now), [Share::ALL; 4]);
        priority.record_requests(now, now);
        assert_eq!(shares(&priority, now), [Share::HALF, Share::THIRD, Share::SIXTH, Share::SIXTH]);
        assert_eq!(shares(&priority, now + GIVES_WAY_FOR), [Share::ALL; 4]);
        assert_eq!(priority.share(now, Stake::Blocking), Share::ALL);
        priority.review_load(now, true);
        assert_eq!(priority.share(now + GIVES_WAY_FOR, Stake::Routine), Share::TWENTIETH);
        assert_eq!(shares(&priority, now + GIVES_WAY_IN_LIGHT_LOAD_FOR), [Share::ALL; 4]);
        priority.review_load(now, false);
        assert_eq!(priority.share(now, Stake::Routine), Share::SIXTH);
        priority.set_maintenance_urgent(true);
        assert_eq!(shares(&priority, now), [Share::ALL, Share::ALL, Share::SIXTH, Share::ALL]);
    }

    #[test]
    fn a_light_load_slows_only_routine_work() {
        let priority = ClientPriority::default();
        let mut now = Micros(0);
        for (busy_ms, routine) in
            [(2, Share::TWENTIETH), (100, Share::SIXTH), (2, Share::TWENTIETH)]
        {
            now = now + LOAD_PERIOD;
            priority.record_requests(Micros(now.0 - busy_ms * 1000), now);
            priority.review_load(now, true);
            assert_eq!(shares(&priority, now), [Share::HALF, Share::THIRD, Share::SIXTH, routine]);
        }
    }

    #[test]
    fn work_pauses_after_each_whole_slice_for_the_rest_of_its_share() {
        let mut pace = SlicePace::default();
        let mut now = Micros(0);
        for _ in 0..3 {
            assert_eq!(pace.charge(now, SLICE * 9, Share::ALL), None);
            assert_eq!(pace.charge(now, SLICE / 2, Share::SIXTH), None);
            assert!(!pace.is_paused(now));
            assert_eq!(pace.charge(now, SLICE / 2, Share::SIXTH), Some(now + SLICE * 5));
            assert!(pace.is_paused(now));
            now = now + SLICE * 5;
        }
        assert_eq!(pace.charge(now, SLICE * 4, Share::HALF), None);
        assert_eq!(pace.charge(now, SLICE, Share::HALF), Some(now + MIN_PAUSE));
        assert_eq!(pace.charge(now, SLICE * 1000, Share::HALF), Some(now + MAX_PAUSE));
    }
}
