//! The connections of a session: at most one to each target.
//!
//! # Invariants
//! 1. Connection numbers are never reused. Events of a closed or replaced connection are ignored.
//! 2. `pop_closed` returns each connection's handle once, unless the driver has reported the connection as
//!    lost.

use std::collections::{BTreeMap, VecDeque};

use ramkeep_wire::{Party, ServerId};

/// The receiver of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// A server.
    Server(ServerId),
    /// A coordinator, by its index in the initial list. Coordinators learned later get the next
    /// numbers.
    Coordinator(usize),
}

/// Asks the driver to connect. The driver answers with [`connected`] or [`lost`].
///
/// [`connected`]: crate::session::ClientSession::connected
/// [`lost`]: crate::session::ClientSession::lost
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connect {
    /// The server or coordinator to connect to.
    pub target: Target,
    /// Identifies the connection.
    pub number: u64,
    /// The target's addresses. The driver uses the first that answers.
    pub addresses: Vec<String>,
}

impl Connect {
    /// The identity that the peer must have in the handshake.
    #[must_use]
    pub fn party(&self) -> Party {
        match self.target {
            Target::Server(server) => Party::server(server),
            Target::Coordinator(_) => Party::NONE,
        }
    }
}

/// A connection that is up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenConnection<L> {
    /// The driver's handle for the connection.
    pub link: L,
    /// The number from the [`Connect`] request.
    pub number: u64,
}

/// The connections that are up or being opened, and the driver's pending work on them.
#[derive(Debug)]
pub(super) struct SessionConnections<L> {
    up: BTreeMap<Target, OpenConnection<L>>,
    /// The number of each target's connection that is up or being opened.
    wanted: BTreeMap<Target, u64>,
    last_number: u64,
    /// The connections that the driver must open.
    requests: VecDeque<(Target, u64)>,
    /// The connections that the driver must close.
    closed: VecDeque<L>,
}

impl<L> SessionConnections<L> {
    pub(super) fn new() -> Self {
        Self {
            up: BTreeMap::new(),
            wanted: BTreeMap::new(),
            last_number: 0,
            requests: VecDeque::new(),
            closed: VecDeque::new(),
        }
    }

    /// The connections that are up.
    pub(super) fn up(&self) -> &BTreeMap<Target, OpenConnection<L>> {
        &self.up
    }

    /// The targets to which a connection is up or being opened.
    pub(super) fn targets(&self) -> Vec<Target> {
        self.wanted.keys().copied().collect()
    }

    /// Asks the driver for a connection that replaces any other to this target.
    pub(super) fn request(&mut self, target: Target) {
        self.close(target);
        self.last_number += 1;
        self.wanted.insert(target, self.last_number);
        self.requests.push_back((target, self.last_number));
    }

    pub(super) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// The target and number of the next connection to open.
    pub(super) fn pop_request(&mut self) -> Option<(Target, u64)> {
        loop {
            let (target, number) = self.requests.pop_front()?;
            if self.is_wanted(target, number) {
                return Some((target, number));
            }
        }
    }

    /// Records a connection that came up. Closes it and returns false if it is outdated.
    pub(super) fn handle_up(&mut self, target: Target, number: u64, link: L) -> bool {
        if !self.is_wanted(target, number) {
            self.closed.push_back(link);
            return false;
        }
        self.up.insert(target, OpenConnection { link, number });
        true
    }

    /// Forgets a lost connection. Returns false if it is outdated.
    pub(super) fn handle_lost(&mut self, target: Target, number: u64) -> bool {
        let is_wanted = self.is_wanted(target, number);
        if is_wanted {
            self.wanted.remove(&target);
            self.up.remove(&target);
        }
        is_wanted
    }

    /// Hands the connection to the driver for closing, or withdraws the request for it.
    pub(super) fn close(&mut self, target: Target) {
        self.wanted.remove(&target);
        self.closed.extend(self.up.remove(&target).map(|up| up.link));
    }

    pub(super) fn pop_closed(&mut self) -> Option<L> {
        self.closed.pop_front()
    }

    fn is_wanted(&self, target: Target, number: u64) -> bool {
        self.wanted.get(&target) == Some(&number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: Target = Target::Coordinator(0);

    #[test]
    fn events_of_a_connection_that_was_given_up_change_nothing() {
        let mut connections = SessionConnections::new();
        connections.request(TARGET);
        assert_eq!(connections.pop_request(), Some((TARGET, 1)));
        connections.request(TARGET);
        assert!(!connections.handle_up(TARGET, 1, 'a'));
        assert!(!connections.handle_lost(TARGET, 1));
        assert_eq!([connections.pop_closed(), connections.pop_closed()], [Some('a'), None]);
        assert!(connections.handle_up(TARGET, 2, 'b'));
        assert_eq!(connections.up[&TARGET].link, 'b');
        assert!(connections.handle_lost(TARGET, 2));
        assert!(!connections.is_wanted(TARGET, 2) && connections.pop_closed().is_none());
    }

    #[test]
    fn a_withdrawn_connect_request_does_not_reach_the_driver() {
        let mut connections = SessionConnections::<char>::new();
        connections.request(TARGET);
        connections.close(TARGET);
        assert_eq!(connections.pop_request(), None);
    }
}
