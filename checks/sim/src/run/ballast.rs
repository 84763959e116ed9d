//! The client that fills the masters of a run with `--full`, and then keeps their cleaners at work.

use std::time::Duration;

use super::{Options, Run};
use crate::history::Invocation;
use crate::rng::Rng;
use crate::scenarios::add_scripted_client;
use crate::schedule::DriverStep;
use crate::workload::ClientStep;
use crate::world::World;

/// Its number, which no other client has.
const BALLAST_CLIENT: u32 = 3_000_000;
/// It adds objects until the live data of a master takes this percentage of its capacity.
const FULL_PERCENT: u64 = 90;
/// Each value is this part of a segment.
const VALUES_PER_SEGMENT: usize = 16;
/// It makes this many writes, and then pauses for one of these times, in milliseconds.
const WRITES: usize = 8;
const PAUSES: [u64; 3] = [2, 10, 30];

#[derive(Debug)]
pub(super) struct Ballast {
    rng: Rng,
    machine: usize,
    pause: Duration,
    keys: u64,
    writes: u64,
}

impl Ballast {
    /// Starts the client, if the seed has one.
    pub(super) fn start(options: Options, world: &mut World) -> Option<Self> {
        let mut rng = options.full.then(|| Rng::new(options.seed).fork(102))?;
        let machine = add_scripted_client(world, BALLAST_CLIENT);
        world.schedule(world.events.now(), DriverStep::Ballast);
        let pause = Duration::from_millis(*rng.choose(&PAUSES));
        Some(Self { rng, machine, pause, keys: 0, writes: 0 })
    }

    fn next_write(&mut self, is_full: bool, len: usize) -> ClientStep {
        let key = if is_full && self.keys > 0 { self.rng.below(0..self.keys) } else { self.keys };
        self.keys = self.keys.max(key + 1);
        self.writes += 1;
        let value = format!("{:.<len$}", self.writes);
        ClientStep::Key(format!("ballast{key}").into_bytes(), Invocation::write(value))
    }
}

impl Run {
    /// Gives the client its next writes, once the last are answered.
    pub(super) fn step_ballast(&mut self) {
        let Some(ballast) = &mut self.ballast else { return };
        let world = &mut self.world;
        let is_full =
            world.server_machines().filter_map(|machine| world.master(machine)).any(|master| {
                let live = master.stats().live;
                live * 100 >= (live + master.store().room_for_writes()) * FULL_PERCENT
            });
        if world.client(ballast.machine).is_some_and(|client| client.is_idle()) {
            let len = world.config.settings.segment_size as usize / VALUES_PER_SEGMENT;
            let steps = (0..WRITES).map(|_| ballast.next_write(is_full, len)).collect();
            world.instruct_client(ballast.machine, steps);
        }
        let pause = if is_full { ballast.pause } else { Duration::from_millis(1) };
        world.schedule(world.events.now() + pause, DriverStep::Ballast);
    }

    /// The machine of the client.
    pub(super) fn ballast_client(&self) -> Option<usize> {
        self.ballast.as_ref().map(|ballast| ballast.machine)
    }
}
