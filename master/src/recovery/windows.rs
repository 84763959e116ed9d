//! The windows of a recovery: the size of its parts, and how far its replay runs ahead.
//!
//! Tablets are down while it runs, and it keeps all cores busy. So it accepts longer delays than a
//! move does.

use std::time::Duration;

use ramkeep_wire::limits::MAX_REPLICATE_BYTES;
use ramkeep_wire::{LogPosition, Micros, TransferWindow};

/// Lower bound for RTT samples, so that shorter delays do not shrink a window.
const RTT_FLOOR: Duration = Duration::from_millis(20);
/// The smallest part of a replica, except its last one.
pub(super) const MIN_PART: usize = 64 << 10;
/// The largest part on a short link. With its header it fits a connection's buffer, and the peer
/// can serve other requests in between.
const SHORT_LINK_PART: usize = 248 << 10;
/// The largest part if every answer takes at least [`LONG_LINK`].
const MAX_PART: usize = 1 << 20;
const LONG_LINK: Duration = Duration::from_millis(4);
/// The bounds of the bytes that are replayed and not durable. The writes of clients wait
/// behind them.
const MIN_WINDOW: usize = 256 << 10;
const MAX_WINDOW: usize = 2 << 20;

const _: () = assert!(MAX_PART <= MAX_REPLICATE_BYTES);

/// The size of the parts that one backup sends. A replica has one part in flight.
#[derive(Debug)]
pub(super) struct PartSize {
    window: TransferWindow,
    min_rtt: Duration,
}

impl Default for PartSize {
    fn default() -> Self {
        Self { window: TransferWindow::new(MIN_PART, MAX_PART), min_rtt: Duration::MAX }
    }
}

impl PartSize {
    pub(super) fn bytes(&self) -> usize {
        if self.min_rtt < LONG_LINK {
            self.window.limit().min(SHORT_LINK_PART)
        } else {
            self.window.limit()
        }
    }

    pub(super) fn answered(&mut self, bytes: usize, elapsed: Duration) {
        self.min_rtt = self.min_rtt.min(elapsed);
        self.window.answered(bytes, bytes, elapsed.max(RTT_FLOOR));
    }
}

/// Keeps a replay near the durable position. After each half of the window, the half before it
/// must be durable. With a window of 1 MiB, the replay appends 512 KiB while the backups receive the
/// previous 512 KiB, so that neither side is idle.
#[derive(Debug)]
pub(crate) struct ReplayLead {
    window: TransferWindow,
    /// Bytes replayed since the last half window ended.
    bytes: usize,
    /// Where and when the last half ended.
    end: LogPosition,
    ended_at: Micros,
    has_waited: bool,
}

impl ReplayLead {
    pub(crate) fn new() -> Self {
        Self {
            window: TransferWindow::new(MIN_WINDOW, MAX_WINDOW),
            bytes: 0,
            end: LogPosition::ZERO,
            ended_at: Micros(0),
            has_waited: false,
        }
    }

    pub(crate) fn replayed(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Whether the replay must wait for the backups. `appended` gives the end of the log.
    pub(crate) fn must_wait(
        &mut self,
        now: Micros,
        durable: LogPosition,
        appended: impl FnOnce() -> LogPosition,
    ) -> bool {
        let limit = self.window.limit();
        if self.bytes < limit / 2 {
            return false;
        }
        if durable < self.end {
            self.has_waited = true;
            return true;
        }
        // Only a replay that has waited knows when the half became durable.
        if std::mem::take(&mut self.has_waited) {
            self.window.answered(limit / 2, limit, now.since(self.ended_at).max(RTT_FLOOR));
        }
        self.bytes = 0;
        self.end = appended();
        self.ended_at = now;
        false
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::SegmentId;

    use super::*;

    /// The time of `bytes` on a link with `rate` bytes in a microsecond.
    fn time(bytes: usize, rate: usize, round_trip: usize) -> Duration {
        Duration::from_micros((round_trip + bytes / rate) as u64)
    }

    #[test]
    fn parts_are_large_only_on_a_link_that_is_long_and_wide() {
        let settled = |rate, round_trip| {
            let mut size = PartSize::default();
            for _ in 0..50 {
                size.answered(size.bytes(), time(size.bytes(), rate, round_trip));
            }
            size.bytes()
        };
        assert_eq!(settled(1_000, 50), SHORT_LINK_PART);
        assert_eq!(settled(1_000, 20_000), MAX_PART);
        assert!(settled(4, 2_000) < 2 * MIN_PART);
    }

    #[test]
    fn a_replay_runs_far_ahead_only_of_backups_that_keep_up() {
        let settled = |rate| {
            let mut lead = ReplayLead::new();
            let mut now = Micros(0);
            for half in 1..50 {
                let end = || LogPosition::new(SegmentId(1), half);
                let limit = lead.window.limit();
                lead.replayed(limit / 2);
                assert_eq!(lead.must_wait(now, LogPosition::ZERO, end), half > 1);
                now = lead.ended_at + time(limit, rate, 2_000);
                assert!(!lead.must_wait(now, lead.end, end));
            }
            lead.window.limit()
        };
        assert_eq!(settled(1_000), MAX_WINDOW);
        assert!(settled(6) < 2 * MIN_WINDOW);
    }
}
