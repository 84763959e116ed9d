//! Flow control of a target's replay. Each replayed byte goes to all backups of the head, ahead of
//! the writes of clients. So the time until a batch is durable sets the window.
//!
//! With k backups, the target's link allows a move 1/k of its rate. Its clients' writes share that
//! link and the log. So the target spreads its batches over the round trip.
//!
//! # Invariants
//! 1. The replay is ahead of the durable position by at most the window and one part.

use std::collections::VecDeque;
use std::time::Duration;

use ramkeep_wire::limits::MAX_REPLICATES_IN_FLIGHT;
use ramkeep_wire::{LogPosition, Micros, TransferWindow};

use super::POLL_INTERVAL;

/// The bounds of the window.
const MIN_WINDOW: usize = 8 << 10;
const MAX_WINDOW: usize = 4 << 20;
/// The window until the first batch is durable.
const INITIAL_WINDOW: usize = 32 << 10;
/// The smallest window if the source is near. Delays come from busy cores then.
const MIN_NEAR_WINDOW: usize = 256 << 10;
/// From this round trip to the backups on, batches are spread over time. A whole window at once
/// would fill the link's queue, and then leave the link idle.
const MIN_PACED_RTT: Duration = Duration::from_millis(2);
const BATCHES_PER_WINDOW: usize = 4;
/// Batches in one round trip. Each is a message to the backups, and clients need messages too.
const MAX_BATCHES: u32 = 6;
/// The longest pause between batches, so that one slow answer does not stall the move.
const MAX_SPACING: Duration = Duration::from_millis(16);

const _: () = assert!((MAX_BATCHES as usize) < MAX_REPLICATES_IN_FLIGHT);

#[derive(Debug)]
struct ReplayedBatch {
    at: Micros,
    end: LogPosition,
    bytes: usize,
    /// Bytes that were not durable after this batch, including its own.
    ahead: usize,
    /// Whether the batch waits for a new head to open. Its latency is then not an RTT sample.
    awaits_head: bool,
}

/// The batches that are replayed and not durable.
#[derive(Debug)]
pub(super) struct MovePace {
    window: TransferWindow,
    batches: VecDeque<ReplayedBatch>,
    ahead: usize,
    next_batch: Micros,
    durable: LogPosition,
}

impl MovePace {
    pub(super) fn new() -> Self {
        let window = TransferWindow::new(MIN_WINDOW, MAX_WINDOW);
        Self {
            window,
            batches: VecDeque::new(),
            ahead: 0,
            next_batch: Micros(0),
            durable: LogPosition::ZERO,
        }
    }

    /// The bytes that may be replayed at once.
    pub(super) fn allowance(&self, now: Micros, is_source_near: bool) -> usize {
        let limit = self.window.limit();
        match self.spacing() {
            Some(_) if now < self.next_batch => 0,
            Some(_) => limit.saturating_sub(self.ahead).min(limit / BATCHES_PER_WINDOW),
            None if self.window.round_trip().is_none() => INITIAL_WINDOW.saturating_sub(self.ahead),
            None if is_source_near => limit.max(MIN_NEAR_WINDOW).saturating_sub(self.ahead),
            None => limit.saturating_sub(self.ahead),
        }
    }

    /// Bytes to buffer for the next two batches.
    pub(super) fn reserve(&self) -> usize {
        self.spacing().map_or(0, |_| 2 * self.window.limit() / BATCHES_PER_WINDOW)
    }

    /// The bytes that a part should have at most. A part is replayed whole, so a larger one would
    /// fill the link's queue.
    pub(super) fn largest_part(&self) -> usize {
        self.spacing().map_or(usize::MAX, |_| self.window.limit() / BATCHES_PER_WINDOW / 2)
    }

    /// Records a batch of `bytes`, after which the log ends at `end`.
    pub(super) fn replayed(&mut self, now: Micros, bytes: usize, end: LogPosition) {
        self.ahead += bytes;
        let awaits_head = end.segment() != self.durable.segment();
        self.batches.push_back(ReplayedBatch {
            at: now,
            end,
            bytes,
            ahead: self.ahead,
            awaits_head,
        });
        self.next_batch = now + self.spacing().unwrap_or_default();
    }

    pub(super) fn handle_durable(&mut self, now: Micros, durable: LogPosition) {
        self.durable = durable;
        // A batch needs time to pass even an empty link. On a short link, the window allows for that.
        let transmission_time =
            (self.spacing().unwrap_or_default() * 2).saturating_sub(POLL_INTERVAL);
        let count = self.batches.partition_point(|batch| batch.end <= durable);
        for batch in self.batches.drain(..count) {
            self.ahead -= batch.bytes;
            let elapsed = now.since(batch.at);
            if batch.awaits_head && self.window.round_trip().is_some() {
                continue;
            }
            // The target polls, so even its minimum RTT may be one poll interval too long. That
            // hides up to as much queueing delay.
            let queued = elapsed.saturating_sub(self.window.round_trip().unwrap_or(elapsed));
            let counted = elapsed + queued.min(POLL_INTERVAL) - queued.min(transmission_time);
            self.window.answered(batch.bytes, batch.ahead, counted);
        }
    }

    fn spacing(&self) -> Option<Duration> {
        let round_trip = self.window.round_trip().filter(|time| *time >= MIN_PACED_RTT)?;
        Some((round_trip / MAX_BATCHES).min(MAX_SPACING))
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::SegmentId;

    use super::*;

    const PART: usize = 4 << 10;
    const MICROS: u64 = 5_000_000;

    /// Replays through a link that takes `rate` bytes of the log in a microsecond. Returns the share
    /// of the link that was used, and the longest wait in its queue after the first second.
    fn replay(rate: u64, round_trip: u64) -> (f64, u64) {
        let mut pace = MovePace::new();
        let mut flying: Vec<(u64, LogPosition)> = Vec::new();
        let mut free_at = 0_u64;
        let mut busy = 0;
        let mut longest = 0_u64;
        for now in (0..MICROS).step_by(1_000) {
            for (_, end) in flying.extract_if(.., |(at, _)| *at <= now) {
                pace.handle_durable(Micros(now), end);
            }
            let allowed = if now == 0 { PART } else { pace.allowance(Micros(now), false) };
            let bytes = allowed.next_multiple_of(PART);
            if bytes == 0 {
                continue;
            }
            let end = LogPosition::new(SegmentId(1), (now / 1_000) as u32);
            pace.replayed(Micros(now), bytes, end);
            busy += bytes as u64 / rate;
            free_at = free_at.max(now) + bytes as u64 / rate;
            flying.push((free_at + round_trip, end));
            if now > 1_000_000 {
                longest = longest.max(free_at - now);
            }
        }
        (busy as f64 / MICROS as f64, longest)
    }

    #[test]
    fn the_wait_for_a_new_head_does_not_shrink_the_window() {
        let mut pace = MovePace::new();
        let mut now = Micros(0);
        let mut offset = 0;
        let mut batch = |segment, millis| {
            offset += 1;
            let end = LogPosition::new(SegmentId(segment), offset);
            pace.replayed(now, pace.window.limit(), end);
            now = now + Duration::from_millis(millis);
            pace.handle_durable(now, end);
            pace.window.limit()
        };
        let limit = batch(1, 20).max(batch(1, 20));
        assert_eq!(batch(2, 80), limit);
        assert!(batch(2, 80) < limit);
    }

    #[test]
    fn a_replay_fills_the_link_and_delays_clients_by_at_most_two_round_trips() {
        for rate in [6, 60] {
            for round_trip in [2_000, 20_000] {
                let (used, wait) = replay(rate, round_trip);
                assert!(used > 0.7, "{used} of {rate} at {round_trip}");
                assert!(wait <= 2 * round_trip, "{wait} with {rate} at {round_trip}");
            }
        }
    }
}
