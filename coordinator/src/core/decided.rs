//! Handles the actions of the Paxos node: starts and stops leading, applies and answers decided
//! commands, and takes snapshots.

use paxos::{Action, Entry, PeerId as GroupPeer, Record, Slot, Snapshot};
use ramkeep_wire::coordinator::{AcceptedLoss, Answer, Refused};
use ramkeep_wire::{Ballot, ProtocolVersion};

use super::waiting::WaitCondition;
use super::{Coordinator, CoreOutput, DiskJob, LeaderState, Origin, Replacing};
use crate::command::{Applied, Command, CommandOutcome, Principal};
use crate::consensus::{self, Unreadable, peer, time};
use crate::limits::{CLIENT_LEASE, MAX_REPLACING};
use crate::mutants;
use crate::state::State;

impl Coordinator {
    /// Handles all pending actions of the Paxos node. Stops for good at unreadable data.
    pub(super) fn take_events(&mut self) {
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
                if mutants::ANSWER_BEFORE_SYNC.is_planted() {
                    let now = time(self.now);
                    self.consensus.node_mut().handle_persisted(now, seq);
                }
            }
            Action::SaveSnapshot { seq, snapshot, records } => {
                self.persist(seq, Some(snapshot), records);
            }
            Action::Restore(snapshot) => {
                let slot = snapshot.slot.0;
                let newest = self.config.newest;
                let read = State::from_bytes(&snapshot.state, newest);
                self.state = read.map_err(|why| Unreadable { slot, why: why.0 })?;
                self.regrouped = snapshot.slot.0;
                self.unsaved = 0;
            }
            Action::Apply { slot, entry, tokens } => self.apply(slot, entry, tokens)?,
            Action::Leads(ballot) => self.begin_to_lead(consensus::ballot(ballot)),
            Action::Deposed => self.cease_to_lead(),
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

    /// Takes a snapshot after `bytes` of commands, instead of
    /// [`SNAPSHOT_AFTER`](crate::limits::SNAPSHOT_AFTER).
    #[must_use]
    pub fn with_snapshots_after(mut self, bytes: usize) -> Self {
        self.snapshot_after = bytes;
        self
    }

    fn apply(&mut self, slot: Slot, entry: Entry, tokens: Vec<u64>) -> Result<(), Unreadable> {
        match entry {
            Entry::Noop => {}
            Entry::Reconfigure(_) => self.regrouped = slot.0,
            Entry::Commands(commands) => {
                let newest = self.config.newest;
                for (command, origin) in self.consensus.decode(slot.0, &commands, tokens, newest)? {
                    if mutants::APPLY_BY_BUILD.is_planted() && newest > ProtocolVersion::V12 {
                        self.state.place_otherwise(&command);
                    }
                    let outcome = self.state.apply(&command);
                    self.led(&command);
                    if let Some(origin) = origin {
                        self.decided(&command, origin, outcome);
                    }
                }
                self.unsaved += commands.iter().map(|bytes| bytes.len()).sum::<usize>();
            }
        }
        if self.unsaved >= self.snapshot_after {
            self.unsaved = 0;
            let state = self.snapshot().into();
            self.consensus.node_mut().save_snapshot(slot, state);
        }
        self.dirty = true;
        Ok(())
    }

    /// The state in the format of the cluster version.
    fn snapshot(&self) -> Vec<u8> {
        if mutants::SNAPSHOT_BEFORE_RAISE.is_planted() && self.config.newest > ProtocolVersion::V12
        {
            return ramkeep_wire::postcards::encode(&(self.state.cluster_version(), &self.state));
        }
        self.state.to_bytes()
    }

    /// This peer was elected. It answers requests once its `Lead` command is applied.
    fn begin_to_lead(&mut self, ballot: Ballot) {
        self.propose(&Command::Lead { ballot }, Origin::Own);
    }

    /// After this peer's own `Lead`, starts answering requests and restarts all timers. If there is
    /// no cluster, it makes one first. Until its `Lead` is applied a leader cannot know that, and
    /// the old members of an existing cluster could not read a new build's bootstrap (SAFETY 39).
    fn led(&mut self, command: &Command) {
        let ballot = self.state.ballot();
        let begins = match command {
            Command::Lead { ballot: led } => *led == ballot,
            Command::Bootstrap { .. } | Command::BootstrapAt { .. } => {
                self.leader.ballot.is_none() && self.state.constants().is_some()
            }
            _ => false,
        };
        if !begins || self.consensus.leads() != Some(ballot) {
            return;
        }
        if self.state.constants().is_none() {
            let bootstrap = self.bootstrap();
            return self.propose(&bootstrap, Origin::Own);
        }
        self.forget_leading();
        self.leader.ballot = Some(ballot);
        self.leases_checked = self.now;
        let until = self.now + CLIENT_LEASE;
        self.leader.leases = self.state.clients().iter().map(|id| (id, until)).collect();
        tracing::info!(%ballot, "leading");
    }

    fn cease_to_lead(&mut self) {
        if let Some(ballot) = self.leader.ballot {
            tracing::info!(%ballot, "stopped leading");
        }
        self.forget_leading();
        self.redirect_all();
    }

    /// Redirects all waiting requests to the leader.
    pub(super) fn redirect_all(&mut self) {
        for token in self.waiting.give_up() {
            self.redirect(token);
        }
        for replacing in std::mem::take(&mut self.replacing) {
            self.redirect(replacing.token);
        }
        for claim in std::mem::take(&mut self.claims) {
            self.redirect(claim.token);
        }
    }

    /// Resets the state that only a leader has.
    fn forget_leading(&mut self) {
        self.leader = LeaderState::default();
        self.recoveries.forget();
        self.dirty = true;
    }

    /// Handles a proposal that was rejected or whose outcome is unknown. A retry is safe: the state
    /// machine recognises duplicates.
    pub(super) fn lost(&mut self, origin: &Origin) {
        match origin {
            Origin::Request(token) | Origin::Create(token, ..) => self.redirect(*token),
            Origin::Report(server) => {
                self.leader.reported.remove(server);
            }
            Origin::Crash(server) => {
                if let Some(watch) = self.leader.watches.get_mut(server) {
                    watch.declaring = false;
                }
            }
            Origin::Recovery(master) => self.recovery_decided(*master, true),
            Origin::Confirmed(server, duty, pieces) => {
                self.leader.duties.undecided(self.now, *server, *duty, pieces);
                self.dirty = true;
            }
            // The wait starts again, and then the fence is proposed again.
            Origin::Fence(server) => _ = self.leader.fences.remove(server),
            Origin::Expire(client) => _ = self.leader.leases.insert(*client, self.now),
            Origin::Move(id) => self.move_decided(*id),
            Origin::Own | Origin::PlannedMove => {}
        }
    }

    /// Handles the outcome of a command that this peer proposed.
    fn decided(&mut self, command: &Command, origin: Origin, outcome: CommandOutcome) {
        match origin {
            Origin::Own | Origin::Expire(_) => {}
            Origin::Move(id) => self.move_decided(id),
            Origin::PlannedMove => self.planned_move_decided(command, &outcome),
            Origin::Fence(server) => _ = self.leader.fences.remove(&server),
            Origin::Confirmed(server, duty, pieces) => {
                // The state now says which of these pieces are still pending.
                self.leader.duties.undecided(self.now, server, duty, &pieces);
                self.leader.followed = None;
            }
            Origin::Request(token) => self.answer_decided(token, command, outcome),
            Origin::Create(token, name, by) => self.create_decided(token, name, by, outcome),
            Origin::Crash(server) => tracing::warn!(%server, "server declared crashed"),
            Origin::Report(server) => {
                self.leader.reported.remove(&server);
            }
            Origin::Recovery(master) => {
                if let Err(why) = &outcome {
                    tracing::warn!(%master, %why, "a step of a recovery is refused");
                }
                self.recovery_decided(master, outcome.is_err());
            }
        }
    }

    fn answer_decided(&mut self, token: u64, command: &Command, outcome: CommandOutcome) {
        match (outcome, command) {
            // What the leader checked has changed since. The sender asks again, and is checked
            // again.
            (Err(Refused::NotUpgraded(_)), _) => self.redirect(token),
            (Err(why), _) => self.reply_decided(token, Answer::Refused(why)),
            (Ok(Applied::Server(server)), _) => self.answer_enlisted(token, server),
            (Ok(Applied::Client(client)), _) => self.answer_lease(token, client),
            (Ok(Applied::Move(id)), _) => self.reply_decided(token, Answer::MoveBegun(id)),
            (Ok(Applied::Table(table)), _) => self.wait(token, WaitCondition::Gone(table)),
            (Ok(Applied::Done), Command::AcceptLoss(AcceptedLoss { master, loss })) => {
                tracing::warn!(%master, ?loss, "an operator has given up a part of a log");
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
            (Ok(Applied::Done), Command::RecordEpoch { .. }) => {
                self.reply_decided(token, Answer::EpochRecorded);
            }
            (Ok(Applied::Done), _) => self.reply_decided(token, Answer::Noted),
        }
    }

    fn create_decided(&mut self, token: u64, name: String, by: Principal, outcome: CommandOutcome) {
        match outcome {
            Ok(Applied::Table(table)) => self.wait(token, WaitCondition::Served(table)),
            Ok(_) => self.reply_decided(token, Answer::Noted),
            Err(_) if self.state.tables().is_dropping(&name) => {
                self.wait(token, WaitCondition::Room(name, by));
            }
            Err(why) => self.reply_decided(token, Answer::Refused(why)),
        }
    }

    /// Answers the requests whose replacement is decided, once a quorum of the new group knows it.
    /// If only this leader knew and then died, the other members would still depend on the lost
    /// coordinator.
    pub(super) fn answer_replacing(&mut self) {
        let node = self.consensus.node();
        let Some(group) = node.group().filter(|_| !self.replacing.is_empty()) else {
            return;
        };
        let slot = Some(Slot(self.regrouped));
        let members = node.members();
        let know = members.iter().filter(|member| member.decided >= slot);
        if know.count() < group.majority() {
            return;
        }
        let has = |id: GroupPeer| group.member(id).is_some();
        let done = |one: &Replacing| has(peer(one.by)) && !has(peer(one.lost));
        let (done, left): (Vec<_>, Vec<_>) = self.replacing.iter().copied().partition(done);
        self.replacing = left;
        for one in done {
            self.reply(one.token, Answer::Noted);
        }
    }

    /// Starts to replace a coordinator.
    pub(super) fn replace(&mut self, replacing: Replacing) {
        use paxos::ReplaceError::{Behind, Busy, NoLearner};
        let Replacing { token, lost, by } = replacing;
        if self.replacing.len() >= MAX_REPLACING {
            return self.refuse(token, Refused::Limit(format!("{MAX_REPLACING} waiting")));
        }
        match self.consensus.replace(self.now, lost, by) {
            // `answer_replacing` answers once a quorum knows the change.
            Ok(()) => self.replacing.push(replacing),
            Err(paxos::ReplaceError::NotLeader(_)) => self.redirect(token),
            Err(why @ (Behind(..) | Busy | NoLearner(_))) => {
                self.refuse(token, Refused::Limit(format!("{why}; ask again")));
            }
            Err(why) => self.refuse(token, Refused::Invalid(why.to_string())),
        }
    }
}
