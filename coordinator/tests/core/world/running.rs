//! Carries out the coordinators' outputs and advances time.

use ramkeep_coordinator::{Coordinator, CoreOutput, DiskJob};
use ramkeep_wire::Micros;
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::order::OrderCommand;

use super::*;

impl World {
    /// Something happens to a coordinator that runs.
    pub fn input(&mut self, peer: u32, input: impl FnOnce(&mut Coordinator, Micros)) {
        let now = self.now;
        let core = self.machine(peer).core.as_mut().expect("it runs");
        let version = core.state().map_version();
        input(core, now);
        if core.state().map_version() != version {
            core.state().check_invariants();
        }
        self.perform_outputs(peer);
    }

    pub(super) fn perform_outputs(&mut self, peer: u32) {
        loop {
            let core = self.machine(peer).core.as_mut();
            match core.and_then(Coordinator::poll_output) {
                Some(output) => self.take(peer, output),
                None if self.machine(peer).hold_disk || !self.write(peer) => break,
                None => {}
            }
        }
        self.check_ends(peer);
    }

    fn send_order(&mut self, peer: u32, server: ServerId, order: Order) {
        let now = self.now;
        let machine = self.machines.get_mut(&peer).unwrap();
        let core = machine.core.as_ref().expect("it runs");
        assert_eq!(order.ballot, core.ballot());
        let is_checkup = matches!(order.command, OrderCommand::Checkup(_));
        let hears = match self.servers.get(&server) {
            Some(fake) => !fake.is_deaf && !self.killed.contains(&server),
            None => self.alive.contains(&server) || core.state().probation().contains(&server),
        };
        match &mut self.mail {
            // Checkups take no time, so that a server is up as soon as it has reported.
            _ if is_checkup && hears && !self.loses_checkups => {
                let core = machine.core.as_mut().expect("it runs");
                core.handle_order_reply(now, server, &order.command, done(&order.command));
            }
            None if is_checkup => {}
            Some(mail) => mail.push_back(Mail::Order(server, order)),
            // No test answers for a mirror or for closed tablets, and decisions would wait for them.
            None if matches!(
                order.command,
                OrderCommand::Mirror(_) | OrderCommand::CloseTablets { .. }
            ) =>
            {
                if !self.alive.contains(&server) {
                    return;
                }
                let core = machine.core.as_mut().expect("it runs");
                core.handle_order_reply(now, server, &order.command, done(&order.command));
            }
            None => machine.orders.push((server, order)),
        }
    }

    fn take(&mut self, peer: u32, output: CoreOutput) {
        let now = self.now;
        let alone = self.is_alone();
        let cut = self.cut.contains(&peer);
        let machine = self.machines.get_mut(&peer).unwrap();
        let core = machine.core.as_ref().expect("it runs");
        match output {
            CoreOutput::Persist(job) => {
                machine.persists += usize::from(job.snapshot.is_none());
                machine.held.push_back(job);
            }
            CoreOutput::Send { addresses, message } => {
                assert!(!alone, "{message:?} of one that is alone");
                assert_eq!(addresses.first(), Some(&address(message.to.0)));
                if !cut {
                    self.wire.push_back((Micros(now.0 + LATENCY_US), message));
                }
            }
            CoreOutput::Reply { token, response, until } => {
                assert!(!alone || until.is_none_or(|until| until > now), "alone");
                assert!(response.ballot >= core.state().ballot());
                assert!(self.answered.insert(token), "answered twice");
                machine.answers.insert(token, (response, until));
            }
            CoreOutput::ReplyMap { token, known, until } => {
                assert!(!alone || until.is_none_or(|until| until > now), "alone");
                assert!(self.answered.insert(token), "answered twice");
                let response = core.map_response(known);
                machine.answers.insert(token, (response, until));
            }
            CoreOutput::Order { server, order, .. } => self.send_order(peer, server, order),
            CoreOutput::Ask { server, token, request, .. } => {
                // A test that answers orders itself asks for no more.
                if let Some(mail) = &mut self.mail {
                    mail.push_back(Mail::Question(server, token, request));
                }
            }
            CoreOutput::Probe { server, .. } => machine.probed.push(server),
            CoreOutput::Removed => {
                assert!(!alone, "nobody takes its place");
                machine.removed = true;
            }
            CoreOutput::Stop(why) => panic!("{why}"),
            CoreOutput::Unopenable(why) => {
                machine.unopenable = Some(why);
                self.stop(peer);
            }
        }
    }

    /// Persists the oldest held write. Returns false if none is held.
    fn write(&mut self, peer: u32) -> bool {
        let now = self.now;
        let machine = self.machine(peer);
        let Some(DiskJob { seq, snapshot, records }) = machine.held.pop_front() else {
            return false;
        };
        match snapshot {
            None => machine.disk.records.extend(records),
            Some(_) => machine.disk = Stored { snapshot, records },
        }
        if let Some(core) = &mut machine.core {
            core.handle_persisted(now, seq);
        }
        true
    }

    /// Persists one more write, or all writes if the disk is not held.
    pub fn sync(&mut self, peer: u32) {
        self.write(peer);
        self.perform_outputs(peer);
    }

    /// Bytes of entries that wait for the disk.
    pub fn unwritten(&self, peer: u32) -> usize {
        let held = self.machines[&peer].held.iter();
        held.flat_map(|job| &job.records).map(Record::size).sum()
    }

    /// Time passes: ticks when they are due, messages, and the reports of servers.
    pub fn run(&mut self, ms: u64) {
        let end = Micros(self.now.0 + ms * 1_000);
        while self.now < end {
            if self.now >= self.beat {
                self.beat = Micros(self.now.0 + HEARTBEAT_US);
                self.beats();
            }
            self.now = self.next().min(end);
            self.deliver();
            self.tick();
            self.deliver_mail();
        }
    }

    /// When something happens next. Servers that answer by themselves do so once in a millisecond.
    fn next(&self) -> Micros {
        if self.mail.is_some() {
            return Micros(self.now.0 + LATENCY_US);
        }
        let arrives = self.wire.front().map(|(at, _)| *at);
        let cores = self.machines.values().filter_map(|m| m.core.as_ref());
        let due = cores.filter_map(Coordinator::next_timeout);
        let next = due.chain(arrives).min();
        let later = Micros(self.now.0 + 1);
        next.map_or(self.beat, |at| at.min(self.beat)).max(later)
    }

    fn deliver(&mut self) {
        while self.wire.front().is_some_and(|(at, _)| *at <= self.now) {
            let (_, message) = self.wire.pop_front().unwrap();
            let to = message.to.0;
            let cut = self.cut.contains(&to) || self.cut.contains(&message.from.0);
            let runs = self.machines.get(&to).is_some_and(|m| m.core.is_some());
            if runs && !cut {
                self.input(to, |core, now| core.handle_message(now, message));
            }
        }
    }

    fn tick(&mut self) {
        for peer in self.machines.keys().copied().collect::<Vec<_>>() {
            let core = self.machines[&peer].core.as_ref();
            let due = core.and_then(Coordinator::next_timeout);
            if due.is_some_and(|due| due <= self.now) {
                self.input(peer, Coordinator::handle_tick);
                let core = self.machines[&peer].core.as_ref();
                let due = core.and_then(Coordinator::next_timeout);
                assert!(due.is_none_or(|due| due > self.now), "its timer never rests");
            }
        }
    }

    /// All live servers report to the answering coordinator, if there is one.
    fn beats(&mut self) {
        let Some(peer) = self.speaker() else {
            return;
        };
        for server in self.reporting() {
            let report = Request::Heartbeat(self.report(server));
            let token = self.ask_of(peer, report);
            let answer = self.machine(peer).answers.remove(&token);
            assert!(answer.is_some(), "reports are answered at once");
            self.learn_if_deaf(server);
        }
    }
}
