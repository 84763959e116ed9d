//! Deadlines, waiting times and renewals.

use ramkeep_wire::Micros;

use super::ClientSession;
use super::map::Route;
use super::servers::KnownServer;
use super::slots::{Awaited, OperationPhase, OperationSlot};
use crate::error::Error;

impl<L: Clone> ClientSession<L> {
    /// Handles the deadlines, waits and renewals that are due.
    pub fn handle_tick(&mut self, now: Micros) {
        if self.cut_off.is_some() {
            self.conversation.stop_waiting();
        }
        if now >= self.wake_bound {
            self.sweep(now);
        }
        let up: Vec<_> = self
            .servers
            .iter_mut()
            .filter_map(|(server, known)| known.tick(now).then_some(*server))
            .collect();
        for server in up {
            self.list(server);
        }
        if self.servers.values_mut().any(|known| known.is_silent(now)) {
            self.ask_for_map();
        }
        self.conversation.handle_tick(now);
        self.drain_conversation(now);
        if let Some(request) = self.lease.due(now) {
            self.ask_about_lease(request);
        }
        self.end_event(now);
    }

    /// Fails the operations past their deadline, and retries those whose wait is over.
    fn sweep(&mut self, now: Micros) {
        self.wake_bound = Micros::NEVER;
        self.slots.trim();
        for index in 0..self.slots.high_water() {
            let (op, slot) = self.slots.at(index);
            if matches!(
                slot.phase,
                OperationPhase::Free | OperationPhase::Done | OperationPhase::Abandoned
            ) {
                continue;
            }
            if slot.deadline <= now || (self.cut_off.is_some() && self.needs_coordinator(slot)) {
                let error = self.expiry(slot);
                self.complete(op, Err(error));
                continue;
            }
            match slot.phase {
                OperationPhase::Waiting { until, .. } if until <= now => self.dispatch(now, op),
                _ => {}
            }
            let (_, slot) = self.slots.at(index);
            self.wake_bound = self.wake_bound.min(slot.deadline);
            if let OperationPhase::Waiting { until, .. } = slot.phase {
                self.wake_bound = self.wake_bound.min(until);
            }
        }
    }

    /// If no coordinator will answer, asks for a tick that fails what waits for one.
    #[inline]
    pub(super) fn sweep_if_cut_off(&mut self) {
        if self.cut_off.is_some() {
            self.wake_bound = Micros(0);
            self.attention = true;
        }
    }

    /// Whether only an answer of a coordinator can help an operation on.
    fn needs_coordinator(&self, slot: &OperationSlot) -> bool {
        match slot.phase {
            OperationPhase::Queued(server) => {
                self.servers.get(&server).is_none_or(|known| known.last_error.is_some())
            }
            OperationPhase::Waiting { awaited, .. } => awaited != Awaited::Time,
            _ => false,
        }
    }

    /// Why an operation could not be finished in time.
    fn expiry(&self, slot: &OperationSlot) -> Error {
        if slot.op.mutates() && (slot.uncertain || slot.phase == OperationPhase::Sent) {
            return Error::Timeout { maybe_applied: true };
        }
        if let Some(error) = self.cut_off.as_ref().filter(|_| self.needs_coordinator(slot)) {
            return error.clone();
        }
        let last_error = match slot.phase {
            OperationPhase::Sent => None,
            OperationPhase::Queued(server) => self
                .servers
                .get(&server)
                .and_then(|known| known.last_error.as_ref())
                .map(|reason| format!("server {server}: {reason}")),
            _ => match self.routes.route(slot.table, slot.hash) {
                Route::NotServed => Some(self.routes.why_not_served(slot.table, slot.hash)),
                _ => self.last_error().map(str::to_owned),
            },
        };
        match last_error {
            Some(reason) => Error::Unavailable { reason },
            None => Error::Timeout { maybe_applied: false },
        }
    }

    /// When [`ClientSession::handle_tick`] is to be called at the latest.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        let servers = self.servers.values().filter_map(KnownServer::next_timeout);
        let slots = (self.wake_bound != Micros::NEVER).then_some(self.wake_bound);
        servers
            .chain(slots)
            .chain(self.conversation.next_timeout())
            .chain(self.lease.next_timeout())
            .chain(self.room_until)
            .min()
    }
}
