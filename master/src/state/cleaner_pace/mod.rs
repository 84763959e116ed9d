//! The cleaner's pace: how much of its thread's time it gets, and the backpressure on writers that outrun it
//! (`docs/design/cleaner.md`).
//!
//! A cleaner at full speed takes CPU time and the writer's lock from clients. A cleaner that is too slow lets
//! the log fill up, and then all writes stop. So the pace follows one number, the *margin*: the bytes by
//! which the log can still grow. A log has two limits, each with its own margin and a *target* for that
//! margin. The limit that demands more decides.
//!
//! - The end of the memory.
//! - The *ceiling*, which lies a little above the garbage limit. It keeps a log short even if much memory is
//!   free.
//!
//! Say that segments have 2 MiB, clients may use 500 of them, and the live data fills 300. The garbage limit
//! allows a third more, so cleaning begins above 400 segments. The ceiling lies a twelfth higher, at 433. The
//! target is the distance between the two, 66 MiB:
//!
//! ```text
//!  segments   margin   the cleaner's share of time   writers
//!  400        66 MiB   idle                          not limited
//!  404        58 MiB   1/4                           not limited
//!  408        50 MiB   1/2                           not limited
//!  416        34 MiB   all                           not limited
//!  425        16 MiB   all                           124 MiB/s
//!  431         4 MiB   all                            18 MiB/s
//! ```
//!
//! The log settles at the length at which the cleaner frees as much as clients write. With 450 segments of
//! live data, the garbage limit would lie beyond the memory. The end of the memory then sets the pace by the
//! same rule, with a target of 9 MiB.
//!
//! The shares are minimums. A cleaner with work always gets the share of routine work, and all of its thread
//! while no client sends requests (`share.rs`). Writers never clean. They only wait.
//!
//! # Files
//! ```text
//!  garbage_limit.rs   how many dead bytes a log may hold before the cleaner begins
//!  ceiling.rs         the ceiling above that limit
//!  free_space.rs      the margin to the end of the memory, and its target
//!  margin.rs          turns a margin into the cleaner's share and the writers' rate
//!  throttle.rs        turns that rate into pauses of connections
//!  write_rate.rs      classifies the load: quiet, paused, light, fast or heavy
//! ```

mod ceiling;
mod free_space;
mod garbage_limit;
mod margin;
mod throttle;
mod write_rate;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use ramkeep_memory::{RecentPeak, spare_under_writes};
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
    /// Whether the resident memory grows and shrinks with the live data. False with `--prefault`: the log
    /// then has no garbage limit and no ceiling.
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
    /// `is_throttled` is shared with the connections, which end their pauses when it becomes false.
    pub(crate) fn new(is_throttled: Arc<AtomicBool>) -> Self {
        Self { throttle: WriteThrottle::new(is_throttled), ..Self::default() }
    }

    /// Counts bytes that a client's mutation has appended. The appends of expiry and moves are not counted,
    /// because they are background work, which slows down together with the cleaner.
    #[inline]
    pub(crate) fn record_mutation(&mut self, bytes: u64) {
        self.client_bytes += bytes;
        self.mutations += 1;
    }

    /// Updates the write rates, the garbage limit and the ceiling. `work` has the log's total written and
    /// emptied bytes, and `live` its live bytes. `may_shrink` is false during replays and snapshots, and the
    /// log then has no ceiling.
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
            // The limit rises by the sources that wait for the open survivor. Faster cleaning would not free
            // them sooner, so they must not shrink the margin.
            let limit = self.garbage.segments_under_writes(log, live) + log.held_sources();
            self.ceiling.update(
                now,
                log.segment_count(),
                may_shrink.then_some(limit),
                work.emptied,
            );
        }
    }

    /// The minimum share of its thread's time that the cleaner needs.
    pub(crate) fn share(&self, log: &Log, free: FreeSpace) -> Share {
        if log.frames.are_scarce() {
            return Share::ALL;
        }
        free.margin().share().or_more(self.margin_to_ceiling(log).share())
    }

    /// Switches the throttle on if a margin is short, and off otherwise. Returns the *cost* of the last
    /// `written` bytes: the time that they must take at the writers' allowed rate.
    #[inline]
    pub(crate) fn review(&mut self, log: &Log, free: FreeSpace, written: u64) -> Duration {
        // In two cases, the margin to the end of the memory throttles no writer:
        // - Backups lack frames. The log may then not grow beyond its present head, and the cleaner can go on
        //   only when writers have filled that head.
        // - A snapshot blocks the cleaner. The snapshot bounds the wait of each write itself, and pauses
        //   would exceed that bound (rule `bound-snapshot-holds`).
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

    /// Whether clients write so fast, or space is so short, that other background work must run without
    /// pauses to keep up.
    pub(crate) fn are_writers_ahead(&self, log: &Log) -> bool {
        self.throttle.is_on() || self.write_rate.is_fast() || log.frames.are_scarce()
    }

    /// Whether the memory of the next head should be resident in advance.
    pub(crate) fn needs_next_head(&self) -> bool {
        !self.is_elastic || self.write_rate.is_writing()
    }

    /// Records that `needed` segments must be resident in RAM. Returns how many may stay resident: the recent
    /// peak, or some spare segments more than needed while clients write. Memory that is released too early
    /// costs page faults when the log grows again.
    pub(crate) fn resident_limit(&mut self, now: Micros, needed: usize) -> usize {
        let spare = if self.write_rate.is_writing() { spare_under_writes(needed) } else { 0 };
        if self.is_elastic {
            self.resident.record(now.since(Micros(0)), needed).max(needed + spare)
        } else {
            usize::MAX
        }
    }
}
