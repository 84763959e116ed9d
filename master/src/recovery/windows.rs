//! The size of the parts in which a recovery fetches replicas.
//!
//! Tablets are down while it runs, and it keeps all cores busy. So it accepts longer delays than a
//! move does.

use std::time::Duration;

use ramkeep_wire::TransferWindow;
use ramkeep_wire::limits::MAX_REPLICATE_BYTES;

/// Lower bound for RTT samples, so that shorter delays do not shrink a window.
const MIN_RTT: Duration = Duration::from_millis(20);
/// The smallest part of a replica, except its last one.
pub(super) const MIN_PART: usize = 64 << 10;
/// The largest part on a short link. With its header it fits a connection's buffer, and the peer
/// can serve other requests in between.
const SHORT_LINK_PART: usize = 248 << 10;
/// The largest part if every answer takes at least [`LONG_LINK`].
const MAX_PART: usize = 1 << 20;
const LONG_LINK: Duration = Duration::from_millis(4);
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
        self.window.answered(bytes, bytes, elapsed.max(MIN_RTT));
    }
}

#[cfg(test)]
mod tests {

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
}
