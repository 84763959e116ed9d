//! A server as this client sees it: its connection, and its queued and unanswered operations.
//!
//! # Invariants
//! 1. At most [`MAX_IN_FLIGHT_ITEMS`] items are on a connection; others wait in order.
//! 2. A server is in the session's ready list at most once, and always when it is ready.

use std::collections::VecDeque;

use ramkeep_wire::Micros;
use ramkeep_wire::data::Op;
use ramkeep_wire::limits::{MAX_IN_FLIGHT_ITEMS, WAIT_HEARTBEAT};

use super::OpId;
use super::connections::ConnectionState;
use crate::limits::{SILENCE, SILENCE_PART, backoff};

/// A server of the map.
#[derive(Debug)]
pub(super) struct KnownServer<L> {
    pub(super) addresses: Vec<String>,
    pub(super) connection: ConnectionState<L>,
    /// The connection broke or is full. The client sends nothing before this time.
    pub(super) resting_until: Option<Micros>,
    /// Operations to be sent; those finished meanwhile are skipped.
    pub(super) queue: VecDeque<OpId>,
    pub(super) in_flight: usize,
    /// The waits that it has. They are not among those in flight, because no answer is due.
    pub(super) waits: usize,
    /// Whether it is in the ready list.
    pub(super) listed: bool,
    /// The start of the server's current silence.
    pub(super) heard: Micros,
    /// When its silence last made the client ask for the map.
    doubted: Micros,
    failures: u32,
    /// Why the connection last failed. Cleared by the next answer.
    pub(super) last_error: Option<String>,
}

impl<L> KnownServer<L> {
    pub(super) fn new(addresses: Vec<String>) -> Self {
        Self {
            addresses,
            connection: ConnectionState::Closed,
            resting_until: None,
            queue: VecDeque::new(),
            in_flight: 0,
            waits: 0,
            listed: false,
            heard: Micros(0),
            doubted: Micros(0),
            failures: 0,
            last_error: None,
        }
    }

    /// Whether it belongs in the ready list.
    #[inline]
    pub(super) fn is_ready(&self) -> bool {
        self.resting_until.is_none()
            && !self.is_connecting()
            && !self.queue.is_empty()
            && self.in_flight < MAX_IN_FLIGHT_ITEMS
    }

    /// Marks the server as listed if it is ready. Returns whether the ready list still lacks it.
    #[inline]
    pub(super) fn list(&mut self) -> bool {
        let is_new = !self.listed && self.is_ready();
        self.listed |= is_new;
        is_new
    }

    /// The count that an operation of this kind is in while its answer is owed.
    #[inline]
    pub(super) fn owed(&mut self, op: Op) -> &mut usize {
        if op == Op::Wait { &mut self.waits } else { &mut self.in_flight }
    }

    /// The connection broke or could not be made.
    pub(super) fn break_down(&mut self, now: Micros, reason: &str) {
        self.failures += 1;
        self.resting_until = Some(now + backoff(self.failures));
        self.in_flight = 0;
        self.waits = 0;
        self.last_error = Some(reason.to_owned());
    }

    /// Pauses sending, because the send buffer is full.
    pub(super) fn rest(&mut self, now: Micros) {
        self.resting_until = Some(now + backoff(1));
    }

    /// The server answered. So it has read, and a full send buffer may have room again.
    #[inline]
    pub(super) fn answered(&mut self, now: Micros) {
        self.heard = now;
        self.failures = 0;
        self.resting_until = None;
        if self.last_error.is_some() {
            self.last_error = None;
        }
    }

    /// Ends a pause that has expired. Returns whether it did.
    pub(super) fn tick(&mut self, now: Micros) -> bool {
        self.resting_until.take_if(|until| *until <= now).is_some()
    }

    #[inline]
    fn is_connecting(&self) -> bool {
        matches!(self.connection, ConnectionState::Opening(_))
    }

    /// Whether the server owes answers, or a handshake that operations wait for.
    fn is_awaited(&self) -> bool {
        self.in_flight + self.waits > 0 || (self.is_connecting() && !self.queue.is_empty())
    }

    /// Whether the server has owed answers for so long that it may have been replaced. True after
    /// [`SILENCE`], and then again at growing intervals.
    pub(super) fn is_silent(&mut self, now: Micros) -> bool {
        let silent = self.is_awaited() && now >= self.next_doubt();
        if silent {
            self.doubted = now;
        }
        silent
    }

    fn next_doubt(&self) -> Micros {
        match self.doubted > self.heard {
            true => self.doubted + (self.doubted.since(self.heard) / SILENCE_PART).min(SILENCE),
            false if self.in_flight == 0 && self.waits > 0 => self.heard + WAIT_HEARTBEAT + SILENCE,
            false => self.heard + SILENCE,
        }
    }

    /// When the pause ends or the server counts as silent, whichever is first.
    pub(super) fn next_timeout(&self) -> Option<Micros> {
        let rest = self.resting_until.filter(|_| !self.queue.is_empty());
        let silence = self.is_awaited().then(|| self.next_doubt());
        rest.into_iter().chain(silence).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_ends_the_pause_after_a_full_send_buffer() {
        let mut server = KnownServer::<()>::new(Vec::new());
        server.queue.push_back(OpId::control(1));
        server.rest(Micros(0));
        assert!(!server.list());
        server.answered(Micros(1));
        assert!(server.list());
    }

    #[test]
    fn a_replaced_server_is_noticed_soon_and_a_slow_one_costs_few_maps() {
        let mut server = KnownServer::<()>::new(Vec::new());
        server.in_flight = 1;
        let asked = Vec::from_iter((1..20_000).filter(|ms| server.is_silent(Micros(ms * 1_000))));
        assert_eq!(asked[..3], [500, 532, 566]);
        assert_eq!(asked.iter().filter(|ms| **ms >= 10_000).count(), 20);
        server.answered(Micros(20_000_000));
        assert_eq!(server.next_timeout(), Some(Micros(20_500_000)));
    }
}
