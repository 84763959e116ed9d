//! Slows down clients that fill a table faster than a move takes it away.
//!
//! While a table spreads, its first master still gets most of its inserts, and has to pass most of
//! those on. A fill at full speed would so write its data twice, and could fill that master before the
//! last move ends. It is faster to let the moves go first.
//!
//! # Invariants
//! 1. No write is refused. A connection only pauses, for at most [`MAX_PAUSE`] at a time.
//! 2. Clients may add [`MIN_RATE`] however slow the move is, and only a connection that adds data pauses.

use std::time::Duration;

use ramkeep_wire::Micros;

/// The bytes a second by which the data may always grow. It is above the rate from which maintenance
/// makes no pauses, so slower clients do not make the move slower.
const MIN_RATE: u64 = 12 << 20;
/// The data may also grow by `1 / SENT_DIVISOR` of the bytes that the move has sent.
const SENT_DIVISOR: u64 = 8;
/// Clients may be this far ahead without a pause, so that a single large value causes none.
const BURST: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// A token bucket for the growth of the live bytes.
#[derive(Debug, Default)]
pub(crate) struct InflowLimit {
    /// The bytes that moves and removals have paid for, and that clients have not added yet.
    credit: u64,
    /// When [`MIN_RATE`] has paid for the rest of the growth so far.
    paid_at: Micros,
}

impl InflowLimit {
    pub(crate) fn record_sent(&mut self, bytes: usize) {
        self.credit += bytes as u64 / SENT_DIVISOR;
    }

    /// Charges the `change` of the live bytes by one turn of a connection. Returns until when that pauses.
    pub(crate) fn charge(&mut self, now: Micros, change: i64) -> Option<Micros> {
        // Overwrites with values of varying size cancel out.
        self.credit += change.min(0).unsigned_abs();
        let growth = change.max(0).unsigned_abs();
        let unpaid = growth.saturating_sub(self.credit);
        self.credit -= growth - unpaid;
        let cost = Duration::from_micros(unpaid * 1_000_000 / MIN_RATE);
        let debt = (self.paid_at.since(now) + cost).min(BURST + MAX_PAUSE);
        self.paid_at = now + debt;
        (unpaid > 0 && debt > BURST).then(|| now + (debt - BURST))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: u64 = 64 << 10;

    /// The MiB that a client adds in ten seconds, if it wants `growth` each millisecond.
    fn added(growth: u64, sent_per_ms: u64) -> u64 {
        let mut limit = InflowLimit::default();
        let mut live = 0;
        let mut resumes = Micros(0);
        for now in (0..10_000).map(|ms| Micros(ms * 1_000)) {
            limit.record_sent(sent_per_ms as usize);
            if now >= resumes {
                live += growth;
                resumes = limit.charge(now, growth as i64).unwrap_or(now);
                assert!(resumes <= now + MAX_PAUSE);
                assert_eq!(limit.charge(now, 0), None, "an overwrite");
            }
        }
        live >> 20
    }

    #[test]
    fn a_fill_gets_the_least_rate_and_a_part_of_the_moves_progress() {
        assert_eq!(added(STEP / 8, 0), (10_000 * STEP / 8) >> 20, "a slow fill never pauses");
        assert_eq!(added(STEP, 0), 121);
        assert_eq!(added(STEP, STEP), 121 + 78);
    }
}
