//! Decides whether a log or its frames are under writes. When they are not, their owner packs its data and
//! gives memory back. That delays requests, so it should not begin whenever a load falls for a moment.

use std::time::Duration;

/// Writes have ended when there was none for this long.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// Writes are *heavy* if `1 / HEAVY_DIVISOR` of a segment is written within [`HEAVY_PERIOD`].
const HEAVY_DIVISOR: u64 = 64;
const HEAVY_PERIOD: Duration = Duration::from_secs(1);
/// Lighter writes count for this long after heavy ones.
const LIGHT_WRITES_COUNT_FOR: Duration = Duration::from_secs(60);

/// The recent growth of a count of written bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteActivity {
    written: u64,
    idle_from: Duration,
    period_began: Duration,
    written_before_period: u64,
    light_from: Duration,
}

impl WriteActivity {
    /// Records the total bytes `written` until `now`. Returns whether writes go on.
    pub fn record(&mut self, now: Duration, written: u64, segment_size: u64) -> bool {
        if std::mem::replace(&mut self.written, written) != written {
            self.idle_from = now + IDLE_AFTER;
        }
        let is_heavy = written - self.written_before_period >= segment_size / HEAVY_DIVISOR;
        if is_heavy {
            self.light_from = now + LIGHT_WRITES_COUNT_FOR;
        }
        if is_heavy || now >= self.period_began + HEAVY_PERIOD {
            self.period_began = now;
            self.written_before_period = written;
        }
        now < self.idle_from.min(self.light_from)
    }
}

#[cfg(test)]
#[test]
fn writes_end_after_a_second_without_any_or_a_minute_of_few() {
    let first_pause = |bytes_per_second: u64| {
        let mut activity = WriteActivity::default();
        let written = |second| 5_000 + second * bytes_per_second;
        (0..99)
            .find(|&second| !activity.record(Duration::from_secs(second), written(second), 6_400))
    };
    assert_eq!([0, 99, 100].map(first_pause), [Some(1), Some(60), None]);
}
