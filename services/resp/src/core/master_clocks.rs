//! Estimates the clocks of masters. A stored time, such as the expiry time of a hash field, is judged by the
//! clock of its key's master. So a front with a wrong clock cannot expire data early
//! (`docs/design/expiry.md`).
//!
//! A *reading* is a master's answer with its wall clock. The master has read that clock between the request
//! and the reply, so the front knows a lower and an upper bound for it. The front's monotonic clock carries
//! those bounds forward:
//! ```text
//!  front    sent ............ received ................ later
//!  master            wall                 at least wall + (later - received), less the drift
//! ```
//!
//! Say that a reply with 12:00:00.000 arrives 1 ms after its request. 50 ms later, the master's clock shows
//! between 12:00:00.050 and 12:00:00.051, apart from drift. The front uses the lower bound, or its own clock
//! if that is within the bounds.
//!
//! # Invariants
//! 1. A time that decides whether data has expired is at most [`MAX_SNAP`] ahead of the master's clock
//!    (rule `expire-by-master-clock`).
//! 2. A command waits only for the clocks of its own keys' masters.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ramkeep_client::Error;
use ramkeep_client::internal::EncodedOperation;
use ramkeep_wire::access::Rights;
use ramkeep_wire::limits::CLOCK_RATE_PARTS;
use ramkeep_wire::{Micros, ServerId};

use super::host::wall_micros;
use super::{CommandFault, Databases, FrontHost, HostTable, JobAttempt};
use crate::data::{CHANNELS, DbKey, KeyClock};

/// An attempt reuses an earlier reading only if the bounds are at most this far apart. Drift widens the
/// bounds with age. On a fast network, one reading can be reused for almost 200 ms.
const MAX_UNCERTAINTY: Duration = Duration::from_millis(2);
/// If the front's clock lies within the bounds, and at most this far above the lower bound, the front uses
/// its own clock as the master's. So if all clocks are right, times do not jitter from reading to reading.
const MAX_SNAP: Duration = Duration::from_millis(5);
/// A reading is dropped at this age, because its master may have left the cluster.
const MAX_AGE: Duration = Duration::from_secs(1);
/// The key whose master gives the time for `TIME`.
const REFERENCE_KEY: Bytes = Bytes::from_static(b"clock");

/// The front's wall clock at one moment, advanced from there by the monotonic clock. An attempt uses it to
/// convert between times to live and expiry times. So a jump of the wall clock during the attempt does not
/// shorten a key's life.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SteadyClock {
    began: Micros,
    /// The wall clock at `began`, in microseconds since 1970.
    wall: i64,
}

/// One answer of a master.
#[derive(Clone, Copy, Debug)]
struct ClockReading {
    sent: Micros,
    received: Micros,
    /// The master's clock, in microseconds since 1970.
    wall: i64,
}

/// The latest readings of a front.
#[derive(Debug, Default)]
pub(super) struct MasterClocks {
    latest: RefCell<BTreeMap<ServerId, ClockReading>>,
    /// The reading for times that belong to no key, such as `TIME`. It always comes from the master of
    /// [`REFERENCE_KEY`], so those times do not jump between the clocks of different masters.
    reference: Cell<Option<ClockReading>>,
}

fn micros(time: Duration) -> i64 {
    time.as_micros() as i64
}

impl SteadyClock {
    pub(super) fn new(host: &impl FrontHost) -> Self {
        Self { began: host.now(), wall: wall_micros(host) }
    }

    /// What it shows at a time of the monotonic clock, in microseconds since 1970.
    pub(super) fn at(self, time: Micros) -> i64 {
        self.wall + (time.0 as i64 - self.began.0 as i64)
    }

    /// What it showed when it was made, in milliseconds since 1970.
    pub(super) fn start_millis(self) -> i64 {
        self.wall / 1_000
    }

    /// Whether the two clocks differ by less than a millisecond. If not, the wall clock has jumped between
    /// their starts.
    pub(super) fn agrees_with(self, other: Self) -> bool {
        self.at(other.began).abs_diff(other.wall) < 1_000
    }
}

impl ClockReading {
    async fn take<H: FrontHost>(
        host: &H,
        table: &HostTable<H>,
        key: &Bytes,
    ) -> Result<Self, Error> {
        let operation = EncodedOperation::clock(table.id, key.clone());
        let sent = host.now();
        let outcome = table.run_all(1, |_| &operation).await.remove(0)?;
        let wall = EncodedOperation::time_of(&outcome)?.0 as i64;
        Ok(Self { sent, received: host.now(), wall })
    }

    /// How far the clocks of the front and the master can have drifted apart between this reading and the
    /// start of `front`.
    fn drift(self, front: SteadyClock) -> Duration {
        front.began.since(self.received) / CLOCK_RATE_PARTS as u32
    }

    /// The width of the bounds on the master's clock.
    fn uncertainty(self, front: SteadyClock) -> Duration {
        self.received.since(self.sent) + self.drift(front)
    }

    /// The microseconds by which the master's clock is ahead of the front's, if the reply took no time and
    /// neither clock drifts.
    fn ahead_of(self, front: SteadyClock) -> i64 {
        self.wall - front.at(self.received)
    }

    /// Whether the front's clock lies within the bounds.
    fn confirms(self, front: SteadyClock) -> bool {
        (-micros(self.uncertainty(front))..=micros(self.drift(front)))
            .contains(&self.ahead_of(front))
    }

    /// Whether an attempt with this clock may use the reading: it was taken during the attempt, or is still
    /// precise.
    fn serves(self, front: SteadyClock) -> bool {
        self.sent >= front.began || self.uncertainty(front) <= MAX_UNCERTAINTY
    }

    fn key_clock(self, front: SteadyClock) -> KeyClock {
        let least = self.ahead_of(front) - micros(self.drift(front));
        let snaps = self.confirms(front) && least >= -micros(MAX_SNAP);
        let ahead = if snaps { 0 } else { least };
        let now = self.wall.max(front.wall + ahead);
        KeyClock { now: now / 1_000, ahead: ahead.div_euclid(1_000) }
    }
}

impl MasterClocks {
    /// The time for `TIME`, streams and the leases of subscriptions, in microseconds since 1970. This is the
    /// front's own clock, unless the reference reading shows that clock to be wrong. The call never waits for
    /// a master.
    pub(super) fn cluster_time(&self, host: &impl FrontHost) -> i64 {
        self.corrected(SteadyClock::new(host))
    }

    /// The value of [`Self::cluster_time`] at the start of the clock `own`.
    pub(super) fn corrected(&self, own: SteadyClock) -> i64 {
        let contradiction = self.reference.get().filter(|reading| !reading.confirms(own));
        own.wall + contradiction.map_or(0, |reading| reading.ahead_of(own))
    }

    /// Renews the reading for [`Self::cluster_time`]. Returns false if this front knows no table yet.
    pub(super) async fn read_reference<H: FrontHost>(
        &self,
        databases: &Databases<H>,
    ) -> Result<bool, Error> {
        let Some(table) = (0..=CHANNELS).find_map(|db| databases.known(db)) else {
            return Ok(false);
        };
        let reading = ClockReading::take(&*databases.host, &table, &REFERENCE_KEY).await?;
        self.reference.set(Some(reading));
        Ok(true)
    }
}

impl<H: FrontHost> JobAttempt<'_, H> {
    /// Supplies the clocks that commands have missed.
    pub(super) async fn fetch_clocks(&mut self) -> Result<(), CommandFault> {
        for db_key in std::mem::take(&mut self.keyspace.needs.clocks) {
            let clock = self.clock_of(&db_key).await?;
            self.keyspace.clocks.supply(db_key, clock);
        }
        Ok(())
    }

    async fn clock_of(&self, db_key: &DbKey) -> Result<KeyClock, CommandFault> {
        let (db, key) = db_key;
        let host = &*self.front.host;
        // A user who may only write needs the time too, for `SET` with `EXAT`.
        let table = match self.table(self.user, *db, Rights::READ).await {
            Err(CommandFault::Refused(_)) => self.table(self.user, *db, Rights::WRITE).await?,
            table => table?,
        };
        planted::hook!(FIELDS_FOLLOW_FRONT => return Ok(KeyClock::of_front(self.keyspace.now)));
        let latest = &self.front.master_clocks.latest;
        let master = || host.master_of(&table.handle, key);
        let known = master().and_then(|master| latest.borrow().get(&master).copied());
        if let Some(reading) = known.filter(|reading| reading.serves(self.clock)) {
            return Ok(reading.key_clock(self.clock));
        }
        let reading = self.with_timeout(ClockReading::take(host, &table, key)).await?;
        let mut latest = latest.borrow_mut();
        latest.retain(|_, old| reading.received.since(old.received) < MAX_AGE);
        latest.extend(master().map(|master| (master, reading)));
        Ok(reading.key_clock(self.clock))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: i64 = 1_700_000_000_000_000;
    /// A reading that took 200 µs.
    const READING: ClockReading =
        ClockReading { sent: Micros(0), received: Micros(200), wall: NOON + 100 };

    /// The clock of an attempt that begins at `began`, on a front whose clock is `error` ahead.
    fn front(began: u64, error: i64) -> SteadyClock {
        SteadyClock { began: Micros(began), wall: NOON + began as i64 + error }
    }

    #[test]
    fn a_right_clock_is_kept_and_a_wrong_one_gives_way_to_the_masters() {
        let right = READING.key_clock(front(50_000, 0));
        assert_eq!((right.now, right.ahead), (NOON / 1_000 + 50, 0));
        for error in [-120_000, 120_000] {
            let clock = READING.key_clock(front(50_000, error * 1_000));
            assert_eq!((clock.now, clock.ahead), (right.now - 1, -error - 1));
        }
    }

    #[test]
    fn a_slow_reading_serves_only_the_attempts_that_began_before_it() {
        let slow =
            ClockReading { sent: Micros(10), received: Micros(2_000_000), wall: NOON + 1_500_000 };
        assert!(slow.serves(front(0, 0)));
        assert!(!slow.serves(front(2_000_000, 0)));
        assert!(!READING.serves(front(1_000_000, 0)));
        // The front's clock lies within these bounds, but they are too wide to trust it.
        assert_eq!(slow.key_clock(front(0, 1_400_000)).now, slow.wall / 1_000);
    }
}
