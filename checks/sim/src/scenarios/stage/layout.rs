//! A stage whose servers are both master and backup, each of its own size and in a named domain.

use ramkeep_wire::coordinator::Roles;
use ramkeep_wire::standby::RESTART_GRACE;

use super::{FRAMES, PARTITION, Played, REPLICAS, SEGMENT, ScenarioStage, add_scripted_client};
use crate::check::ledger::Ledger;
use crate::node::FrameDisk;
use crate::trace::Lines;
use crate::world::World;

/// One server of such a stage.
#[derive(Clone, Copy, Debug)]
pub(in crate::scenarios) struct ServerPlan {
    pub(in crate::scenarios) domain: char,
    pub(in crate::scenarios) frames: u32,
    /// The master's memory, in segments.
    pub(in crate::scenarios) segments: u64,
}

impl ServerPlan {
    /// A server of the usual size.
    pub(in crate::scenarios) fn in_domain(domain: char) -> Self {
        Self { domain, frames: FRAMES, segments: 60 }
    }
}

impl ScenarioStage {
    /// Each server has a tablet of the clients' table. `backups` has their machines in this order.
    pub(in crate::scenarios) fn of_servers(
        plans: &[ServerPlan],
        lines: Lines,
    ) -> Result<Self, String> {
        Self::laid_out(Self::world(REPLICAS, PARTITION, lines), 1, plans)
    }

    /// The same with three coordinators, and with degraded writes and standbys as they are by default.
    pub(in crate::scenarios) fn of_machines(
        plans: &[ServerPlan],
        disk: Option<FrameDisk>,
        lines: Lines,
    ) -> Result<Self, String> {
        let mut world = Self::world(REPLICAS, PARTITION, lines);
        world.may_degrade = true;
        world.standby_from = Some(0);
        world.restart_grace = RESTART_GRACE;
        world.frame_disks.extend(disk);
        world.ledger = disk.map(|_| Ledger::default());
        Self::laid_out(world, 3, plans)
    }

    fn laid_out(mut world: World, group: u32, plans: &[ServerPlan]) -> Result<Self, String> {
        let coordinators = world.add_coordinators(group);
        let mut stage = Self {
            master: world.machines.len(),
            world,
            coordinator: coordinators[0],
            coordinators,
            backups: Vec::new(),
            clients: Vec::new(),
        };
        stage.add_servers(plans)?;
        let client = add_scripted_client(&mut stage.world, 0);
        stage.clients.push(client);
        stage.until("the client knows its table", |stage| stage.table_of(client).is_some())?;
        stage.pass(300);
        Ok(stage)
    }

    /// Starts servers, and waits until their masters are ready.
    pub(in crate::scenarios) fn add_servers(&mut self, plans: &[ServerPlan]) -> Played {
        for plan in plans {
            self.world.domains = vec![plan.domain.to_string()];
            let memory = plan.segments * u64::from(SEGMENT);
            let machine = self.world.add_server(Roles::BOTH, plan.frames, memory);
            self.backups.push(machine);
        }
        self.until("the new servers are up", |stage| {
            let mut added = stage.backups.iter().rev().take(plans.len());
            stage.state().is_ok_and(|state| {
                added.all(|machine| state.eligible_masters().contains(&stage.server_of(*machine)))
            })
        })
    }
}
