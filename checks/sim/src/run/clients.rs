//! The clients of a run: permanent ones, and short-lived ones.

use std::time::Duration;

use ramkeep_wire::TableId;
use ramkeep_wire::data::RejectRules;

use crate::history::Invocation;
use crate::rng::Rng;
use crate::workload::client::ClientConfig;
use crate::workload::teller::Teller;
use crate::workload::{ClientStep, Mix, Workload};
use crate::world::World;

/// The percentage of busy short-lived clients that leave early.
const LEAVE_EARLY: u64 = 20;
/// The percentage of short-lived clients that leave without a close request.
const DIE: u64 = 40;
/// The deadline in runs that harm only coordinators. A new client must wait for them to return.
const LONG_DEADLINE: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct RunClients {
    rng: Rng,
    mix: Mix,
    short_lived: Vec<usize>,
    next: u32,
    /// The typical time between changes of short-lived clients, in microseconds.
    every: u64,
    has_long_deadline: bool,
    /// The longest times between two calls that a client chooses from, in microseconds.
    thinks: [u64; 2],
    /// Tables that they work on.
    tables: usize,
    /// A separate stream for tables, so that these draws do not shift the others.
    more: Rng,
    /// A stream for releases, and the percentage of clients that have the oldest.
    old: (Rng, u64),
    /// The stream for tellers, if clients have them.
    pub(super) tellers: Option<Rng>,
    /// Whether their transactions also write to a table that is dropped again and again.
    pub(super) keep_journal: bool,
}

impl RunClients {
    /// Draws the workload mix. Starts no clients yet.
    pub(super) fn new(mut rng: Rng, has_long_deadline: bool, mixed: bool) -> Self {
        let mut more = rng.fork(9);
        let mix = Mix {
            steps: 0,
            hot: rng.below(1..6),
            counters: rng.below(1..3),
            longest: *rng.choose(&[20, 200, 1_500]),
            scans_per_mille: *rng.choose(&[0, 10, 30]),
            many_per_mille: *rng.choose(&[(30, 3), (100, 6), (150, 30)]),
            cancels_per_mille: *rng.choose(&[1, 3, 10]),
            held_per_mille: *rng.choose(&[5, 30]),
            expiring_per_mille: *rng.fork(10).choose(&[50, 150, 300]),
            has_variants: *rng.fork(11).choose(&[false, true]),
        };
        Self {
            mix,
            short_lived: Vec::new(),
            next: 0,
            every: *rng.choose(&[60_000, 300_000]),
            has_long_deadline,
            thinks: [500, 10_000],
            tables: *more.choose(&[1, 1, 2, 5]),
            more,
            tellers: None,
            keep_journal: false,
            old: (rng.fork(12), if mixed { 40 } else { 0 }),
            rng,
        }
    }

    /// Leaves out what the checkers cannot check after a loss: deadlines, and restored versions.
    pub(super) fn expect_losses(&mut self) {
        self.mix.expiring_per_mille = 0;
        self.mix.has_variants = false;
    }

    /// Spreads the usual amount of work over a long run, in one table.
    pub(super) fn spread_out(&mut self) {
        self.thinks = [20_000, 100_000];
        self.every = 1_000_000;
        self.tables = 1;
    }

    /// Starts a quick client without work of its own, for the last calls. Returns its machine.
    pub(super) fn start_reader(&mut self, world: &mut World) -> usize {
        self.thinks = [500; 2];
        self.has_long_deadline = true;
        self.start_one(world, 0)
    }

    /// Starts all clients. Returns their machines, permanent clients first.
    pub(super) fn start_all(&mut self, world: &mut World) -> Vec<usize> {
        let steps = self.rng.below(50..500);
        let stay: Vec<_> =
            (0..self.rng.below(2..5)).map(|_| self.start_one(world, steps)).collect();
        let short_lived = match self.rng.percent(10) {
            true => self.rng.below(6..12),
            false => self.rng.below(1..4),
        };
        self.short_lived = (0..short_lived)
            .map(|_| {
                let steps = self.rng.below(2..20);
                self.start_one(world, steps)
            })
            .collect();
        stay.iter().chain(&self.short_lived).copied().collect()
    }

    fn start_one(&mut self, world: &mut World, steps: u64) -> usize {
        let (config, workload) = self.draw_client(world, steps);
        let machine = world.add_client(config, workload);
        self.add_teller(world, machine, steps / 2);
        machine
    }

    fn add_teller(&mut self, world: &mut World, machine: usize, jobs: u64) {
        if let Some(rng) = &self.tellers {
            let new = Teller::new(rng.fork(self.next.into()), jobs, self.keep_journal);
            world.change_client(machine, |client| client.teller = Some(new));
        }
    }

    fn draw_client(&mut self, world: &mut World, steps: u64) -> (ClientConfig, Workload) {
        world.releases.draw(&mut self.old.0, self.old.1);
        let number = self.next;
        self.next += 1;
        let deadline =
            *self.rng.choose(&[Duration::from_millis(500), Duration::from_secs(3), LONG_DEADLINE]);
        let config = ClientConfig {
            number,
            tables: self.tables,
            sessions: *self.rng.choose(&[1, 1, 2, 3]),
            deadline: if self.has_long_deadline { LONG_DEADLINE } else { deadline },
            depth: *self.rng.choose(&[1, 2, 8]),
            think: *self.rng.choose(&self.thinks),
        };
        let steps = steps as usize;
        let mix = Mix { steps, ..self.mix };
        let rng = self.rng.fork(100 + u64::from(number));
        (config, Workload::new(rng, number, mix))
    }

    /// Makes random clients use the tables that admins have created and will drop.
    pub(super) fn fill(&mut self, world: &mut World, clients: &[usize], admins: &[usize]) {
        for admin in admins {
            let table = world.admin(*admin).and_then(|admin| admin.table());
            let client = *self.more.choose(clients);
            let process = world.machines[client].process;
            let (Some(table), Some(_)) = (table, process) else {
                continue;
            };
            let writes: Vec<_> = (0..self.more.below(0..8)).map(|_| self.one_in(table)).collect();
            world.instruct_client(client, writes);
        }
    }

    fn one_in(&mut self, table: TableId) -> ClientStep {
        let key = format!("doomed{}", self.more.below(0..20)).into_bytes();
        let action = match self.more.percent(70) {
            true => Invocation::Write {
                value: vec![b'-'; self.more.below(8..self.mix.longest + 9) as usize + 1],
                rules: RejectRules::default(),
            },
            false => Invocation::Read,
        };
        ClientStep::Doomed((table, key), action)
    }

    /// Replaces some short-lived clients with new ones. Returns the time until the next call.
    pub(super) fn replace_short_lived(&mut self, world: &mut World) -> Duration {
        for machine in self.short_lived.clone() {
            let done = world.client(machine).is_none_or(|driver| driver.is_idle());
            if done || self.rng.percent(LEAVE_EARLY) {
                let steps = self.rng.below(2..20);
                let (config, workload) = self.draw_client(world, steps);
                let closes_lease = !self.rng.percent(DIE);
                world.replace_client(machine, closes_lease, config, workload);
                self.add_teller(world, machine, 5 * steps);
            }
        }
        self.rng.micros(self.every / 2..self.every * 2)
    }
}
