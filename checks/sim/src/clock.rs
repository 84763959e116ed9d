//! Clocks that start anywhere and run at their own rate.

use std::time::Duration;

use ramkeep_wire::limits::CLOCK_RATE_PARTS;
use ramkeep_wire::{Micros, WallTime};

use crate::rng::Rng;

/// A process's clock: monotonic, of any origin, faster or slower by some parts per million.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: u64,
    ppm: i64,
    /// By how many microseconds the wall clock is set wrong.
    pub(crate) error_us: i64,
    /// Whether the wall clock keeps to the middle half of [`WALL_SKEW`]. A server that has to estimate
    /// the time needs the rest for the round trip and the drift.
    pub(crate) is_precise: bool,
}

// The fastest and the slowest clock differ by just less than the bound that leases assume.
const _: () = {
    let fast = 1_000_000 + MAX_DRIFT_PPM;
    let slow = 1_000_000 - MAX_DRIFT_PPM;
    assert!((fast - slow) * (CLOCK_RATE_PARTS as i64) < slow);
    assert!((fast - slow + 200) * (CLOCK_RATE_PARTS as i64) > slow);
};

/// Clocks differ by at most this many parts per million from true time; two of them by twice that.
pub const MAX_DRIFT_PPM: i64 = 4_950;

/// Two readings of wall clocks at one moment differ by less than this.
pub const WALL_SKEW: Duration = Duration::from_millis(100);
/// Microseconds between two jumps of a wall clock that jumps.
const WALL_JUMP_INTERVAL: u64 = 30_000;
/// The wall time at which every run begins.
const WALL_ORIGIN: u64 = 1_700_000_000_000_000;

/// The earliest true time at which a wall clock may show this many microseconds since 1970.
#[must_use]
pub fn earliest_at(wall_us: u64) -> Micros {
    Micros(wall_us.saturating_sub(WALL_ORIGIN + WALL_SKEW.as_micros() as u64))
}

impl Clock {
    /// A clock as a machine might have it.
    #[must_use]
    pub fn random(rng: &mut Rng) -> Self {
        let span = MAX_DRIFT_PPM as u64 * 2 + 1;
        Self {
            origin: rng.below(1_000_000..1 << 40),
            ppm: rng.below(0..span) as i64 - MAX_DRIFT_PPM,
            error_us: 0,
            is_precise: false,
        }
    }

    /// The same clock, with another rate from `now` of true time on.
    #[must_use]
    pub fn at_rate(&self, now: Micros, ppm: i64) -> Self {
        let same = Self { origin: 0, ppm, ..*self };
        let origin = self.shows(now).0 - same.shows(now).0;
        Self { origin, ppm, ..*self }
    }

    /// The clock's reading at true time `now`.
    #[must_use]
    pub fn shows(&self, now: Micros) -> Micros {
        let scaled = i128::from(now.0) * i128::from(1_000_000 + self.ppm) / 1_000_000;
        Micros(self.origin + scaled as u64)
    }

    /// The wall clock at true time `now`. It is off by a constant on half of the machines. On the
    /// others it jumps back and forth.
    #[must_use]
    pub fn wall(&self, now: Micros) -> WallTime {
        let jumps = (self.origin % 2) * (now.0 / WALL_JUMP_INTERVAL);
        let skew = WALL_SKEW.as_micros() as u64;
        let margin = if self.is_precise { skew / 4 } else { 0 };
        let off = Rng::new(self.origin + jumps).below(margin..skew - margin);
        WallTime((WALL_ORIGIN + now.0 + off).saturating_add_signed(self.error_us))
    }

    /// The first moment of true time at which it shows at least `shown`.
    #[must_use]
    pub fn when(&self, shown: Micros) -> Micros {
        let elapsed = i128::from(shown.0.saturating_sub(self.origin));
        let rate = i128::from(1_000_000 + self.ppm);
        let mut now = Micros((elapsed * 1_000_000 / rate) as u64);
        while self.shows(now) < shown {
            now.0 += 1;
        }
        now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_is_never_early_by_its_own_clock() {
        let mut rng = Rng::new(1);
        for _ in 0..100 {
            let clock = Clock::random(&mut rng);
            let now = Micros(rng.below(0..10_000_000));
            let wanted = Micros(clock.shows(now).0 + rng.below(0..1_000_000));
            let due = clock.when(wanted);
            assert!(clock.shows(due) >= wanted && due.0 + 1 >= now.0);
            assert!(due.0 == 0 || clock.shows(Micros(due.0 - 1)) < wanted);
        }
    }
}
