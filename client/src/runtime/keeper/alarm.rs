//! Timers that keep counting while the machine is suspended, which tokio's timers do not. A lock expires on
//! its master also while the holder's machine is suspended, so the keeper must notice that soon after it
//! resumes.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::select;
use ramkeep_wire::Micros;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

/// After a suspension, timers are late by at most twice this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The timers of one runtime, which must run [`AlarmClock::detect_jumps`].
pub(super) struct AlarmClock {
    clock: fn() -> Micros,
    /// Signals that the clock has jumped ahead. Each sleeping task holds a receiver.
    jumps: watch::Sender<()>,
    has_sleepers: Notify,
}

impl AlarmClock {
    pub(super) fn new(clock: fn() -> Micros) -> Self {
        Self { clock, jumps: watch::Sender::new(()), has_sleepers: Notify::new() }
    }

    pub(super) async fn sleep_until(&self, time: Micros) {
        let mut jumps = self.jumps.subscribe();
        self.has_sleepers.notify_one();
        while (self.clock)() < time {
            select(pin!(sleep(time.since((self.clock)()))), pin!(jumps.changed())).await;
        }
    }

    /// Wakes all sleeping tasks whenever the clock has jumped ahead of tokio's clock, as after a suspension.
    /// Never returns.
    pub(super) async fn detect_jumps(&self) {
        let started = tokio::time::Instant::now();
        let lead = || (self.clock)().since(Micros(0)).saturating_sub(started.elapsed());
        let mut known = lead();
        loop {
            if self.jumps.is_closed() {
                self.has_sleepers.notified().await;
            }
            sleep(CHECK_INTERVAL).await;
            if lead() > known + CHECK_INTERVAL {
                known = lead();
                self.jumps.send_replace(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use ramkeep_rpc::clock;

    use super::*;

    #[tokio::test]
    async fn a_timer_that_ends_during_a_suspension_fires_after_it() {
        static SUSPENDED_HOURS: AtomicU64 = AtomicU64::new(0);
        let now = || clock::now() + Duration::from_hours(SUSPENDED_HOURS.load(Ordering::Relaxed));
        let alarm = AlarmClock::new(now);
        let suspend = async {
            SUSPENDED_HOURS.store(2, Ordering::Relaxed);
            sleep(Duration::from_secs(60)).await;
        };
        tokio::select! {
            biased;
            () = alarm.detect_jumps() => unreachable!("it never returns"),
            () = alarm.sleep_until(now() + Duration::from_hours(1)) => {}
            () = suspend => panic!("the timer has not counted the suspension"),
        }
        assert_eq!(SUSPENDED_HOURS.load(Ordering::Relaxed), 2);
    }
}
