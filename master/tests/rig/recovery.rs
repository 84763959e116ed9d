//! Drives the recoveries of a rig's master, as a server's threads do.

use std::collections::VecDeque;

use ramkeep_master::recovery::{FetchRequest, RecoveryId, Replayer, ReplayerStatus};
use ramkeep_wire::Micros;
use ramkeep_wire::backup::BackupRequest;
use ramkeep_wire::coordinator::{ServerList, ServerState};
use ramkeep_wire::order::{Estimate, OrderReply, RecoveryOrder};

use super::{OWNER, Rig, all_is_durable, make_durable, server_list};

/// The replayers and fetches of a rig, and what tests observe of them.
#[derive(Default)]
pub(crate) struct Replays {
    /// What is appended becomes durable when the log rolls over only.
    pub(crate) is_durable_late: bool,
    /// The test runs the cleaner itself.
    pub(crate) is_cleaned_by_test: bool,
    /// What the orders say of their size.
    pub(crate) estimate: Option<Estimate>,
    pub(crate) max_in_flight: usize,
    /// How often a replay waited for what was appended.
    pub(crate) waited: usize,
    /// How often a replay waited for the cleaner.
    pub(crate) waited_for_cleaner: usize,
    pub(crate) fetched_bytes: u64,
    replayers: Vec<(RecoveryId, Option<Replayer>)>,
    /// Requests whose answer is on its way.
    asked: VecDeque<FetchRequest>,
}

impl Rig {
    pub(crate) fn list(&self) -> ServerList {
        let living = self.backups.keys().map(|server| (server.0, ServerState::Up));
        server_list(1, &Vec::from_iter([(OWNER.0, ServerState::Crashed)].into_iter().chain(living)))
    }

    pub(crate) fn order(&mut self, order: &RecoveryOrder) -> OrderReply {
        let list = self.list();
        self.master.recoveries().handle_order(
            self.store(),
            order.clone(),
            self.replays.estimate,
            &list,
        )
    }

    /// How many replays were begun.
    pub(crate) fn begun(&self) -> usize {
        self.replays.replayers.len()
    }

    /// Drives everything until nothing moves without time passing.
    pub(crate) fn settle(&mut self) {
        self.drive(usize::MAX);
    }

    /// Drives everything, but not far.
    pub(crate) fn settle_a_little(&mut self) {
        self.drive(8);
    }

    fn drive(&mut self, turns: usize) {
        for _ in 0..turns {
            let mut moved = false;
            while let Some((id, replayer)) = self.master.recoveries().poll_started() {
                self.replays.replayers.push((id, Some(replayer)));
            }
            while let Some(ask) = self.master.recoveries().poll_backup_request(self.now) {
                if let BackupRequest::Fetch { length, .. } = ask.request {
                    self.replays.fetched_bytes += u64::from(length);
                }
                self.replays.asked.push_back(ask);
            }
            self.replays.max_in_flight = self.replays.max_in_flight.max(self.replays.asked.len());
            if let Some(ask) = self.replays.asked.pop_front() {
                let backup = self.backups.get(&ask.to);
                let answer = backup.and_then(|backup| backup.answer(self.now, &ask.request));
                self.master.recoveries().handle_answer(self.now, ask.id, answer);
                moved = true;
            }
            for at in 0..self.replays.replayers.len() {
                moved |= self.step(at);
            }
            if !moved {
                return;
            }
        }
    }

    fn step(&mut self, at: usize) -> bool {
        let (id, Some(replayer)) = &mut self.replays.replayers[at] else {
            return false;
        };
        match replayer.drive(self.now, *id, self.master.store(), || self.master.recoveries()) {
            ReplayerStatus::Worked | ReplayerStatus::Reported => {}
            ReplayerStatus::WaitsForBackups => {
                self.replays.waited += 1;
                self.catch_up();
            }
            ReplayerStatus::WaitsForCleaner => {
                self.replays.waited_for_cleaner += 1;
                self.catch_up();
                return !self.replays.is_cleaned_by_test;
            }
            ReplayerStatus::WaitsForSegments => return false,
            ReplayerStatus::Ended => self.replays.replayers[at].1 = None,
            ReplayerStatus::Finished(_) => {
                self.replays.replayers[at].1 = None;
                if !self.replays.is_durable_late {
                    self.catch_up();
                }
            }
        }
        true
    }

    /// Does the work of the backups, and that of the cleaner unless the test does it.
    fn catch_up(&self) {
        if self.replays.is_cleaned_by_test {
            all_is_durable(self.store());
        } else {
            make_durable(self.store());
        }
    }

    /// Gives the order until it is done or refused, for ten seconds at most.
    pub(crate) fn recover(&mut self, order: &RecoveryOrder) -> OrderReply {
        for _ in 0..1_000 {
            let reply = self.order(order);
            if !matches!(reply, OrderReply::Recovering { .. }) {
                return reply;
            }
            self.settle();
            self.now = Micros(self.now.0 + 10_000);
        }
        panic!("it takes for ever");
    }

    /// Removes the objects of all attempts that have ended.
    pub(crate) fn sweep(&self) {
        while self.store().sweep(64) {}
    }
}
