//! Handles the actions of the Paxos node: starts and stops leading, applies and answers decided
//! commands, and saves images of the state.

use paxos::{Action, Entry, Record, Slot, Snapshot};
use ramkeep_wire::ProtocolVersion;
use ramkeep_wire::coordinator::{AcceptedLoss, Answer, Refused};

use super::{Coordinator, LeaderState};
use crate::command::{Applied, Command, CommandOutcome, Principal};
use crate::consensus::{self, Unreadable, time};
use crate::core::audit::describe_loss;
use crate::core::effects::Origin;
use crate::core::leases::LeaseTimers;
use crate::core::moves::placement;
use crate::core::opening::{check_settled, is_unopened};
use crate::core::publishing::Publication;
use crate::core::waiting::WaitCondition;
use crate::core::{CoreOutput, DiskJob};
use crate::limits::EMPTY_DECISION_BYTES;
use crate::state::State;

impl Coordinator {
    /// Handles all pending actions of the Paxos node. Stops for good at unreadable data.
    pub(super) fn drain_actions(&mut self) {
        while !self.stopped
            && let Some(action) = self.consensus.node_mut().poll_action()
        {
            if let Err(unreadable) = self.handle_action(action) {
                self.stopped = true;
                self.outputs.push_back(CoreOutput::Stop(unreadable));
            }
        }
    }

    fn handle_action(&mut self, action: Action) -> Result<(), Unreadable> {
        match action {
            Action::Send(message) => {
                let addresses = self.node().addresses_of(message.to);
                let addresses = addresses.into_iter().map(str::to_owned).collect();
                self.outputs.push_back(CoreOutput::Send { addresses, message });
            }
            Action::Persist { seq, records } => {
                self.persist(seq, None, records);
                planted::hook!(ANSWER_BEFORE_SYNC => self.consensus.node_mut().handle_persisted(time(self.now), seq));
            }
            Action::SaveSnapshot { seq, snapshot, records } => {
                self.persist(seq, Some(snapshot), records);
            }
            Action::Restore(snapshot) => {
                let slot = snapshot.slot.0;
                let newest = self.config.newest;
                let read = State::from_bytes(&snapshot.state, newest);
                self.state = read.map_err(|why| Unreadable { slot, why: why.0 })?;
                self.replacements.reconfigured(snapshot.slot);
                self.applied = snapshot.slot;
                // An image does not say which of its commands were binding, so assume that the last
                // was.
                self.last_binding = snapshot.slot;
                self.unsaved = 0;
            }
            Action::Apply { slot, entry, tokens } => self.apply(slot, entry, tokens)?,
            // This peer answers requests once its `Lead` command is applied.
            Action::Leads(ballot) => {
                self.propose(&Command::Lead { ballot: consensus::ballot(ballot) }, Origin::Own);
            }
            Action::Deposed => self.handle_deposed(),
            Action::Lost { token, .. } => {
                if let Some(origin) = self.consensus.take_origin(token) {
                    self.lost(&origin);
                }
            }
            Action::Removed => self.outputs.push_back(CoreOutput::Removed),
        }
        Ok(())
    }

    fn persist(&mut self, seq: u64, snapshot: Option<Snapshot>, records: Vec<Record>) {
        self.backlog.add(seq, &records);
        self.outputs.push_back(CoreOutput::Persist(DiskJob { seq, snapshot, records }));
    }

    fn apply(&mut self, slot: Slot, entry: Entry, tokens: Vec<u64>) -> Result<(), Unreadable> {
        self.applied = slot;
        self.leader.publisher.append(slot, &entry);
        match entry {
            Entry::Noop => {}
            Entry::Reconfigure(_) => self.replacements.reconfigured(slot),
            Entry::Commands(commands) => {
                let newest = self.config.newest;
                for (command, origin) in self.consensus.decode(slot.0, &commands, tokens, newest)? {
                    planted::hook!(APPLY_BY_BUILD if newest > ProtocolVersion::OLDEST => self.state.diverge_placement(&command));
                    let outcome = self.state.apply(&command);
                    // Bind before the outcome is handled, so that its answer waits for this slot.
                    if command.is_binding() {
                        self.last_binding = slot;
                        self.bind();
                    }
                    // This command is far smaller than its record. Counting only its own bytes would
                    // let the journal of an idle cluster grow large.
                    if matches!(command, Command::CheckJournals) {
                        self.unsaved += EMPTY_DECISION_BYTES;
                    }
                    self.led(&command);
                    if let Some(origin) = origin {
                        self.decided(&command, origin, outcome);
                    }
                }
                self.unsaved += commands.iter().map(|bytes| bytes.len()).sum::<usize>();
            }
        }
        if self.unsaved >= self.image_after {
            self.unsaved = 0;
            let state = self.image().into();
            self.consensus.node_mut().save_snapshot(slot, state);
        }
        self.dirty = true;
        Ok(())
    }

    /// The state in the format of the cluster version.
    fn image(&self) -> Vec<u8> {
        planted::hook!(SNAPSHOT_BEFORE_RAISE if self.config.newest > ProtocolVersion::OLDEST => return ramkeep_wire::postcards::encode(&(self.config.newest, &self.state)));
        self.state.to_bytes()
    }

    /// After this peer's own `Lead`, starts answering requests and restarts all timers. If there is
    /// no cluster, the leader first makes one. If the cluster's version is too low, it first opens the cluster.
    /// Both wait for the `Lead`, because only then does the leader know the whole state. The old members of an
    /// existing cluster could not read a new build's bootstrap (rule `decide-by-cluster-version`).
    fn led(&mut self, command: &Command) {
        let ballot = self.state.ballot();
        let begins = match command {
            Command::Lead { ballot: led } => *led == ballot,
            Command::BootstrapAt { .. } | Command::BootstrapWithMinimum { .. } => {
                self.leader.ballot.is_none() && self.state.constants().is_some()
            }
            Command::RaiseVersion { .. } => {
                self.leader.ballot.is_none() && !is_unopened(&self.state)
            }
            _ => false,
        };
        // The command may be another leader's, or one that a restart replays from the journal.
        if !begins || self.consensus.leads() != Some(ballot) {
            return;
        }
        if self.state.constants().is_none() {
            let bootstrap = self.peer_versions.bootstrap(
                &self.config,
                self.policy.min_replicas,
                &mut self.entropy,
            );
            return self.propose(&bootstrap, Origin::Own);
        }
        if let Err(why) = check_settled(&self.state) {
            return self.end_unopened(why);
        }
        if is_unopened(&self.state) {
            return self.begin_opening();
        }
        self.reset_leader_state();
        self.leader.ballot = Some(ballot);
        self.leader.leases = LeaseTimers::new(self.now, &self.state);
        self.bind();
        tracing::info!(%ballot, "leading");
    }

    fn handle_deposed(&mut self) {
        if let Some(ballot) = self.leader.ballot {
            tracing::info!(%ballot, "stopped leading");
        }
        // First, because the reset would drop the answers that the publisher holds.
        self.redirect_all();
        self.reset_leader_state();
    }

    /// Redirects all waiting requests to the leader.
    pub(super) fn redirect_all(&mut self) {
        let mut tokens = self.waiting.give_up();
        tokens.extend(self.replacements.give_up());
        tokens.extend(self.leader.publisher.give_up());
        tokens.extend(self.claims.take(|_| true).iter().map(|claimant| claimant.token));
        tokens.into_iter().for_each(|token| self.redirect(token));
    }

    /// Resets the state that only a leader has.
    fn reset_leader_state(&mut self) {
        self.leader = LeaderState::default();
        self.recoveries.forget();
        self.dirty = true;
    }

    /// Handles a proposal that was rejected or whose outcome is unknown. A retry is safe: the state
    /// machine recognises duplicates.
    pub(super) fn lost(&mut self, origin: &Origin) {
        match origin {
            Origin::Request(token) | Origin::Create(token, ..) => self.redirect(*token),
            Origin::Report(server) => self.leader.reported.forget(*server),
            Origin::Probation(id) => self.leader.cuts.probation_decided(self.now, &self.state, *id),
            Origin::Crash(server) => _ = self.leader.detector.set_declaring(*server, false),
            Origin::Recovery(master) => {
                self.dirty |= self.recoveries.decided(self.now, *master, true);
            }
            Origin::Confirmed(server, task, pieces) => {
                self.leader.tasks.undecided(self.now, *server, *task, pieces);
                self.dirty = true;
            }
            Origin::Fence(server) => self.leader.fences.forget(*server),
            // The timer was removed for the proposal. Without a new one, the lease would never end.
            Origin::Expire(client) => self.leader.leases.expire_at(*client, self.now),
            Origin::Move(id) => self.leader.moves.decided(self.now, *id),
            Origin::Own | Origin::PlannedMove => {}
        }
    }

    /// Handles the outcome of a command that this peer proposed.
    fn decided(&mut self, command: &Command, origin: Origin, outcome: CommandOutcome) {
        if outcome.is_ok() {
            self.leader.planner.applied(self.now, command);
        }
        match origin {
            Origin::Own | Origin::Expire(_) => {}
            Origin::Move(id) => self.leader.moves.decided(self.now, id),
            Origin::PlannedMove => {
                self.leader.planner.rounds.decided(self.now, &self.state, command, &outcome);
            }
            Origin::Fence(server) => self.leader.fences.forget(server),
            Origin::Confirmed(server, task, pieces) => {
                // The state now says which of these pieces are still pending.
                self.leader.tasks.undecided(self.now, server, task, &pieces);
                self.leader.followed = None;
            }
            Origin::Request(token) => self.answer_decided(token, command, outcome),
            Origin::Create(token, name, by) => self.create_decided(token, name, by, outcome),
            Origin::Crash(server) => tracing::warn!(%server, "server declared crashed"),
            Origin::Report(server) => self.leader.reported.forget(server),
            Origin::Probation(id) => self.leader.cuts.probation_decided(self.now, &self.state, id),
            Origin::Recovery(master) => {
                if let Err(why) = &outcome {
                    tracing::warn!(%master, %why, "a step of a recovery is refused");
                }
                self.recoveries.decided(self.now, master, outcome.is_err());
            }
        }
    }

    fn answer_decided(&mut self, token: u64, command: &Command, outcome: CommandOutcome) {
        match (outcome, command) {
            // The state has changed since the leader's check. The sender retries, and is checked
            // again.
            (Err(Refused::NotUpgraded(_)), _) => self.redirect(token),
            (Err(why), _) => self.reply_decided(token, Answer::Refused(why)),
            (Ok(Applied::Server(server)), _) => self.answer_enlisted(token, server),
            (Ok(Applied::Client(client)), _) => self.answer_lease(token, client),
            (Ok(Applied::Move(id)), _) => {
                if let Some(placed) = placement::after_manual_move(&self.state, id) {
                    self.propose(&placed, Origin::Own);
                }
                self.reply_decided(token, Answer::MoveBegun(id));
            }
            (Ok(Applied::Table(table)), _) => self.wait(token, WaitCondition::Gone(table)),
            (
                Ok(Applied::Done),
                Command::AcceptLoss(accepted) | Command::AcceptPowerLoss(accepted),
            ) => {
                let AcceptedLoss { master, loss } = accepted;
                let loss = describe_loss(loss);
                tracing::warn!(%master, loss, "an operator has given up a part of a log");
                self.reply_decided(token, Answer::Noted);
            }
            (Ok(Applied::Done), Command::ChangeAccess { change, .. }) => {
                let scope = Some(change.scope.clone());
                self.wait(token, WaitCondition::Known(self.state.list_version(), scope));
            }
            (
                Ok(Applied::Done),
                Command::Block { .. }
                | Command::SetQuota { .. }
                | Command::SetEviction { .. }
                | Command::SetIndex { .. },
            ) => {
                self.wait(token, WaitCondition::Known(self.state.list_version(), None));
            }
            (Ok(Applied::Done), Command::RecordEpoch { backups, .. }) => {
                self.publish(Publication::EpochRecorded { token, backups: backups.clone() });
            }
            (Ok(Applied::Done), _) => self.reply_decided(token, Answer::Noted),
        }
    }

    fn create_decided(&mut self, token: u64, name: String, by: Principal, outcome: CommandOutcome) {
        match outcome {
            Ok(Applied::Table(table)) => self.wait(token, WaitCondition::Served(table)),
            Ok(_) => self.reply_decided(token, Answer::Noted),
            Err(_) if self.state.tables().is_dropping(&name) => {
                self.wait(token, WaitCondition::NameFree(name, by));
            }
            Err(why) => self.reply_decided(token, Answer::Refused(why)),
        }
    }
}
