//! The interface of a simulated process to its world: clock, network, randomness and trace.

use std::collections::BTreeMap;

use ramkeep_wire::envelope::{self, Envelope, Header};
use ramkeep_wire::{Micros, WallTime};

use crate::check::group::GroupWatch;
use crate::check::ledger::Ledger;
use crate::clock::Clock;
use crate::events::Events;
use crate::history::History;
use crate::network::{ConnectionId, Network, ProcessId};
use crate::rng::Rng;
use crate::schedule::Event;
use crate::trace::Trace;

/// What a process may use while it handles one input.
pub struct Context<'a> {
    pub me: ProcessId,
    /// The clock reading at the start of this input.
    pub now: Micros,
    pub clock: Clock,
    /// The random stream of this process.
    pub rng: &'a mut Rng,
    /// What clients were told.
    pub history: &'a mut History,
    /// What the coordinators have done.
    pub group: &'a mut GroupWatch,
    /// What the logs have held, if power may fail in this run.
    pub ledger: Option<&'a mut Ledger>,
    /// The listening process at each address.
    pub listeners: &'a BTreeMap<String, ProcessId>,
    pub network: &'a mut Network,
    /// The queue of future events.
    pub events: &'a mut Events<Event>,
    /// The trace of the run.
    pub trace: &'a mut Trace,
}

impl Context<'_> {
    /// Reads the clock again.
    #[must_use]
    pub fn clock_now(&self) -> Micros {
        self.clock.shows(self.events.now())
    }

    /// Reads the wall clock.
    #[must_use]
    pub fn wall(&self) -> WallTime {
        self.clock.wall(self.events.now())
    }

    /// Asks for a connection to an address.
    pub fn connect(&mut self, address: &str) -> ConnectionId {
        let to = self.listeners.get(address).copied();
        self.network.connect(self.events, self.me, to)
    }

    /// Sends envelopes.
    pub fn send(&mut self, connection: ConnectionId, bytes: &[u8]) {
        self.network.send(self.events, connection, self.me, bytes);
    }

    /// Sends one envelope.
    pub fn send_payload(&mut self, connection: ConnectionId, header: Header, payload: &[u8]) {
        let mut out = Vec::with_capacity(envelope::HEADER_LEN + payload.len());
        envelope::append(&mut out, header, payload);
        self.send(connection, &out);
    }

    /// Closes this end of a connection.
    pub fn close(&mut self, connection: ConnectionId) {
        self.network.close(self.events, connection, self.me);
    }

    /// Adds a line to the trace.
    pub fn log(&mut self, text: std::fmt::Arguments<'_>) {
        if self.trace.wants_lines() {
            self.trace.line(self.events.now(), format_args!("{:<4} {text}", self.me.0));
        }
    }
}

/// Parses the single envelope of a delivery.
#[must_use]
pub fn delivered(bytes: &[u8]) -> Envelope<'_> {
    envelope::parse(bytes)
        .expect("the network carries valid envelopes")
        .expect("the network carries whole envelopes")
        .0
}
