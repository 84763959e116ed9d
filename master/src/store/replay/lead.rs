//! Backpressure for a replay. The writes of clients reach the backups behind the replayed bytes, so a
//! replay that ran far ahead would delay them all.

use std::time::Duration;

use ramkeep_wire::{LogPosition, Micros, TransferWindow};

/// Lower bound for RTT samples, so that shorter delays do not shrink the window.
const MIN_RTT: Duration = Duration::from_millis(20);

/// The bounds of the *window*: the bytes that may be replayed but not durable yet. The writes of clients wait
/// behind those bytes.
const MIN_WINDOW: usize = 256 << 10;
const MAX_WINDOW: usize = 2 << 20;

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
        // The window adapts to the time that a half takes to become durable. That time is known only if the
        // replay had to wait for it.
        if std::mem::take(&mut self.has_waited) {
            self.window.answered(limit / 2, limit, now.since(self.ended_at).max(MIN_RTT));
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
                now = lead.ended_at + Duration::from_micros(2_000 + limit as u64 / rate);
                assert!(!lead.must_wait(now, lead.end, end));
            }
            lead.window.limit()
        };
        assert_eq!(settled(1_000), MAX_WINDOW);
        assert!(settled(6) < 2 * MIN_WINDOW);
    }
}
