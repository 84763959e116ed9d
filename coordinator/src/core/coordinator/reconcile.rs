//! Derives the leader's work from the replicated state: probes, fences, lease expiry and orders.

use ramkeep_wire::coordinator::Answer;
use ramkeep_wire::order::{Order, OrderCommand};
use ramkeep_wire::{Micros, ServerId};

use super::{Coordinator, LeaderState};
use crate::command::Command;
use crate::core::CoreOutput;
use crate::core::backoff::FailureCause;
use crate::core::effects::{LeaderEffect, Origin};
use crate::core::publishing::Publication;
use crate::core::tasks::OrderTask;
use crate::core::waiting::WaitOutcome;

impl Coordinator {
    /// Applies new decisions and does the work that is due. Every input ends here.
    pub(super) fn reconcile(&mut self) {
        self.drain_actions();
        if self.leads() {
            self.act();
        } else {
            self.advance_opening();
        }
        // The commands that were just proposed may be decided already.
        self.drain_actions();
    }

    fn act(&mut self) {
        for token in self.replacements.take_done(self.consensus.node()) {
            self.reply(token, Answer::Noted);
        }
        let Self { now, ref state, ref mut leader, .. } = *self;
        leader.planner.note_input(now, state.heartbeat_interval());
        let changes = state.recoveries().changes();
        let versions = Some((state.list_version(), state.map_version(), changes));
        // Every heartbeat ends here, so the servers are scanned only when the state has changed.
        if leader.followed != versions {
            leader.followed = versions;
            let crashed = leader.detector.follow(now, state);
            leader.reported.follow(state);
            leader.copies.follow(state);
            leader.checkups.follow(now, state);
            leader.cuts.follow(now, state, &mut leader.addresses);
            // After the detector, which knows the servers that lack the list.
            leader.tasks.follow(now, state, &leader.detector);
            leader.standbys.follow(state);
            self.recoveries.follow(now, state, crashed);
            self.dirty = true;
        }
        self.release_published();
        if self.dirty || self.leader.next_check.is_none_or(|at| at <= now) {
            self.run_due_work();
        }
    }

    fn run_due_work(&mut self) {
        self.dirty = true;
        // A creation that has waited for a name may go on to wait for a table that is served already.
        while std::mem::take(&mut self.dirty) {
            self.answer_waiting();
        }
        // Before the check, which would suspect a server whose answer this leader still holds.
        self.excuse_enlisting();
        self.check_liveness();
        self.run_checkups();
        self.check_cuts();
        for command in self.leader.retirement.poll(self.now, &self.state, &self.leader.copies) {
            self.propose(&command, Origin::Own);
        }
        let mut recorder = std::mem::take(&mut self.leader.size_recorder);
        if let Some(command) = recorder.poll(&self.view()) {
            self.propose(&command, Origin::Own);
        }
        self.leader.size_recorder = recorder;
        self.check_claims();
        self.fence();
        self.advance_recoveries();
        for client in self.leader.leases.take_due(self.now) {
            self.propose(&Command::ExpireClientLease { client }, Origin::Expire(client));
        }
        self.feed_mirrors();
        self.send_orders();
        self.advance_moves();
        // Each step above may have set a timer.
        self.leader.next_check = self.next_check();
        if !self.leader.detector.holds_crashes(self.now) {
            let node = self.consensus.node_mut();
            self.step_down.check(self.now, &self.leader.cuts, node);
            self.step_down.check_paths(self.now, &self.leader.checkups, node);
            self.step_down.check_journal(self.now, &self.leader.checkups, node);
        }
    }

    /// When the next timed work is due. A sign of life may postpone that work; the tick then does
    /// nothing.
    fn next_check(&self) -> Option<Micros> {
        let timers = [
            self.leader.detector.due(self.now, &self.state),
            self.leader.fences.due(),
            self.leader.tasks.due(),
            self.leader.publisher.due(),
            self.leader.cuts.due(),
            self.leader.checkups.due(),
            self.leader.moves.due(),
            self.leader.handbacks.due(&self.view()),
            Some(self.leader.planner.due()),
            self.leader.leases.due(),
            self.recoveries.due(),
            self.waiting.due(),
            self.claims.due(),
        ];
        timers.into_iter().flatten().min()
    }

    fn answer_waiting(&mut self) {
        let known = self.leader.detector.known_to_all(&self.state);
        for settled in self.waiting.settle(self.now, &self.state, known) {
            match settled {
                WaitOutcome::Answer(token, answer) => self.answer_settled(token, answer),
                WaitOutcome::Create(token, name, by) => self.create_table(token, name, by),
            }
        }
    }

    fn check_liveness(&mut self) {
        let lacks_coordinator = self.view().lacks_coordinator();
        let scarce = self.leader.checkups.disks.scarce_directories(&self.state);
        let (probed, dead) =
            self.leader.detector.check(self.now, &self.state, lacks_coordinator, &scarce);
        for server in probed {
            self.order(server, OrderCommand::Probe);
        }
        for server in dead {
            let cause = (!self.leader.detector.has_ended(server)).then_some(FailureCause::Silence);
            self.declare_crashed(server, cause);
        }
    }

    fn run_checkups(&mut self) {
        let LeaderState { checkups, detector, .. } = &mut self.leader;
        let effects = checkups.advance(self.now, &self.state, detector, self.consensus.node());
        self.execute(effects);
    }

    /// Checks the links and disks if that is due, ends probations, and takes out unfit servers.
    fn check_cuts(&mut self) {
        let LeaderState { cuts, detector, checkups, .. } = &mut self.leader;
        let Some(failing) = cuts.check(self.now, &self.state, detector, checkups) else {
            return;
        };
        checkups.clocks.agree(&self.state);
        for server in cuts.to_probe(self.now, detector) {
            self.order(server, OrderCommand::Probe);
        }
        for (server, verdict) in self.leader.cuts.judge_probation(&self.view(), &failing) {
            let LeaderState { cuts, addresses, .. } = &mut self.leader;
            if cuts.record_verdict(self.now, &self.state, addresses, server, verdict) {
                self.propose(&Command::EndProbation(server), Origin::Probation(server));
            }
        }
        let chosen = self.leader.cuts.choose_unfit(&self.view(), &failing);
        for (server, cause) in self.leader.cuts.take_out(&self.state, &self.leader.checkups, chosen)
        {
            self.leader.detector.set_declaring(server, true);
            self.declare_crashed(server, Some(cause));
        }
    }

    /// Proposes a crash. One with a `cause` counts against the server's address.
    pub(super) fn declare_crashed(&mut self, server: ServerId, cause: Option<FailureCause>) {
        if let Some(cause) = cause {
            self.leader.addresses.record_failure(self.now, &self.state, server, cause);
        }
        self.propose(&Command::DeclareCrashed { server }, Origin::Crash(server));
    }

    /// Enlists the claimants whose originals are declared crashed, and probes the other originals.
    fn check_claims(&mut self) {
        for claimant in self.claims.take(|original| self.state.live_server(original).is_err()) {
            self.admit(claimant);
        }
        let probes = self.claims.take_probes(self.now, self.ballot());
        self.outputs.extend(probes);
    }

    fn fence(&mut self) {
        // The view borrows all of `self`, so a feature is moved out while it changes.
        let mut fences = std::mem::take(&mut self.leader.fences);
        let due = fences.take_due(&self.view());
        self.leader.fences = fences;
        for server in due {
            self.propose(&Command::Fenced { server }, Origin::Fence(server));
        }
    }

    fn advance_recoveries(&mut self) {
        let mut recoveries = std::mem::take(&mut self.recoveries);
        let effects = recoveries.advance(&self.view());
        self.recoveries = recoveries;
        self.execute(effects);
    }

    fn advance_moves(&mut self) {
        let mut moves = std::mem::take(&mut self.leader.moves);
        let mut planner = std::mem::take(&mut self.leader.planner);
        let mut handbacks = std::mem::take(&mut self.leader.handbacks);
        let view = self.view();
        let mut effects = Vec::new();
        // The planner must hear of closed moves first, or it would plan with sizes from before them.
        for closed in moves.advance(&view, &mut effects) {
            planner.move_closed(&view, closed);
        }
        handbacks.advance(&view, &mut effects);
        if planner.due() <= self.now {
            self.leader.sizes.refresh(&self.state);
            planner.check(&self.view(), &mut effects);
        }
        self.leader.handbacks = handbacks;
        self.leader.moves = moves;
        self.leader.planner = planner;
        self.execute(effects);
    }

    fn send_orders(&mut self) {
        for (server, task) in self.leader.tasks.take_due(self.now) {
            let changes = match (task, self.leader.detector.known_to(server)) {
                (OrderTask::Update, Some(known)) => Some(self.list_changes(known)),
                _ => None,
            };
            let order = changes
                .map(OrderCommand::ChangeServers)
                .or_else(|| self.leader.tasks.order(&self.state, &self.recoveries, server, task));
            match order {
                Some(command) => self.order(server, command),
                None => self.leader.tasks.done(server, task),
            }
        }
    }

    pub(super) fn execute(&mut self, effects: Vec<LeaderEffect>) {
        for effect in effects {
            match effect {
                LeaderEffect::Order(server, command) => self.order(server, command),
                LeaderEffect::Propose(command, origin) => self.propose(&command, origin),
                LeaderEffect::Ask { server, token, request } => {
                    let found = self.state.live_server(server);
                    let addresses = found.map(|found| found.addresses.clone()).unwrap_or_default();
                    self.outputs.push_back(CoreOutput::Ask { server, addresses, token, request });
                }
            }
        }
    }

    /// Sends an order, as soon as the decisions that it reveals are published.
    pub(super) fn order(&mut self, server: ServerId, command: OrderCommand) {
        self.publish(Publication::Order(server, command));
    }

    pub(super) fn send_order(&mut self, server: ServerId, command: OrderCommand) {
        let Ok(found) = self.state.live_server(server) else {
            return;
        };
        let order = CoreOutput::Order {
            server,
            addresses: found.addresses.clone(),
            order: Order { ballot: self.ballot(), command },
        };
        self.outputs.push_back(order);
        self.leader.cuts.record(server, |links| links.ordered(self.now));
    }
}
