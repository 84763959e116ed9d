//! Runs on three or four hosts, which fail as a whole. Each is a failure domain with one or two servers,
//! and three have a coordinator.
//!
//! # Limits
//! - No backup lies or is damaged in these runs, because a single copy tolerates neither.

use std::time::Duration;

use ramkeep_coordinator::state::State;
use ramkeep_wire::coordinator::Roles;

use super::setup::INDEX;
use super::{FRAMES, Run, SEGMENTS};
use crate::faults::{self, Fault};
use crate::inspect;
use crate::node::SimNode;
use crate::rng::Rng;
use crate::schedule::DriverStep;
use crate::world::World;

/// The numbers of hosts, and of servers on each. One loss degrades only the first layout.
const LAYOUTS: [(usize, usize); 6] = [(3, 1), (3, 1), (3, 1), (3, 1), (3, 2), (4, 1)];
/// The operations that a client gets at each loss.
const STEPS_PER_LOSS: usize = 80;

/// Starts the coordinators and the servers. With `mixed`, most are old. Returns the frames of each backup.
pub(super) fn add_hosts(rng: &mut Rng, world: &mut World, mixed: bool) -> u32 {
    let (hosts, servers) = *rng.choose(&LAYOUTS);
    world.domains = (0..hosts).map(|host| format!("host{host}")).collect();
    world.may_degrade = true;
    world.restart_grace = Duration::from_millis(*rng.choose(&[0, 500, 3_000]));
    if mixed {
        world.releases.begin_old();
    }
    world.add_coordinators(3);
    let memory =
        INDEX + *rng.choose(&[SEGMENTS, 24]) * u64::from(world.config.settings.segment_size);
    for _ in 0..hosts * servers {
        world.releases.draw(rng, if mixed { 70 } else { 0 });
        world.add_server(Roles::BOTH, FRAMES, memory);
    }
    FRAMES
}

/// Whether a head takes writes with fewer than k backups.
pub(super) fn is_degraded(state: &State) -> bool {
    state.constants().is_some_and(|all| state.min_replicas() < all.settings.replicas)
        && state
            .servers()
            .iter()
            .any(|(id, server)| server.is_ready_master() && inspect::shortfall(state, id) > 0)
}

impl Run {
    /// Makes a host fail while clients work, and schedules the next loss. That may come before the return.
    pub(super) fn lose_host(&mut self) {
        let world = &mut self.world;
        faults::record_recovered(world);
        self.faults.inject(world, Fault::SetMinimum);
        self.faults.inject(world, Fault::LoseHost);
        let process = world.machines[self.clients[0]].process;
        world.with(process.expect("the first client stays"), |node, context| {
            if let SimNode::Client(node) = node {
                node.driver.workload_mut().go_on(STEPS_PER_LOSS);
                node.drive(context);
            }
        });
        let next = world.events.now() + world.rng.micros(500_000..4_000_000);
        world.schedule(next, DriverStep::LoseHost);
    }
}
