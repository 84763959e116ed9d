//! Calls the `check_invariants` of masters, backups and coordinators. A violation panics, which is a finding.
//!
//! # Invariants
//! 1. The checks change nothing and draw nothing, so a run is the same without them.
//! 2. They are off while a fault is planted. That fault tests a checker of the cluster's behaviour,
//!    and an earlier assert would hide that this checker misses it.

use super::World;
use crate::network::ProcessId;
use crate::node::SimNode;

/// The minimum number of a process's events between two checks. A check costs as much as a few events.
const CHECK_INTERVAL: u64 = 256;

impl World {
    /// Counts an event of `process`, and checks its state if that is due. The interval grows with
    /// the state that a check scans.
    pub(super) fn check_invariants(&mut self, process: ProcessId) {
        let Some(running) = self.processes.get_mut(&process) else {
            return;
        };
        running.events_until_check = running.events_until_check.saturating_sub(1);
        if running.events_until_check > 0 || self.has_planted_fault {
            return;
        }
        let size = match &running.node {
            SimNode::Server(node) => {
                node.backup().inspect(|backup| backup.check_invariants());
                node.master().map_or(0, |master| {
                    master.check_invariants();
                    master.store().stats().objects
                })
            }
            SimNode::Coordinator(node) => {
                node.core().state().check_invariants();
                node.core().node().check_invariants();
                self.machines.len() as u64
            }
            _ => 0,
        };
        running.events_until_check = CHECK_INTERVAL.max(size);
    }
}
