//! A stage whose master has a standby.

use ramkeep_wire::coordinator::Roles;
use ramkeep_wire::standby::StandbyState;

use super::{FRAMES, PARTITION, Played, REPLICAS, SEGMENT, ScenarioStage, ensure};
use crate::check::ledger::Ledger;
use crate::inspect;
use crate::node::FrameDisk;
use crate::trace::Lines;

/// The cluster around a standby.
#[derive(Clone, Copy, Debug)]
pub(in crate::scenarios) struct StandbyPlan {
    pub(in crate::scenarios) replicas: u8,
    pub(in crate::scenarios) coordinators: u32,
    pub(in crate::scenarios) lease_us: u32,
    /// The standby's memory, in segments.
    pub(in crate::scenarios) segments: u64,
    pub(in crate::scenarios) disk: Option<FrameDisk>,
}

impl StandbyPlan {
    pub(in crate::scenarios) const USUAL: Self =
        Self { replicas: REPLICAS, coordinators: 1, lease_us: 50_000, segments: 60, disk: None };
}

impl ScenarioStage {
    /// A cluster with three backups, and the machine of one more server that has both roles. That one
    /// copies nothing that it adopts before [`Self::resume_copying`].
    pub(in crate::scenarios) fn with_standby(
        plan: StandbyPlan,
        lines: Lines,
    ) -> Result<(Self, usize), String> {
        let mut world = Self::world(plan.replicas, PARTITION, lines);
        world.config.settings.lease_us = plan.lease_us;
        world.standby_from = Some(0);
        world.frame_disks.extend(plan.disk);
        world.ledger = plan.disk.map(|_| Ledger::default());
        let mut stage = Self::within(world, plan.coordinators, 3, FRAMES)?;
        let standby = stage.add_standby(plan)?;
        Ok((stage, standby))
    }

    /// Adds a server with both roles, and runs until it is the master's standby.
    pub(in crate::scenarios) fn add_standby(&mut self, plan: StandbyPlan) -> Result<usize, String> {
        let memory = plan.segments * u64::from(SEGMENT);
        let standby = self.world.add_server(Roles::BOTH, FRAMES, memory);
        self.backups.push(standby);
        self.world.with_server(standby, |node, _| node.standing_by.stalls_copying = true);
        self.until("a standby is appointed", |stage| {
            matches!(stage.standby_state(), Some(StandbyState::Appointed(..)))
        })?;
        Ok(standby)
    }

    pub(in crate::scenarios) fn standby_state(&self) -> Option<StandbyState> {
        Some(self.world.master(self.master)?.failover_report(true).standby)
    }

    /// Closes the master's head, and runs until its standby has indexed every closed segment.
    pub(in crate::scenarios) fn until_followed(&mut self) -> Played {
        self.roll()?;
        self.pass(100);
        self.until("the standby has indexed the log", |stage| {
            matches!(stage.standby_state(), Some(StandbyState::Appointed(_, progress))
                if progress.behind == 0 && progress.readiness.is_some())
        })?;
        // The leader hears of that with the next heartbeat.
        self.pass(100);
        Ok(())
    }

    /// Kills the master, and runs until its standby serves from adopted segments.
    pub(in crate::scenarios) fn fail_over(&mut self, standby: usize) -> Played {
        self.kill_master();
        self.until_served_by(standby)?;
        ensure(self.is_adoption_decided(), "the standby has adopted the log")
    }

    pub(in crate::scenarios) fn is_adoption_decided(&self) -> bool {
        self.state().is_ok_and(|state| state.adoptions().next().is_some())
    }

    /// Lets a standby go on, and runs until its log names no adopted segments.
    pub(in crate::scenarios) fn resume_copying(&mut self, standby: usize) -> Played {
        self.world.with_server(standby, |node, _| node.standing_by.stalls_copying = false);
        self.until("all is copied", |stage| !inspect::is_adopting(&stage.world, standby))
    }
}
