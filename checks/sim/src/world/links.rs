//! A cluster on links with bandwidth and delay, laid out and timed as a user's would be.

use std::time::Duration;

use ramkeep_backup::DiskOptions;
use ramkeep_coordinator::limits::{IMAGE_AFTER, PARTITION_BYTES};
use ramkeep_server::core::RECONNECT_DELAY;
use ramkeep_wire::coordinator::{Roles, ServerState, Settings};

use super::{Death, World, WorldConfig};
use crate::network::{Delays, HostLinks, LinkShape};
use crate::node::FrameDisk;
use crate::trace::Lines;

/// The coordinators, each on the host of one of the first servers.
const COORDINATORS: u32 = 3;
/// How long the servers of a new cluster may take to be up.
const BOOT_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// A world without machines, on links of this shape. Its timeouts are the defaults of `ramkeep`.
    #[must_use]
    pub fn on_links(seed: u64, shape: LinkShape, segment_size: u32, lines: Lines) -> Self {
        let mut world = Self::new(WorldConfig {
            seed,
            settings: Settings {
                replicas: 2,
                lease_us: 200_000,
                backup_wait_us: 2_000_000,
                heartbeat_us: 100_000,
                suspect_us: 500_000,
                segment_size,
            },
            delays: Delays { late_per_mille: 0, ..Delays::default() },
            sync: vec![(500, 2_000)],
            partition_bytes: PARTITION_BYTES,
            image_after: IMAGE_AFTER,
            reconnect: RECONNECT_DELAY,
            lines,
        });
        world.network.links = Some(HostLinks::new(shape));
        world
    }

    /// The links of a world that [`Self::on_links`] has made.
    pub fn links(&mut self) -> &mut HostLinks {
        self.network.links.as_mut().expect("the world is on links")
    }

    /// Starts the coordinators and a server for each of `roles`, and runs until all are up. Returns
    /// the servers' machines.
    pub fn boot_on_links(&mut self, roles: &[Roles], frames: u32, memory: u64) -> Vec<usize> {
        let coordinators = self.add_coordinators(COORDINATORS);
        let servers =
            Vec::from_iter(roles.iter().map(|role| self.add_server(*role, frames, memory)));
        for (coordinator, server) in coordinators.into_iter().zip(&servers) {
            self.links().put_on(coordinator, *server);
        }
        let end = self.events.now() + BOOT_TIMEOUT;
        while self.servers_up() < servers.len() {
            if self.events.now() > end || self.step().is_none() {
                self.violations.push(format!("not all servers are up after {BOOT_TIMEOUT:?}"));
                break;
            }
        }
        servers
    }

    /// The machine of the server that shares its host with the leader.
    #[must_use]
    pub fn leaders_host(&self) -> Option<usize> {
        Some(self.network.links.as_ref()?.host(self.leader()?))
    }

    /// Puts the frames of later servers on disks, and lets a new cluster write with a single backup.
    pub fn use_disks_and_degrade(&mut self, sync_every: Duration) {
        let options = DiskOptions { sync_every, ..DiskOptions::default() };
        self.frame_disks = vec![FrameDisk {
            options,
            latency: (300, 2_000),
            rate: 100 << 20,
            slow_per_mille: 0,
            trouble: None,
        }];
        self.may_degrade = true;
    }

    /// The machine of the coordinator that shares its host with a server.
    #[must_use]
    pub fn coordinator_beside(&self, server: usize) -> Option<usize> {
        let links = self.network.links.as_ref()?;
        self.coordinator_machines().find(|machine| links.host(*machine) == server)
    }

    /// Ends a server and the coordinator beside it.
    pub fn destroy_host(&mut self, server: usize, death: Death) {
        for machine in self.coordinator_beside(server).into_iter().chain([server]) {
            if let Some(process) = self.machines[machine].process {
                self.kill(process, death);
            }
        }
    }

    /// Makes the wall clocks of all machines so far differ by half as much.
    pub fn tighten_clocks(&mut self) {
        self.machines.iter_mut().for_each(|machine| machine.clock.is_precise = true);
    }

    /// Sets a machine's wall clock this many microseconds ahead.
    pub fn set_clock_error(&mut self, machine: usize, error_us: i64) {
        self.machines[machine].clock.error_us = error_us;
    }

    pub(crate) fn servers_up(&self) -> usize {
        self.group.state().map_or(0, |state| {
            state.servers().iter().filter(|(_, server)| server.state == ServerState::Up).count()
        })
    }
}
