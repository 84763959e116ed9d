//! The cleaner's pace: its share of a thread, and the limit on writers that outrun it (`docs/design/cleaner.md`).
//!
//! A log has two limits: the end of its memory (`free_space.rs`), and a ceiling above its live data (`ceiling.rs`). The
//! margin to the nearer one sets the pace (`margin.rs`). Writers never clean. They only wait (`throttle.rs`).

mod ceiling;
mod free_space;
mod garbage_limit;
mod margin;
mod throttle;
mod write_rate;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use ramkeep_memory::{RecentPeak, slack_under_writes};
use ramkeep_wire::Micros;
use ramkeep_wire::coordinator::CleaningStats;

use crate::log::Log;
use crate::share::Share;
use ceiling::LogCeiling;
use garbage_limit::GarbageLimits;
use margin::Margin;
use throttle::WriteThrottle;
use write_rate::WriteRate;

pub(crate) use free_space::FreeSpace;
pub(crate) use garbage_limit::surplus_in_pause;

/// Sets the pace of the cleaner and the writers, and how much of the log stays resident.
#[derive(Debug, Default)]
pub(crate) struct CleanerPace {
    /// Whether the resident memory grows and shrinks with the live data.
    pub(crate) is_elastic: bool,
    pub(crate) write_rate: WriteRate,
    pub(crate) garbage: GarbageLimits,
    pub(crate) throttle: WriteThrottle,
    ceiling: LogCeiling,
    /// The total bytes that the mutations of clients have appended.
    client_bytes: u64,
    mutations: u64,
    /// The recent peak number of segments needed in RAM.
    resident: RecentPeak,
}

impl CleanerPace {
    /// `is_throttled` tells connections whether their pauses still hold.
    pub(crate) fn new(is_throttled: Arc<AtomicBool>) -> Self {
        Self { throttle: WriteThrottle::new(is_throttled), ..Self::default() }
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
            // Sources that wait for the open survivor cannot leave sooner, however hard the cleaner works.
            let limit = self.garbage.segments_under_writes(log, live) + log.held_sources();
            self.ceiling.update(
                now,
                log.segment_count(),
                may_shrink.then_some(limit),
                work.emptied,
            );
        }
    }

    /// The least share of its thread that the cleaner needs.
    pub(crate) fn share(&self, log: &Log, free: FreeSpace) -> Share {
        if log.frames.are_scarce() {
            return Share::ALL;
        }
        free.margin().share().or_more(self.margin_to_ceiling(log).share())
    }

    /// Switches the throttle on or off. Returns the time that writers must take for their last `written` bytes.
    #[inline]
    pub(crate) fn review(&mut self, log: &Log, free: FreeSpace, written: u64) -> Duration {
        // Scarce frames end a log with its present head, which writers must fill before the cleaner can go on. A snapshot
        // that holds up the cleaner has a limit on the wait of each write, which pauses would exceed
        // (rule `bound-snapshot-holds`).
        let is_exempt = log.frames.are_scarce() || log.waits_for_export();
        let to_memory = if is_exempt { Margin::UNLIMITED } else { free.margin() };
        let to_ceiling = self.margin_to_ceiling(log);
        self.throttle.switch(to_memory.is_short() || to_ceiling.is_short());
        to_memory.time_for(written).max(to_ceiling.time_for(written))
    }

    fn margin_to_ceiling(&self, log: &Log) -> Margin {
        let Some(ceiling) = self.ceiling.segments else {
            return Margin::UNLIMITED;
        };
        let size = log.segment_size();
        let bytes =
            (ceiling * size + log.left_in_head()).saturating_sub(log.segment_count() * size);
        Margin { bytes: bytes as u64, target: (self.ceiling.spare * size) as u64 }
    }

    /// Whether other background work would fall behind the writers if it paused between its slices.
    pub(crate) fn are_writers_ahead(&self, log: &Log) -> bool {
        self.throttle.is_on() || self.write_rate.is_fast() || log.frames.are_scarce()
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
