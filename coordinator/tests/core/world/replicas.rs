//! Replicas that backups are given.

use ramkeep_wire::{SegmentId, ServerId};

use super::World;
use super::log::{Log, Segment};
use super::servers::BOOT;

impl World {
    /// Gives `backups` replicas of a log of `master`: a closed segment and an open head after it.
    pub fn store_log(&mut self, master: ServerId, backups: &[ServerId]) {
        let [closed, head] = self.log_of(master);
        for backup in backups {
            let replicas = [closed.closed(), head.open(1, 1)];
            self.server(*backup).replicas.extend(replicas);
        }
    }

    /// `backup` has the last entry of the log's head, which the others lack.
    pub fn store_more(&mut self, master: ServerId, backup: ServerId) {
        let [_, head] = self.log_of(master);
        let mut replicas = self.server(backup).replicas.iter_mut();
        let own = replicas.find(|(info, _)| (info.master, info.segment) == (master, SegmentId(6)));
        *own.unwrap() = head.open(1, 0);
    }

    /// An empty log with the key of `master`.
    pub fn log(&self, master: ServerId) -> Log {
        let state = self.state();
        Log {
            cluster: state.constants().unwrap().cluster,
            master,
            key: state.servers().by_id(master).unwrap().key,
            boot: BOOT,
        }
    }

    fn log_of(&self, master: ServerId) -> [Segment; 2] {
        let log = self.log(master);
        let closed = log.segment(5, &[]).with(1);
        let head = log.segment(6, &[&closed]).with(2);
        [closed, head]
    }
}
