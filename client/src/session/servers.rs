//! The state of the connection to each server, with its queued and unanswered operations.
//!
//! # Invariants
//! 1. At most [`MAX_IN_FLIGHT_ITEMS`] items are on a connection; others wait in order.
//! 2. A server is in the core's ready list at most once, and always when its link is ready.

use std::collections::VecDeque;

use ramkeep_wire::Micros;
use ramkeep_wire::limits::MAX_IN_FLIGHT_ITEMS;

use crate::core::slots::OpId;
use crate::limits::{SILENCE, backoff};

/// The state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkState {
    /// Up, or to be opened when there is something to send.
    Usable,
    /// Being opened.
    Connecting,
    /// Broken or full. The client does not use it before this time.
    Resting(Micros),
}

/// A server, as this client sees it.
#[derive(Debug)]
pub(crate) struct ServerLink {
    pub(crate) addresses: Vec<String>,
    pub(crate) state: LinkState,
    /// Operations to be sent; those finished meanwhile are skipped.
    pub(crate) queue: VecDeque<OpId>,
    pub(crate) in_flight: usize,
    /// Whether it is in the ready list.
    pub(crate) listed: bool,
    /// The start of the server's current silence.
    pub(crate) heard: Micros,
    failures: u32,
    /// Why the connection last failed. Cleared by the next answer.
    pub(crate) trouble: Option<String>,
}

impl ServerLink {
    pub(crate) fn new(addresses: Vec<String>) -> Self {
        Self {
            addresses,
            state: LinkState::Usable,
            queue: VecDeque::new(),
            in_flight: 0,
            listed: false,
            heard: Micros(0),
            failures: 0,
            trouble: None,
        }
    }

    /// Whether it belongs in the ready list.
    #[inline]
    pub(crate) fn is_ready(&self) -> bool {
        self.state == LinkState::Usable
            && !self.queue.is_empty()
            && self.in_flight < MAX_IN_FLIGHT_ITEMS
    }

    /// Marks the link as listed if it is ready. Returns whether the ready list still lacks it.
    #[inline]
    pub(crate) fn list(&mut self) -> bool {
        let is_new = !self.listed && self.is_ready();
        self.listed |= is_new;
        is_new
    }

    /// The connection broke or could not be made.
    pub(crate) fn break_down(&mut self, now: Micros, reason: &str) {
        self.failures += 1;
        self.state = LinkState::Resting(now + backoff(self.failures));
        self.in_flight = 0;
        self.trouble = Some(reason.to_owned());
    }

    /// Pauses sending, because the send buffer is full.
    pub(crate) fn rest(&mut self, now: Micros) {
        self.state = LinkState::Resting(now + backoff(1));
    }

    /// The server answered. So it has read, and a full send buffer may have room again.
    #[inline]
    pub(crate) fn answered(&mut self, now: Micros) {
        self.heard = now;
        self.failures = 0;
        self.state = LinkState::Usable;
        if self.trouble.is_some() {
            self.trouble = None;
        }
    }

    /// Ends a pause that has expired. Returns whether it did.
    pub(crate) fn tick(&mut self, now: Micros) -> bool {
        match self.state {
            LinkState::Resting(until) if until <= now => {
                self.state = LinkState::Usable;
                true
            }
            _ => false,
        }
    }

    /// Whether the server owes answers, or a handshake that operations wait for.
    fn is_awaited(&self) -> bool {
        self.in_flight > 0 || (self.state == LinkState::Connecting && !self.queue.is_empty())
    }

    /// Whether the server has owed answers for so long that it may have been replaced. True once
    /// per [`SILENCE`].
    pub(crate) fn is_silent(&mut self, now: Micros) -> bool {
        let silent = self.is_awaited() && now.since(self.heard) >= SILENCE;
        if silent {
            self.heard = now;
        }
        silent
    }

    /// When the pause ends or the server counts as silent, whichever is first.
    pub(crate) fn next_timeout(&self) -> Option<Micros> {
        let rest = match self.state {
            LinkState::Resting(until) if !self.queue.is_empty() => Some(until),
            _ => None,
        };
        let silence = self.is_awaited().then(|| self.heard + SILENCE);
        rest.into_iter().chain(silence).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_ends_the_pause_after_a_full_send_buffer() {
        let mut link = ServerLink::new(Vec::new());
        link.queue.push_back(OpId::control(1));
        link.rest(Micros(0));
        assert!(!link.list());
        link.answered(Micros(1));
        assert!(link.list());
    }
}
