//! Scenarios in which clients have thousands of calls open, and masters save all results they may.

use std::time::Duration;

use ramkeep_coordinator::limits::IMAGE_AFTER;
use ramkeep_wire::coordinator::{Roles, Settings};

use super::stage::{REPLICAS, ensure};
use super::{Played, ScenarioStage};
use crate::history::Invocation;
use crate::network::Delays;
use crate::trace::Lines;
use crate::workload::client::ClientConfig;
use crate::workload::{ClientStep, Mix, Workload};
use crate::world::{World, WorldConfig};

/// Calls that all clients together keep open.
const OPEN_CALLS: usize = 2_000;
/// A master of this size saves a few more results than that.
const MEMORY: u64 = 6 << 20;
const MASTERS: usize = 4;
/// Microseconds that a message takes. A slow network keeps the number of calls small.
const DELAY: u64 = 4_000;
/// Milliseconds over which a rate is measured: ten round trips of a write, in which each log rolls
/// over about once.
const MEASURED: u64 = 40 * DELAY / 1_000;
/// Milliseconds after a recovery within which the rate must be back.
const SETTLED: u64 = 400;

/// *A master dies. Its open calls hold back the ack id, so younger calls fill the saved results of
/// the other masters. After the recovery, each result that is freed goes to a young call again.*
pub(super) fn window_of_one_client_moves_on_after_a_kill(lines: Lines) -> Played {
    rate_comes_back(1, lines, |stage| stage.kill(stage.master))
}

/// *The same with several clients, and a master that hangs.*
pub(super) fn windows_of_several_clients_move_on_after_a_pause(lines: Lines) -> Played {
    rate_comes_back(2, lines, |stage| {
        stage.pause(stage.master, Duration::from_secs(60));
    })
}

fn rate_comes_back(clients: u32, lines: Lines, fail: fn(&mut ScenarioStage)) -> Played {
    let mut load = DeepLoad { stage: stage_with(clients, lines)?, begun: 0 };
    load.run(MEASURED / 2);
    let before = load.run(MEASURED);
    ensure(before > OPEN_CALLS as u64, "the clients are busy")?;
    let lost = load.stage.master_id();
    fail(&mut load.stage);
    let is_recovered = |stage: &ScenarioStage| {
        let keeps_tablets = stage.state().is_ok_and(|state| {
            let record = state.tables().by_id(stage.table());
            record.is_some_and(|record| record.table.tablets.iter().any(|t| t.owner == lost))
        });
        !keeps_tablets && stage.is_served()
    };
    let recovers = (0..3_000).any(|_| {
        load.run(1);
        is_recovered(&load.stage)
    });
    ensure(recovers, "the master is recovered")?;
    load.run(SETTLED);
    let after = load.run(MEASURED);
    let rates = format!("{before} calls in {MEASURED} ms before the failure, and {after} after it");
    ensure(after * 10 >= before * 8, &rates)?;
    load.stage.until("all is answered", ScenarioStage::idle)?;
    ensure(load.stage.failed() == 0, "no call fails")?;
    load.stage.close()
}

/// Clients that begin an increment for each one that ends.
struct DeepLoad {
    stage: ScenarioStage,
    begun: usize,
}

impl DeepLoad {
    /// Keeps the calls open for this many milliseconds. Returns how many succeeded.
    fn run(&mut self, milliseconds: u64) -> u64 {
        let before = self.succeeded();
        for _ in 0..milliseconds {
            for client in self.stage.clients.clone() {
                let driver = self.stage.world.client(client);
                let open = driver.map_or(0, |driver| driver.in_flight());
                let lacking = OPEN_CALLS / self.stage.clients.len() - open;
                let steps = (0..lacking).map(|_| self.next_increment()).collect();
                self.stage.world.instruct_client(client, steps);
            }
            self.stage.pass(1);
        }
        self.succeeded() - before
    }

    /// Counters are used again, so that the history shows an increment that ran twice.
    fn next_increment(&mut self) -> ClientStep {
        self.begun += 1;
        let key = format!("n{}", self.begun % (2 * OPEN_CALLS));
        ClientStep::Key(key.into(), Invocation::Increment { by: 1 })
    }

    fn succeeded(&self) -> u64 {
        let clients = self.stage.clients.iter();
        let driver = clients.filter_map(|client| self.stage.world.client(*client));
        driver.map(|driver| driver.ended.1).sum()
    }
}

/// A cluster whose table is spread over all masters. The stage's master is the first of them.
fn stage_with(clients: u32, lines: Lines) -> Result<ScenarioStage, String> {
    let mut world = World::new(WorldConfig {
        seed: 1,
        settings: Settings {
            replicas: REPLICAS,
            lease_us: 100_000,
            backup_wait_us: 500_000,
            heartbeat_us: 50_000,
            suspect_us: 400_000,
            segment_size: 512 << 10,
        },
        delays: Delays { usual: (DELAY, DELAY + 1), late_per_mille: 0, late: (0, 0) },
        sync: vec![(500, 600)],
        partition_bytes: 1 << 30,
        image_after: IMAGE_AFTER,
        reconnect: Duration::from_millis(10),
        lines,
    });
    let coordinators = world.add_coordinators(1);
    let mut add = |master: bool, frames| {
        let backup = !master;
        world.add_server(Roles { master, backup }, frames, MEMORY)
    };
    let masters = [(); MASTERS].map(|()| add(true, 1));
    let backups = (0..3).map(|_| add(false, 64)).collect();
    let mut stage = ScenarioStage {
        world,
        coordinator: coordinators[0],
        coordinators,
        master: masters[0],
        backups,
        clients: Vec::new(),
    };
    stage.pass(2_000);
    for number in 0..clients {
        let config = ClientConfig {
            tables: 1,
            number,
            sessions: 1,
            deadline: Duration::from_secs(5),
            depth: OPEN_CALLS,
            think: 0,
        };
        let workload = Workload::new(stage.world.rng.fork(number.into()), number, Mix::NOTHING);
        stage.clients.push(stage.world.add_client(config, workload));
    }
    stage.pass(500);
    ensure(stage.is_served(), "the table is served")?;
    Ok(stage)
}
