//! Slows down clients that fill a table faster than the leader and its moves can spread it.
//!
//! The leader needs some heartbeats to notice that a table must spread, and a small master can be full by
//! then. While the table spreads, its first master still gets most of its inserts, and has to pass most of
//! those on. A fill at full speed would so write its data twice. It is faster to let the moves go first.
//!
//! # Invariants
//! 1. No write is refused. A connection only pauses, for at most [`MAX_PAUSE`] at a time.
//! 2. Clients may add data at the limit's rate however slow the move is, and only a connection that adds
//!    data pauses.

use std::time::Duration;

use ramkeep_wire::Micros;
use ramkeep_wire::placement::GrowthLimits;

/// A master whose tables may yet have to spread takes at least this long to fill.
const MIN_FILL_SECONDS: u64 = 3;
/// The same while one spreads. The tables of several masters take turns, so it allows for many moves.
const MIN_FILL_SECONDS_IN_SPREAD: u64 = 64;
/// The bytes a second by which the data may always grow.
const MIN_RATE: u64 = 1 << 20;
/// The highest rate in a spread. Faster inserts would only take the time of its moves.
const MAX_RATE_IN_SPREAD: u64 = 12 << 20;
/// The data may also grow by `1 / SENT_DIVISOR` of the bytes that a move has sent.
const SENT_DIVISOR: u64 = 8;
/// Clients may be this far ahead without a pause, so that a single large value causes none.
const BURST: Duration = Duration::from_millis(100);
/// Debt beyond this is forgiven. So it must cover one turn of each connection that fills a table.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// A token bucket for the growth of the data: its entries, and its keys in sorted indexes.
#[derive(Debug)]
pub(crate) struct InflowLimit {
    /// Bytes a second.
    rate: u64,
    /// The bytes that moves and removals have paid for, and that clients have not added yet.
    credit: u64,
    /// When the rate has paid for the rest of the growth so far.
    paid_at: Micros,
}

impl InflowLimit {
    /// The limit of a master with this much `memory`, if it needs one.
    pub(super) fn of(limits: GrowthLimits, memory: u64) -> Option<Self> {
        let rate = if limits.slows_inserts {
            (memory / MIN_FILL_SECONDS_IN_SPREAD).min(MAX_RATE_IN_SPREAD)
        } else {
            memory / MIN_FILL_SECONDS
        };
        limits.may_spread.then_some(Self {
            rate: rate.max(MIN_RATE),
            credit: 0,
            paid_at: Micros(0),
        })
    }

    pub(super) fn record_sent(&mut self, bytes: usize) {
        self.add_credit(bytes as u64 / SENT_DIVISOR);
    }

    /// At most a second's worth is saved. Otherwise a table that was emptied could fill up unchecked.
    fn add_credit(&mut self, bytes: u64) {
        self.credit = (self.credit + bytes).min(self.rate);
    }

    /// Whether clients add data as fast as they may.
    pub(super) fn is_reached(&self, now: Micros) -> bool {
        self.paid_at > now + BURST / 2
    }

    /// Charges the `change` of the live bytes by one turn of a connection. Returns until when that pauses.
    pub(crate) fn charge(&mut self, now: Micros, change: i64) -> Option<Micros> {
        // Overwrites with values of varying size cancel out.
        self.add_credit(change.min(0).unsigned_abs());
        let growth = change.max(0).unsigned_abs();
        let unpaid = growth.saturating_sub(self.credit);
        self.credit -= growth - unpaid;
        let cost = Duration::from_micros(unpaid * 1_000_000 / self.rate);
        let debt = (self.paid_at.since(now) + cost).min(BURST + MAX_PAUSE);
        self.paid_at = now + debt;
        (unpaid > 0 && debt > BURST).then(|| now + (debt - BURST))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: u64 = 64 << 10;

    fn limit(slows_inserts: bool, memory_mib: u64) -> InflowLimit {
        let limits = GrowthLimits { log_room: 0, slows_inserts, may_spread: true };
        InflowLimit::of(limits, memory_mib << 20).unwrap()
    }

    /// The MiB that a client adds in ten seconds, if it wants `growth` each millisecond.
    fn added(mut limit: InflowLimit, growth: u64, sent_per_ms: u64) -> u64 {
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
        let slow = added(limit(true, 1_024), STEP / 8, 0);
        assert_eq!(slow, (10_000 * STEP / 8) >> 20, "a slow fill never pauses");
        assert_eq!(added(limit(true, 1_024), STEP, 0), 121);
        assert_eq!(added(limit(true, 1_024), STEP, STEP), 121 + 78);
    }

    #[test]
    fn large_batches_do_not_outrun_a_low_rate() {
        assert_eq!(added(limit(true, 64), 8 * STEP, 0), 10);
    }

    #[test]
    fn only_a_small_master_slows_a_fill_before_its_table_spreads() {
        assert_eq!(added(limit(false, 1_024), STEP, 0), (10_000 * STEP) >> 20);
        assert_eq!(added(limit(false, 30), STEP, 0), 101);
        assert!(InflowLimit::of(GrowthLimits::default(), 30 << 20).is_none());
    }
}
