//! A replay on a nearly full master, whose writers outrun its cleaner. Time is virtual.

use std::time::Duration;

use ramkeep_wire::data::Status;
use ramkeep_wire::order::OrderReply;
use ramkeep_wire::{Micros, SplitMix64};

use super::crash::{OBJECTS, crashed_with_values, key};
use crate::rig::{Backup, Rig, all_is_durable, make_durable};

const TICK: Duration = Duration::from_millis(1);
const SEGMENT: u32 = 512 << 10;
const SEGMENTS: u64 = 48;
const CONNECTIONS: usize = 16;
/// The writes of a connection between two pauses.
const TURN: usize = 16;
const VALUE: usize = 8_000;
const LOST_VALUE: usize = 30_000;
const LOST_BYTES: u64 = OBJECTS * LOST_VALUE as u64;

/// A master whose connections overwrite its keys as fast as the throttle lets them.
struct Overwritten {
    rig: Rig,
    keys: u64,
    random: SplitMix64,
    /// The end of each connection's pause.
    pauses: [Micros; CONNECTIONS],
    written: u64,
}

impl Overwritten {
    /// Fills the master until it has room for little more than the lost data, and overwrites for a while.
    fn new(mut rig: Rig) -> Self {
        let mut keys = 0;
        while rig.store().stats().room > LOST_BYTES + 4 * u64::from(SEGMENT) {
            assert_eq!(rig.write_other(&key(keys), VALUE), Status::Ok);
            make_durable(rig.store());
            keys += 1;
        }
        rig.replays.is_cleaned_by_test = true;
        let pauses = [Micros(0); CONNECTIONS];
        let mut master = Self { rig, keys, random: SplitMix64(1), pauses, written: 0 };
        (0..500).for_each(|_| master.tick());
        master
    }

    /// Runs a step of the cleaner, a turn of each connection that is not paused, and the replay.
    fn tick(&mut self) {
        self.rig.now = self.rig.now + TICK;
        let now = self.rig.now;
        let store = self.rig.store();
        store.clean(None);
        all_is_durable(store);
        store.writer().review_pace(0);
        for pause in self.pauses.iter_mut().filter(|end| **end <= now || !store.is_throttled()) {
            let mut write = || self.rig.write_other(&key(self.random.below(self.keys)), VALUE);
            let bytes = ((0..TURN).filter(|_| write() == Status::Ok).count() * VALUE) as u64;
            self.written += bytes;
            let cost = store.writer().review_pace(bytes);
            *pause = store.charge_throttle(now, cost).unwrap_or(now);
        }
        self.rig.settle();
    }
}

#[test]
fn a_recovery_goes_before_throttled_writers_and_says_that_it_waits_for_the_cleaner() {
    let (copies, order) = crashed_with_values(40, 256 << 10, 1, LOST_VALUE).unwrap();
    let rig =
        Rig::of_size(SEGMENTS, SEGMENT, [(2, Backup { page: None, ..Backup::with(&copies) })]);
    let mut master = Overwritten::new(rig);
    assert!(master.rig.store().is_throttled());
    let mut ticks: u64 = 0;
    master.written = 0;
    while matches!(master.rig.order(&order), OrderReply::Recovering { .. }) {
        master.tick();
        ticks += 1;
        assert!(ticks < 20_000, "it takes for ever");
    }
    let reply = master.rig.order(&order);
    assert!(matches!(reply, OrderReply::Recovered(_)), "{reply:?}");
    let Overwritten { rig, written, .. } = master;
    println!("{LOST_BYTES} bytes are recovered in {ticks} ms, and clients write {written}");
    assert!(written < LOST_BYTES / 8, "clients have written {written} bytes meanwhile");
    assert!(rig.replays.waited_for_cleaner as u64 > ticks / 2);
    assert!((rig.replays.waited as u64) < ticks / 10, "the backups keep up");
}
