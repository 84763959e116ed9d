//! Reads the clocks of masters, which decide about all stored times (`docs/design/expiry.md`).
//!
//! A master's answer bounds its clock, because it was read between the request and the reply. The front's
//! monotonic clock carries those bounds forward:
//! ```text
//!  front    sent ............ received ................ later
//!  master            wall                 at least wall + (later - received), less the drift
//! ```
//!
//! # Invariants
//! 1. A time that decides about data is at most [`MAX_SNAP`] ahead of the master's clock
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

/// An attempt takes a reading from before its start only if that is this precise. On a fast network, one
/// reading so serves for almost 200 ms.
const MAX_UNCERTAINTY: Duration = Duration::from_millis(2);
/// Up to this uncertainty, a front's clock that lies within the bounds counts as the master's. So if all
/// clocks are right, times do not vary from reading to reading.
const MAX_SNAP: Duration = Duration::from_millis(5);
/// Readings of other masters are dropped at this age, because those masters may have left.
const MAX_AGE: Duration = Duration::from_secs(1);
/// The key whose master gives the time for `TIME`.
const REFERENCE_KEY: Bytes = Bytes::from_static(b"clock");

/// The front's wall clock as it was at one moment, carried on by the monotonic clock. An attempt converts
/// between times to live and deadlines with it, so a jump of the wall clock shortens no key's life.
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
    /// The reading for times that belong to no key. It stays with one master, so those times do not vary.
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

    /// Whether the two show the same millisecond, so the wall clock has not jumped between them.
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

    /// How far the two clocks can have drifted apart when `front` was made.
    fn drift(self, front: SteadyClock) -> Duration {
        front.began.since(self.received) / CLOCK_RATE_PARTS as u32
    }

    /// The width of the bounds on the master's clock.
    fn uncertainty(self, front: SteadyClock) -> Duration {
        self.received.since(self.sent) + self.drift(front)
    }

    /// The microseconds by which the master's clock is ahead, if its reply took no time and nothing drifts.
    fn ahead_of(self, front: SteadyClock) -> i64 {
        self.wall - front.at(self.received)
    }

    /// Whether the front's clock lies within the bounds.
    fn confirms(self, front: SteadyClock) -> bool {
        (-micros(self.uncertainty(front))..=micros(self.drift(front)))
            .contains(&self.ahead_of(front))
    }

    /// Whether it is good enough for an attempt that began with this clock.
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
    /// The time for `TIME`, streams and the leases of subscriptions, in microseconds since 1970. It is the
    /// front's own, unless a master has shown that to be wrong. It never waits for a master.
    pub(super) fn cluster_time(&self, host: &impl FrontHost) -> i64 {
        self.corrected(SteadyClock::new(host))
    }

    /// What [`Self::cluster_time`] was when `own` was made.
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
