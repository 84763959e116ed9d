//! Scenario steps for frames on disks: stalls, blackouts, and the return of the power.

use std::time::Duration;

use ramkeep_backup::DiskOptions;
use ramkeep_wire::coordinator::{PowerLoss, Request};

use super::{FRAMES, Played, ScenarioStage, ensure};
use crate::check::ledger::Ledger;
use crate::node::{DiskTrouble, FrameDisk};
use crate::trace::Lines;

/// A fast disk, whose server syncs within this many milliseconds.
pub(in crate::scenarios) fn disk(sync_every: u64) -> FrameDisk {
    FrameDisk {
        options: DiskOptions {
            sync_every: Duration::from_millis(sync_every),
            ..DiskOptions::default()
        },
        latency: (500, 600),
        rate: 100 << 20,
        slow_per_mille: 0,
        trouble: None,
    }
}

impl ScenarioStage {
    /// A cluster whose backups each have such a disk. Every master gets a part of a crashed log.
    pub fn on_disks(
        disk: FrameDisk,
        replicas: u8,
        backups: usize,
        lines: Lines,
    ) -> Result<Self, String> {
        let mut world = Self::world(replicas, 1, lines);
        world.frame_disks = vec![disk];
        world.ledger = Some(Ledger::default());
        Self::within(world, 1, backups, FRAMES)
    }

    /// A master with memory for `segments` segments of `size` bytes, whose cleaner keeps to its share of time. Its two
    /// backups have such disks.
    pub fn with_large_master(
        disk: FrameDisk,
        size: u32,
        segments: u64,
        lines: Lines,
    ) -> Result<Self, String> {
        let mut world = Self::world(2, 1, lines);
        world.config.settings.segment_size = size;
        world.frame_disks = vec![disk];
        let mut stage = Self::with_memory(world, 1, 2, FRAMES, segments * u64::from(size))?;
        stage.world.with_server(stage.master, |node, _| node.clean_within_share());
        Ok(stage)
    }

    /// From now on, no sync ends on these machines. All other disks work.
    pub fn stall_only(&mut self, machines: &[usize]) {
        for backup in self.backups.clone() {
            let trouble = machines.contains(&backup).then_some(DiskTrouble::StallsSyncs);
            self.world.change_disk(backup, |disk| disk.trouble = trouble);
        }
    }

    /// From now on, no sync ends.
    pub fn stall_all(&mut self) {
        self.stall_only(&self.backups.clone());
    }

    /// Runs until the disks have all that the running backups have.
    pub fn until_synced(&mut self) -> Played {
        self.until("the disks have everything", |stage| {
            let mut backups = stage.backups.iter().filter_map(|m| stage.world.backup(*m));
            backups.all(|backup| backup.is_synced())
        })
    }

    fn cluster(&self) -> Vec<usize> {
        let servers = self.world.server_machines();
        self.coordinators.iter().copied().chain(servers).collect()
    }

    /// All machines lose power. Disks keep about this percentage of the unsynced sectors.
    pub fn blackout(&mut self, percent: u64) {
        for machine in self.cluster() {
            self.world.cut_power_keeping(machine, percent);
        }
        self.stall_only(&[]);
    }

    /// Starts all machines but these.
    pub fn power_on_without(&mut self, away: &[usize]) {
        for machine in self.cluster().into_iter().filter(|m| !away.contains(m)) {
            self.world.start(machine);
        }
    }

    /// What the leader offers to give up.
    #[must_use]
    pub fn power_losses(&self) -> Vec<PowerLoss> {
        let leader = self.world.leader().and_then(|m| self.world.coordinator(m));
        leader.map_or_else(Vec::new, |leader| leader.core().power_losses())
    }

    pub(in crate::scenarios) fn is_served_by_live_masters(&self) -> bool {
        let lives = |owner| self.world.server_machines().any(|m| self.server_of(m) == owner);
        self.is_served() && self.tablets(|tablet| lives(tablet.owner))
    }

    /// Starts all machines, and accepts power losses until all is served. Returns whether it had to.
    pub fn comes_back(&mut self) -> Result<bool, String> {
        self.power_on_without(&[]);
        let mut has_accepted = false;
        loop {
            self.until("the cluster serves, or names a power loss", |stage| {
                stage.is_served_by_live_masters() || !stage.power_losses().is_empty()
            })?;
            let Some(loss) = self.power_losses().pop() else {
                return Ok(has_accepted);
            };
            self.ask(Request::AcceptLoss(loss.accept))?;
            self.pass(100);
            has_accepted = true;
        }
    }

    /// Starts all machines, and checks that all is served without an operator.
    pub fn comes_back_unasked(&mut self) -> Played {
        ensure(!self.comes_back()?, "no loss is to be accepted")
    }
}
