//! The fronts of a run. They are killed, paused and replaced while their clients work. At the end a new one,
//! whose cache is empty, reads everything.
//!
//! # What is checked
//! Fronts run with very small nodes, so a few elements make a deep tree. Their clients use queues,
//! counters and a bank, whose results are checked. No collection may be damaged, and no unused part
//! may remain.
//!
//! Most fronts have a wall clock that is ahead or behind by one to ten minutes, or jumps between
//! the two. On each front, one client adds hash fields that expire, lists and watches them, and
//! renews them in a slow script. A field must end near its deadline by the true time, must never
//! return, and must not stay stored.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::{Options, Run};
use crate::inspect;
use crate::node::{FrontClockError, FrontConfig, FrontNode};
use crate::rng::Rng;
use crate::schedule::DriverStep;
use crate::workload::redis::{self, RedisPlan, Squeeze};
use crate::workload::waits;
use crate::world::{Death, World};

/// The sizes of nodes that a seed chooses from. With the least, a leaf of a list has about five elements.
const NODE_BYTES: [usize; 3] = [redis::intents::SMALL_NODE, 256, 512];
/// The clients of each front that wait for changes, in a run that has such.
const WAITING_CLIENTS: usize = 3;
/// How wrong the wall clock of a front is, in microseconds: by one to ten minutes.
const CLOCK_ERROR: std::ops::Range<u64> = 60_000_000..600_000_000;
/// The deadline of the last front.
const LONG_DEADLINE: Duration = Duration::from_secs(20);

/// The part of a run that starts, disturbs and replaces fronts.
#[derive(Debug)]
pub(super) struct RunFronts {
    rng: Rng,
    /// The stream for wrong clocks, and for the clients of expiring fields.
    clock_rng: Rng,
    plan: Rc<RedisPlan>,
    node_bytes: usize,
    has_fast_commits: bool,
    machines: Vec<usize>,
    /// The longest time between two faults of fronts, in microseconds.
    gap: u64,
}

impl RunFronts {
    /// The first front of a run is always wrong, and a quarter of the others are right.
    fn draw_clock_error(&mut self) -> FrontClockError {
        let error = self.clock_rng.below(CLOCK_ERROR) as i64;
        match self.clock_rng.below(u64::from(self.machines.is_empty())..4) {
            0 => FrontClockError::Constant(0),
            1 => FrontClockError::Constant(error),
            2 => FrontClockError::Constant(-error),
            _ => FrontClockError::Jumping(error),
        }
    }

    fn start(&mut self, world: &mut World, deadline: Duration) -> usize {
        let config = FrontConfig {
            deadline,
            node_bytes: self.node_bytes,
            has_fast_commits: self.has_fast_commits,
            keeps_strings_whole: self.machines.len() % 2 == 1,
            clock_error: self.draw_clock_error(),
        };
        let machine = world.add_front(config, Rng::new(self.rng.bits()));
        self.machines.push(machine);
        machine
    }

    fn start_with_clients(&mut self, world: &mut World) {
        let deadline = Duration::from_millis(*self.rng.choose(&[300, 3_000, 3_000]));
        let machine = self.start(world, deadline);
        for _ in 0..self.rng.below(1..4) {
            let history = world.history.redis.clone();
            let plan = self.plan.clone();
            let rng = Rng::new(self.rng.bits());
            world.add_redis_client(machine, |front| redis::work(front, history, plan, rng));
        }
        let history = world.history.redis.clone();
        let plan = self.plan.clone();
        let rng = Rng::new(self.clock_rng.bits());
        world.add_redis_client(machine, |front| redis::fields::work(front, history, plan, rng));
        for _ in 0..if self.plan.has_waits { WAITING_CLIENTS } else { 0 } {
            let history = world.history.redis.clone();
            let plan = self.plan.clone();
            let rng = Rng::new(self.rng.bits());
            world.add_redis_client(machine, |front| waits::work(front, history, plan, rng));
        }
    }

    /// Pauses a front, or replaces it.
    fn strike(&mut self, world: &mut World) {
        let at = self.rng.index(self.machines.len());
        let Some(process) = world.machines[self.machines[at]].process else {
            return;
        };
        if self.rng.percent(30) {
            return world.pause(process, self.rng.micros(1_000..1_500_000));
        }
        world.kill(process, *self.rng.choose(&[Death::Kill, Death::PowerCut]));
        world.history.redis.borrow_mut().counts.kills += 1;
        self.machines.remove(at);
        self.start_with_clients(world);
    }

    /// Schedules the next fault, soon after a beat. Commands are under way then.
    fn await_fault(&mut self, world: &mut World) {
        let beat = (world.events.now().0 + self.rng.below(0..self.gap)) / redis::BEAT + 1;
        let within = *self.rng.choose(&[2_000, 10_000, redis::BEAT]);
        let at = beat * redis::BEAT + self.rng.below(0..within);
        world.schedule(ramkeep_wire::Micros(at), DriverStep::Fronts);
    }
}

impl Run {
    /// Starts the fronts, if the run has any. In a gentle run, memory does not run out.
    pub(super) fn plan_fronts(&mut self, options: Options, is_gentle: bool) {
        if !options.fronts && !options.waits {
            return;
        }
        let mut rng = Rng::new(options.seed).fork(96);
        let squeeze = match rng.below(0..100) {
            0..20 => Some(Squeeze::Quotas),
            20..35 if !is_gentle => Some(Squeeze::Ballast),
            35..55 => Some(Squeeze::Eviction),
            _ => None,
        };
        let plan = RedisPlan {
            beats: rng.fork(1),
            max_idle_beats: *rng.choose(&[2, 4, 8]),
            squeeze,
            has_waits: options.waits,
            is_over: Cell::new(false),
        };
        let has_fast_commits = options.seed % 3 == 1;
        self.world.history.redis.borrow_mut().has_fast_commits = has_fast_commits;
        let mut fronts = RunFronts {
            has_fast_commits,
            plan: Rc::new(plan),
            node_bytes: *rng.choose(&NODE_BYTES),
            machines: Vec::new(),
            gap: *rng.choose(&[600_000, 4_000_000]),
            clock_rng: rng.fork(2),
            rng,
        };
        for _ in 0..fronts.rng.below(2..4) {
            fronts.start_with_clients(&mut self.world);
        }
        fronts.await_fault(&mut self.world);
        self.fronts = Some(fronts);
    }

    pub(super) fn strike_front(&mut self) {
        if let Some(fronts) = &mut self.fronts {
            fronts.strike(&mut self.world);
            fronts.await_fault(&mut self.world);
        }
    }

    /// The clients begin no further job.
    pub(super) fn stop_fronts(&self) {
        if let Some(fronts) = &self.fronts {
            fronts.plan.is_over.set(true);
        }
    }

    pub(super) fn pending_fronts(&self) -> Option<String> {
        let machines = self.fronts.as_ref()?.machines.iter();
        let mut fronts = machines.filter_map(|machine| self.world.front(*machine));
        (!fronts.all(FrontNode::is_idle)).then(|| "a client of a front has not ended".to_owned())
    }

    /// Lets a new front read everything, if the cluster can give it.
    pub(super) fn begin_last_front(&mut self) {
        let state = inspect::recorded(&self.world);
        let is_served = state.is_some_and(|state| self.unserved(&state).is_empty());
        if let Some(fronts) = &mut self.fronts
            && is_served
            && !self.report.gave_up
        {
            let machine = fronts.start(&mut self.world, LONG_DEADLINE);
            let history = self.world.history.redis.clone();
            history.borrow_mut().counts.audits += 1;
            if fronts.plan.has_waits {
                self.world.add_redis_client(machine, |front| waits::audit(front, history.clone()));
            }
            self.world.add_redis_client(machine, |front| redis::audit(front, history));
        }
    }

    /// Reports what a client has found wrong by itself. An accepted loss of more than a tail can tear a
    /// collection.
    pub(super) fn collect_front_violations(&mut self) {
        let violations = std::mem::take(&mut self.world.history.redis.borrow_mut().violations);
        if let Some(first) = violations.first().filter(|_| !self.report.gave_up) {
            self.find(&format!("fronts: {first}"));
        }
    }

    pub(super) fn check_fronts(&mut self) {
        let history = self.world.history.redis.clone();
        let history = history.borrow();
        let state = inspect::recorded(&self.world);
        let has_losses = state.is_some_and(|state| state.losses().iter().next().is_some());
        if let Err(why) = history.check(has_losses).and_then(|()| history.waits.check(has_losses)) {
            self.find(&format!("fronts: {why}"));
        }
        if let Some(stuck) = history.first_stuck() {
            self.find(&format!("fronts: {stuck}"));
        }
    }
}
