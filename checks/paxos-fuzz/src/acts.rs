//! Performs the actions of a peer, and checks that each one is allowed.

use paxos::{Action, Body, Entry, Envelope, Node, PeerId, Record, Slot, Snapshot};

use crate::check::Check;
use crate::disk::PendingWrite;
use crate::machine::{ToyMachine, WriteResult, digest};
use crate::peer::SimulatedPeer;
use crate::plan::MILLI;
use crate::world::{GroupEvent, GroupWorld, brief};

impl GroupWorld {
    pub(crate) fn carry_out(&mut self, id: PeerId) {
        loop {
            if self.finding.is_some() {
                return;
            }
            let peer = self.peers.get_mut(&id).expect("peers are never removed");
            let Some(node) = &mut peer.node else { return };
            let Some(action) = node.poll_action() else {
                break;
            };
            if let Some(left) = &mut peer.dies_after {
                if *left == 0 {
                    return self.crash(id);
                }
                *left -= 1;
            }
            self.act(id, action);
            self.save_when_due(id);
        }
        self.schedule_tick(id);
    }

    fn act(&mut self, id: PeerId, action: Action) {
        match action {
            Action::Send(envelope) => self.send(id, envelope),
            Action::Persist { seq, records } => self.persist(id, seq, records),
            Action::SaveSnapshot { seq, snapshot, records } => {
                self.save_snapshot(id, seq, snapshot, records);
            }
            Action::Restore(snapshot) => self.restore(id, &snapshot),
            Action::Apply { slot, entry, tokens } => self.apply(id, slot, &entry, &tokens),
            Action::Leads(ballot) => {
                self.counts.leaders += 1;
                self.trace(|_| format!("{id} leads {ballot}"));
                self.check_durability(id);
            }
            Action::Deposed => self.trace(|_| format!("{id} is deposed")),
            Action::Removed => self.trace(|_| format!("{id} is removed")),
            Action::Lost { token, maybe_decided } => self.proposal_lost(id, token, maybe_decided),
        }
    }

    fn proposal_lost(&mut self, id: PeerId, token: u64, maybe_decided: bool) {
        if !maybe_decided {
            self.never.insert(token);
        }
        if let Some((client, sequence)) = self.peer(id).proposals.remove(&token) {
            self.lost(client, sequence);
        }
    }

    fn persist(&mut self, id: PeerId, seq: u64, records: Vec<Record>) {
        let peer = self.peers.get_mut(&id).expect("peers are never removed");
        let decided = &self.truth.decided;
        let kept = peer.write_keeps_promise(&records, |slot| decided.contains_key(&slot));
        peer.disk.write(seq, PendingWrite::Records(records));
        if !kept {
            self.fail(Check::PromiseKept, format!("peer {id} accepts less than it promised"));
        }
        self.start_sync(id);
    }

    fn save_snapshot(&mut self, id: PeerId, seq: u64, snapshot: Snapshot, records: Vec<Record>) {
        self.counts.snapshots += 1;
        self.trace(|_| format!("{id} saves a snapshot up to {}", snapshot.slot));
        let machine = ToyMachine::load(&snapshot);
        let truth = self.truth.decided.get(&snapshot.slot);
        let fits = machine.is_some_and(|machine| truth.is_some_and(|t| t.1 == machine.history));
        if !fits {
            let detail = format!("the snapshot of peer {id} is not slot {}'s", snapshot.slot);
            self.fail(Check::Agreement, detail);
        }
        self.peer(id).disk.write(seq, PendingWrite::Snapshot(snapshot, records));
        self.start_sync(id);
    }

    fn start_sync(&mut self, id: PeerId) {
        let peer = self.peers.get_mut(&id).expect("peers are never removed");
        if peer.disk_busy || peer.disk.waiting() == 0 {
            return;
        }
        peer.disk_busy = true;
        let life = peer.life;
        let slow = self.dice.chance(self.plan.sync_slow) || peer.slow_disk_until > self.now;
        let longest = if slow { 150 * MILLI } else { self.plan.sync };
        let delay = self.dice.between(0, longest);
        self.after(delay, GroupEvent::Sync(id, life));
    }

    pub(crate) fn sync(&mut self, id: PeerId, life: u32) {
        let peer = self.peers.get_mut(&id).expect("peers are never removed");
        if !peer.is_up() || peer.life != life {
            return;
        }
        peer.disk_busy = false;
        let count = 1 + self.dice.below(peer.disk.waiting());
        let before = (peer.disk.view.promised, peer.disk.view.known());
        let synced = peer.disk.sync(count);
        let after = (peer.disk.view.promised, peer.disk.view.known());
        self.truth.vote(peer.incarnation, &std::mem::take(&mut peer.disk.votes));
        if after.0 < before.0 || after.1 < before.1 {
            let detail = format!("the disk of peer {id} went from {before:?} back to {after:?}");
            self.fail(Check::TrimSafe, detail);
        }
        if let Some(seq) = synced {
            let delay = if self.dice.chance(100) { MILLI } else { 0 };
            self.after(delay, GroupEvent::Synced(id, life, seq));
        }
        self.start_sync(id);
    }

    pub(crate) fn synced(&mut self, id: PeerId, life: u32, seq: u64) {
        let peer = &self.peers[&id];
        if peer.life != life {
            return;
        }
        if peer.paused_until > self.now {
            let later = peer.paused_until - self.now;
            return self.after(later, GroupEvent::Synced(id, life, seq));
        }
        self.input(id, |node, now| node.handle_persisted(now, seq));
    }

    fn restore(&mut self, id: PeerId, snapshot: &Snapshot) {
        let slot = snapshot.slot;
        let Some(machine) = ToyMachine::load(snapshot) else {
            return self.fail(Check::Agreement, format!("snapshot {slot} is damaged"));
        };
        let truth = self.truth.decided.get(&slot);
        let fits = truth.is_some_and(|truth| truth.1 == machine.history);
        let holds = machine.slot == slot.0;
        let peer = self.peers.get_mut(&id).expect("peers are never removed");
        let forward = slot.0 > peer.machine.slot;
        if peer.machine.slot > 0 {
            self.counts.installs += 1;
        }
        peer.machine = machine;
        peer.snapshot_at = slot.0;
        self.trace(|_| format!("{id} is set to slot {slot}"));
        if !fits || !holds {
            self.fail(Check::Agreement, format!("peer {id} is set to another slot {slot}"));
        }
        if !forward {
            self.fail(Check::Order, format!("peer {id} is set back to slot {slot}"));
        }
    }

    fn apply(&mut self, id: PeerId, slot: Slot, entry: &Entry, tokens: &[u64]) {
        self.trace(|_| format!("{id} applies {slot} {}", brief_entry(entry)));
        let digest = digest(entry);
        let peer = self.peers.get_mut(&id).expect("peers are never removed");
        if slot.0 != peer.machine.slot + 1 {
            let detail = format!("peer {id} applies {slot} after {}", peer.machine.slot);
            return self.fail(Check::Order, detail);
        }
        let outcomes = peer.machine.apply(slot.0, entry, digest);
        let history = peer.machine.history;
        if !self.truth.decided.contains_key(&slot) {
            if self.truth.groups.is_empty() {
                // Several groups may have been founded. The first one that decides is the real one.
                let group = peer.node.as_ref().and_then(Node::group).cloned();
                self.truth.groups.extend(group.map(|group| (Slot(0), group)));
            }
            self.counts.slots += 1;
            self.check_quorum(id, slot, digest);
        }
        if let Entry::Reconfigure(group) = entry
            && !self.truth.groups.contains_key(&slot)
        {
            self.counts.replacements += 1;
            if !self.truth.regroup(slot, group) {
                let detail = format!("slot {slot} makes {} {group:?}", group.generation);
                self.fail(Check::OneChange, detail);
            }
        }
        if !self.truth.decide(slot, digest, history) {
            let detail = format!("peer {id} applies {entry:?} in slot {slot}, others another");
            return self.fail(Check::Agreement, detail);
        }
        for (at, (command, outcome)) in outcomes.into_iter().enumerate() {
            if self.never.contains(&command.attempt) {
                let detail = format!("{command:?} in slot {slot} was said never to be decided");
                self.fail(Check::LostIsLost, detail);
            }
            self.check_and_answer(id, tokens.get(at), command, outcome);
        }
    }

    fn check_and_answer(
        &mut self,
        id: PeerId,
        token: Option<&u64>,
        command: crate::machine::WriteAttempt,
        outcome: WriteResult,
    ) {
        let known = self.clients[command.client as usize].known;
        match outcome {
            WriteResult::Again => {
                let detail = format!("{command:?} out of turn at peer {id}");
                self.fail(Check::ExactlyOnce, detail);
            }
            WriteResult::Version(version) => {
                let waits = token.and_then(|token| self.peer(id).proposals.remove(token));
                if let Some((client, sequence)) = waits {
                    self.answer(client, sequence, command.key, version);
                }
            }
            WriteResult::Stale if command.sequence > known => {
                let detail = format!("{command:?} is stale, its client knows of {known}");
                self.fail(Check::ExactlyOnce, detail);
            }
            WriteResult::Stale => {}
        }
    }

    /// Checks that the leader has every command that was acknowledged to a client.
    pub(crate) fn check_durability(&mut self, id: PeerId) {
        let peer = &self.peers[&id];
        let has = |client: usize| peer.machine.last.get(client).copied().unwrap_or(0);
        let mut known = self.clients.iter().map(|client| client.known).enumerate();
        if let Some((client, known)) = known.find(|&(client, known)| has(client) < known) {
            let detail = format!(
                "peer {id} has command {} of client {client}, which was told that {known} is done",
                has(client)
            );
            self.fail(Check::Durability, detail);
        }
    }

    /// Checks that an entry is on a quorum of disks when it is first applied.
    fn check_quorum(&mut self, id: PeerId, slot: Slot, digest: u64) {
        let Some(group) = self.truth.group_of(slot).cloned() else {
            return self.fail(Check::Agreement, format!("no group decides slot {slot}"));
        };
        let count = self.truth.votes_for(slot, digest, &group);
        if count < group.majority() {
            let detail = format!("peer {id} applies {slot}, which {count} disks have");
            self.fail(Check::QuorumOnDisk, detail);
        }
    }

    fn save_when_due(&mut self, id: PeerId) {
        let peer = self.peers.get_mut(&id).expect("peers are never removed");
        if peer.machine.slot < peer.snapshot_at + self.plan.snapshot_every {
            return;
        }
        // The state must be that of exactly this slot, so save it at once.
        let slot = Slot(peer.machine.slot);
        peer.snapshot_at = slot.0;
        let state = peer.machine.save(self.plan.snapshot_padding);
        if let Some(node) = &mut peer.node {
            node.save_snapshot(slot, state);
        }
    }

    fn send(&mut self, id: PeerId, envelope: Envelope) {
        self.check_message(id, &envelope);
        self.counts.messages += 1;
        match &envelope.body {
            Body::SnapshotPage { .. } => self.counts.snapshot_pages += 1,
            Body::Page { .. } => self.counts.pages += 1,
            Body::Promise { next: Some(_), .. } => self.counts.promise_pages += 1,
            _ => {}
        }
        let cut = self.cuts.contains(&(envelope.from, envelope.to));
        if cut || !self.is_found(&envelope) || (!self.calm && self.dice.chance(self.plan.loss)) {
            self.counts.lost += 1;
            return;
        }
        if !self.calm && self.dice.chance(self.plan.twice) {
            self.counts.doubled += 1;
            let delay = self.delay();
            self.after(delay, GroupEvent::Deliver(Box::new(envelope.clone())));
        }
        let delay = self.delay();
        self.after(delay, GroupEvent::Deliver(Box::new(envelope)));
    }

    /// Whether the sender knows the receiver's address.
    fn is_found(&self, envelope: &Envelope) -> bool {
        let at = SimulatedPeer::address(envelope.to);
        let knows = |node: &Node| node.addresses_of(envelope.to).contains(&at.as_str());
        self.peers[&envelope.from].node.as_ref().is_some_and(knows)
    }

    fn delay(&mut self) -> u64 {
        let late = self.slow_until > self.now || self.dice.chance(self.plan.slow);
        if late && !self.calm {
            self.counts.slow += 1;
            return self.dice.between(MILLI, self.plan.slow_for);
        }
        self.dice.between(50, 700)
    }

    /// Checks that the sender's disk has everything that a message promises.
    fn check_message(&mut self, id: PeerId, envelope: &Envelope) {
        let peer = &self.peers[&id];
        let view = &peer.disk.view;
        let life = peer.life;
        let decided = peer.node.as_ref().map_or(Slot(0), Node::decided);
        let covered = match &envelope.body {
            Body::Prepare { ballot, .. }
            | Body::Heartbeat { ballot, .. }
            | Body::HeartbeatAck { ballot, .. } => view.promised >= *ballot,
            Body::Promise { ballot, accepted, .. } => {
                view.promised >= *ballot
                    && accepted.iter().all(|report| view.covers(report.slot, report.ballot))
            }
            Body::Accept { ballot, .. } => view.promised >= *ballot,
            Body::Accepted { ballot, first, last, .. } => {
                view.promised >= *ballot
                    && (first.0..=last.0)
                        .all(|slot| slot <= decided.0 || view.covers(Slot(slot), *ballot))
            }
            _ => true,
        };
        if !covered {
            let detail = format!("peer {id} says {}", brief(&envelope.body));
            self.fail(Check::PersistFirst, detail);
        }
        let (Body::Prepare { ballot, .. }
        | Body::Heartbeat { ballot, .. }
        | Body::Accept { ballot, .. }) = &envelope.body
        else {
            return;
        };
        if !self.truth.use_ballot(*ballot, id, life) {
            self.fail(Check::BallotUnique, format!("{ballot} of peer {id}"));
        }
        if let Body::Accept { first, entries, .. } = &envelope.body {
            for (at, entry) in entries.iter().enumerate() {
                let slot = Slot(first.0 + at as u64);
                if !self.truth.propose(*ballot, slot, digest(entry)) {
                    let detail = format!("peer {id} proposes two entries in slot {slot}");
                    self.fail(Check::OneValue, detail);
                }
            }
        }
    }
}

fn brief_entry(entry: &Entry) -> String {
    match entry {
        Entry::Noop => "nothing".to_owned(),
        Entry::Commands(commands) => format!("{} commands", commands.len()),
        Entry::Reconfigure(group) => {
            let ids: Vec<u32> = group.members.iter().map(|member| member.id.0).collect();
            format!("group {} of {ids:?}", group.generation)
        }
    }
}
