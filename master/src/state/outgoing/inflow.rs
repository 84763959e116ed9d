//! Backpressure for clients that fill a master faster than moves can take the data away.
//!
//! There are two rates:
//! - **While a table may yet have to spread.** The leader needs some heartbeats to notice that a table must
//!   spread, and a small master could be full by then. So the data may grow by a third of the memory per second.
//! - **While moves are due.** During a spread, the table's first master still gets most inserts, and must pass
//!   most of them on. At full speed, most data would be written twice, so it is faster to let the moves go first.
//!   A master with 512 MiB then accepts 8 MiB per second, plus an eighth of what its move sends.
//!
//! The leader says which rate applies (`coordinator/src/core/growth.rs`).
//!
//! # Invariants
//! 1. This limit refuses no write. A connection only pauses, for at most [`MAX_PAUSE`] at a time.
//! 2. Clients may always add data at the limit's rate, however slow the move is.
//! 3. Only a connection that adds data pauses.

use std::time::Duration;

use ramkeep_wire::Micros;
use ramkeep_wire::placement::GrowthLimits;

/// While a master's tables may yet have to spread, filling its memory takes at least this many seconds.
const MIN_FILL_SECONDS: u64 = 3;
/// Replaces [`MIN_FILL_SECONDS`] while moves are due. It leaves time for many moves, because the moves of
/// several masters may have to take turns.
const MIN_FILL_SECONDS_IN_SPREAD: u64 = 64;
/// The lowest limit, in bytes per second.
const MIN_RATE: u64 = 1 << 20;
/// The highest limit while moves are due, in bytes per second. Faster inserts would only take time from the
/// moves.
const MAX_RATE_IN_SPREAD: u64 = 12 << 20;
/// The data may also grow by `1 / SENT_DIVISOR` of the bytes that a move has sent.
const SENT_DIVISOR: u64 = 8;
/// Clients may be this far ahead of the rate without a pause, so that a single large value causes no pause.
const BURST: Duration = Duration::from_millis(100);
/// The longest pause. Debt beyond it is forgiven, so it must be long enough to pay for one batch from each
/// connection that fills a table. Otherwise large batches would outrun the limit.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// A token bucket for the growth of the data, which counts log entries and keys in sorted indexes. Growth is
/// paid for from `credit` first. The rest becomes *debt*: the time that this growth takes at `rate`.
#[derive(Debug)]
pub(crate) struct InflowLimit {
    /// Bytes per second.
    rate: u64,
    /// The bytes that clients may add without debt, because moves have sent data or clients have removed
    /// data.
    credit: u64,
    /// When the present debt will be paid off.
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

    /// The credit is capped at one second of the rate. Otherwise a table that was emptied could fill up again
    /// without a limit.
    fn add_credit(&mut self, bytes: u64) {
        self.credit = (self.credit + bytes).min(self.rate);
    }

    /// Whether clients add data as fast as they may.
    pub(super) fn is_reached(&self, now: Micros) -> bool {
        self.paid_at > now + BURST / 2
    }

    /// Charges a connection for the `change` of the live bytes in one of its turns. If the connection must
    /// pause, returns when it may continue.
    pub(crate) fn charge(&mut self, now: Micros, change: i64) -> Option<Micros> {
        // Shrinkage earns credit, so that overwrites with values of varying size cancel out.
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
