//! Checks a master's right to answer (rule `reads-need-lease`), using true time and a view of all processes.
//!
//! # Invariants
//! 1. When a master sends a reply that appended nothing, no other master can have the right to
//!    serve that data. No backup would show a recovery a valid head of its log, and the
//!    coordinators do not consider it fenced.

use ramkeep_backup::{Backup, MemoryStore};
use ramkeep_coordinator::State;
use ramkeep_wire::backup::{BackupRequest, BackupResponse, ReplicaInfo};
use ramkeep_wire::{Micros, Party, ServerId};

use crate::inspect;
use crate::network::ProcessId;
use crate::node::SimNode;
use crate::world::World;

impl World {
    /// Collects a server's violations, and checks its right to answer the reads that it just
    /// answered.
    pub(crate) fn check_answers(&mut self, process: ProcessId) {
        let Some(SimNode::Server(node)) = self.node_mut(process) else {
            return;
        };
        let answered_lookup = node.watch.take_answered_lookup();
        let violations = node.watch.take_violations();
        let master = node.server();
        self.violations.extend(violations);
        if !answered_lookup {
            return;
        }
        if let Some(why) = self.lease_violation(master) {
            let now = self.events.now().0 as f64 / 1000.0;
            self.violations.push(format!(
                "{master:?} answered a read without the right to: {why} (at {now:.3} ms)"
            ));
        }
    }

    /// Why this master must not answer now, if so.
    fn lease_violation(&self, master: ServerId) -> Option<String> {
        let state = inspect::recorded(self)?;
        let found = state.servers().by_id(master);
        if found.is_none_or(|server| server.fenced) && !self.has_zombie_backups(&state) {
            return Some("the coordinators consider it fenced".into());
        }
        let mut record = None;
        for machine in self.server_machines() {
            let now = self.shown(machine);
            let boot = self.boot(machine);
            let shown = match self.backup(machine) {
                Some(mut backup) if backup.has_fenced(master) => shown(&mut backup, now, master),
                _ => continue,
            };
            if shown.is_empty() {
                continue;
            }
            let record = record.get_or_insert_with(|| inspect::master_record(&state, master));
            let record = record.as_ref()?;
            let counts = |info: &&ReplicaInfo| info.boot == boot && record.accepts_head(info);
            if let Some(head) = shown.iter().find(counts) {
                return Some(format!(
                    "machine {machine} would show {:?} of {:?} as a head",
                    head.segment, head.epoch
                ));
            }
        }
        None
    }

    /// Whether a backup that was declared crashed still runs. It grants leases that the
    /// coordinators cannot know of, because they hear only living backups. A recovery asks the
    /// backups directly.
    fn has_zombie_backups(&self, state: &State) -> bool {
        let servers = state.servers();
        self.server_machines().any(|machine| {
            self.server(machine).is_some_and(|node| {
                let found = servers.by_id(node.server());
                node.backup().is_some() && !node.stopped() && found.is_none_or(|s| s.is_crashed())
            })
        })
    }
}

/// The inventory that a recovery would get now.
fn shown(backup: &mut Backup<MemoryStore>, now: Micros, master: ServerId) -> Vec<ReplicaInfo> {
    let after = None;
    let request = BackupRequest::Inventory { master, after };
    match backup.handle_request(now, Party::NONE, request).response {
        BackupResponse::Inventory(page) => page,
        _ => Vec::new(),
    }
}
