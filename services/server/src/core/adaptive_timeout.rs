//! An adaptive timeout, which distinguishes a silent peer from one behind a congested link.
//!
//! The timeout is four times the latency of the last response, within fixed bounds. So after a response that
//! took 400 ms, the peer may be silent for 1.6 s.

use std::collections::VecDeque;
use std::time::Duration;

use ramkeep_wire::Micros;

/// Upper bound on the timeout for one response.
pub(super) const MAX_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout as a multiple of the last response's latency.
const LATENCY_MULTIPLIER: u32 = 4;

/// Tracks the requests of one connection, whose responses arrive in order.
#[derive(Debug, Default)]
pub(super) struct AdaptiveTimeout {
    /// When the open requests were sent.
    open: VecDeque<Micros>,
    answered_at: Micros,
    last_latency: Duration,
}

impl AdaptiveTimeout {
    pub(super) fn record_request(&mut self, now: Micros) {
        self.open.push_back(now);
    }

    pub(super) fn record_response(&mut self, now: Micros) {
        if let Some(sent) = self.open.pop_front() {
            self.answered_at = now;
            self.last_latency = now.since(sent);
        }
    }

    /// Whether the peer has been silent for the adaptive timeout, which is at least `min_timeout`.
    pub(super) fn is_overdue(&self, now: Micros, min_timeout: Duration) -> bool {
        let timeout =
            (self.last_latency * LATENCY_MULTIPLIER).clamp(min_timeout, MAX_RESPONSE_TIMEOUT);
        // A request waits behind the earlier ones, so each response restarts the clock.
        self.open.front().is_some_and(|sent| now.since(self.answered_at.max(*sent)) >= timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN_TIMEOUT: Duration = Duration::from_millis(500);

    fn at(ms: u64) -> Micros {
        Micros(ms * 1_000)
    }

    #[test]
    fn silence_counts_from_the_last_answer_and_a_slow_link_gets_longer() {
        let mut watch = AdaptiveTimeout::default();
        watch.record_request(at(0));
        watch.record_request(at(0));
        assert!(watch.is_overdue(at(500), MIN_TIMEOUT));
        watch.record_response(at(400));
        assert!(!watch.is_overdue(at(1_999), MIN_TIMEOUT));
        assert!(watch.is_overdue(at(2_000), MIN_TIMEOUT));
        watch.record_response(at(800));
        assert!(!watch.is_overdue(at(60_000), MIN_TIMEOUT));
    }
}
