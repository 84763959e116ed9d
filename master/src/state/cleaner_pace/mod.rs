//! Backpressure from the cleaner: how many segments it keeps free, and how much writers must help.
//!
//! Writers can fill segments faster than one thread frees them, and would then stall all at once. So they
//! *assist* earlier: after a batch, its worker cleans for a moment. With a target of 16 free segments:
//!
//! ```text
//!  free segments                      16 to 8   6   4   0
//!  bytes cleaned per byte written           0   4   8   16
//! ```

mod ceiling;
mod garbage_limit;
mod write_rate;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ramkeep_memory::{RecentPeak, slack_under_writes};
use ramkeep_wire::Micros;
use ramkeep_wire::coordinator::CleaningStats;

use crate::log::Log;
use crate::state::memory::Account;
use ceiling::LogCeiling;
use garbage_limit::{GarbageLimits, surplus_segments};
use write_rate::WriteRate;

pub(crate) use garbage_limit::surplus_in_pause;

/// The cleaner keeps `1 / FREE_DIVISOR` of the reclaimable segments free, at most `MAX_FREE`. In a
/// full log it keeps twice that part, up to `STEADY_FREE`: with fewer, writers wait whenever a
/// survivor is on its way to the backups.
const FREE_DIVISOR: usize = 8;
const MAX_FREE: usize = 16;
const STEADY_FREE: usize = 4;

/// Bytes that a writer cleans per byte written when no segment is free. At 94 % utilization this
/// frees as much as was written.
pub(crate) const ASSIST_PER_BYTE: u64 = 16;
/// Maximum bytes that a writer cleans at a time: about half a millisecond of work.
pub(crate) const MAX_ASSIST_BYTES: u64 = 256 << 10;

/// Maximum bytes that writers clean per written byte. Each segment beyond their limit of garbage adds
/// one. The maximum keeps up with the writes if sources are three quarters live.
const MAX_ASSIST_PER_BYTE: u64 = 4;

/// After a mass expiry, most of a log is dead through no fault of the writers. So they assist only if it is
/// too long for the most live bytes that it had in this time.
const LIVE_PEAK_SECONDS: u64 = 60;

/// Sets how much writers clean, and how much of the log stays resident.
#[derive(Debug, Default)]
pub(crate) struct CleanerPace {
    /// Whether the resident memory grows and shrinks with the live data.
    pub(crate) is_elastic: bool,
    pub(crate) write_rate: WriteRate,
    pub(crate) garbage: GarbageLimits,
    pub(crate) ceiling: LogCeiling,
    /// Bytes that writers clean for each byte that they write, to keep an elastic log short.
    assist_rate: u64,
    /// The total bytes that the mutations of clients have appended.
    client_bytes: u64,
    mutations: u64,
    /// The recent peak number of segments needed in RAM.
    resident: RecentPeak,
    live_bytes: RecentPeak<LIVE_PEAK_SECONDS>,
    /// The cleaner's statistics at the last call of [`Self::take_assist_bytes`].
    at_last_assist: CleaningStats,
}

impl CleanerPace {
    /// `is_log_too_long` tells connections that their writes must wait.
    pub(crate) fn new(is_log_too_long: Arc<AtomicBool>) -> Self {
        Self { ceiling: LogCeiling::new(is_log_too_long), ..Self::default() }
    }

    /// Counts bytes that a client's mutation has appended. Expiry and moves append too, but they slow
    /// down together with the cleaner.
    #[inline]
    pub(crate) fn record_mutation(&mut self, bytes: u64) {
        self.client_bytes += bytes;
        self.mutations += 1;
    }

    /// Updates the rates from the `work` on a log that has `live` bytes. Unless it `may_shrink`, its writers
    /// have no ceiling.
    pub(crate) fn update(
        &mut self,
        now: Micros,
        log: &Log,
        work: &CleaningStats,
        live: u64,
        may_shrink: bool,
    ) {
        self.write_rate.record_written(now, work.written, log.segment_size() as u64);
        self.write_rate.record_client_writes(now, self.client_bytes, self.mutations);
        if self.is_elastic {
            self.garbage.update(now, self.write_rate.is_heavy());
            let peak = self.live_bytes.record(now.since(Micros(0)), live as usize) as u64;
            let limit = self.garbage.limit_for_writers(log, peak);
            self.assist_rate = surplus_segments(log, limit).min(MAX_ASSIST_PER_BYTE);
            let segments = may_shrink.then_some((limit / log.segment_size() as u64) as usize);
            self.ceiling.update(now, log.segment_count(), segments, work.emptied);
        }
    }

    /// The bytes to clean for the writes since the last call. Clients may use `clients` segments.
    #[inline]
    pub(crate) fn take_assist_bytes(
        &mut self,
        log: &Log,
        account: &Account,
        clients: usize,
    ) -> u64 {
        self.ceiling.review(log.segment_count());
        let work = account.cleaning;
        let before = std::mem::replace(&mut self.at_last_assist, work);
        // A refused write has appended nothing, so the rule below would ask no help of it.
        if work.waits > before.waits {
            return MAX_ASSIST_BYTES;
        }
        let free = clients.saturating_sub(log.client_segment_count());
        let least = min_free_segments(log, account, clients);
        // The help grows with the shortage, so writers slow down gradually.
        let lacking = least.saturating_sub(free) as u64;
        let written = work.written - before.written;
        let for_length = written * self.assist_rate;
        (written * ASSIST_PER_BYTE * lacking / least as u64).max(for_length).min(MAX_ASSIST_BYTES)
    }

    /// Whether a cleaner that pauses between slices would soon need the help of writers.
    pub(crate) fn is_urgent(&self, log: &Log, account: &Account, clients: usize) -> bool {
        let free = clients.saturating_sub(log.client_segment_count());
        free < min_free_segments(log, account, clients)
            || self.assist_rate > 0
            || self.write_rate.is_fast()
            || log.frames.are_scarce()
    }

    /// Whether the memory of the next head should be resident in advance.
    pub(crate) fn needs_next_head(&self) -> bool {
        !self.is_elastic || self.write_rate.is_writing()
    }

    /// Records that `needed` segments must be resident. Returns how many may stay resident.
    pub(crate) fn resident_limit(&mut self, now: Micros, needed: usize) -> usize {
        let slack = if self.write_rate.is_writing() { slack_under_writes(needed) } else { 0 };
        if self.is_elastic {
            self.resident.record(now.since(Micros(0)), needed).max(needed + slack)
        } else {
            usize::MAX
        }
    }
}

/// The number of free segments below which writers help the cleaner.
fn min_free_segments(log: &Log, account: &Account, clients: usize) -> usize {
    free_target(log, account, clients).div_ceil(2)
}

/// The target number of free segments. It is small, because an older segment has less to
/// relocate. If backups have few frames, half of the dead space is freed for other masters.
pub(crate) fn free_target(log: &Log, account: &Account, segments: usize) -> usize {
    let live = account.live / log.segment_size() as u64;
    let dead = segments.saturating_sub(live as usize);
    if log.frames.are_scarce() {
        (dead / 2).max(1)
    } else {
        let steady = STEADY_FREE.min(2 * dead / FREE_DIVISOR);
        (dead / FREE_DIVISOR).max(steady).clamp(1, MAX_FREE)
    }
}
