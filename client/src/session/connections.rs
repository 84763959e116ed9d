//! The connections of a session: at most one to each target.
//!
//! # Invariants
//! 1. Connection numbers are never reused. Events of a closed or replaced connection are ignored.
//! 2. Each handle is returned once for closing, unless the driver reported it lost before.

use std::collections::{BTreeMap, VecDeque};

use ramkeep_wire::Party;

use crate::core::Target;

/// Asks the driver to connect. The driver answers with [`connected`] or [`lost`].
///
/// [`connected`]: crate::session::ClientSession::connected
/// [`lost`]: crate::session::ClientSession::lost
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connect {
    /// The server or coordinator to connect to.
    pub target: Target,
    /// Names the connection.
    pub number: u64,
    /// Where the target listens; the first that answers will do.
    pub addresses: Vec<String>,
}

impl Connect {
    /// The party that the handshake must find.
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
    /// Its handle, as it was given.
    pub link: L,
    /// Its number.
    pub number: u64,
}

#[derive(Debug)]
enum ConnectionState<L> {
    /// Being made.
    Opening(u64),
    Up(OpenConnection<L>),
}

#[derive(Debug)]
pub(super) struct SessionConnections<L> {
    ways: BTreeMap<Target, ConnectionState<L>>,
    last: u64,
    wishes: VecDeque<(Target, u64)>,
    closed: VecDeque<L>,
}

impl<L> Default for SessionConnections<L> {
    fn default() -> Self {
        Self {
            ways: BTreeMap::new(),
            last: 0,
            wishes: VecDeque::new(),
            closed: VecDeque::new(),
        }
    }
}

impl<L: Clone> SessionConnections<L> {
    /// The connection to this target that is up.
    pub(super) fn to(&self, target: Target) -> Option<&OpenConnection<L>> {
        match self.ways.get(&target)? {
            ConnectionState::Up(connection) => Some(connection),
            ConnectionState::Opening(_) => None,
        }
    }

    /// All that are up, in order of targets, those after `after` only.
    pub(super) fn after(
        &self,
        after: Option<Target>,
    ) -> impl Iterator<Item = (Target, &OpenConnection<L>)> {
        let ways = self.ways.iter();
        ways.filter_map(move |(target, way)| match way {
            ConnectionState::Up(up) if after.is_none_or(|after| *target > after) => {
                Some((*target, up))
            }
            _ => None,
        })
    }

    /// The targets to which a connection is up or being made.
    pub(super) fn targets(&self) -> Vec<Target> {
        self.ways.keys().copied().collect()
    }

    /// Requests a new connection to this target.
    pub(super) fn wish(&mut self, target: Target) {
        self.last += 1;
        self.forget(target);
        self.ways
            .insert(target, ConnectionState::Opening(self.last));
        self.wishes.push_back((target, self.last));
    }

    /// The next requested connection that is still wanted.
    pub(super) fn pop_wish(&mut self) -> Option<(Target, u64)> {
        while let Some((target, number)) = self.wishes.pop_front() {
            if self.number(target) == Some(number) {
                return Some((target, number));
            }
        }
        None
    }

    /// Whether a connection was requested.
    pub(super) fn has_wishes(&self) -> bool {
        !self.wishes.is_empty()
    }

    fn number(&self, target: Target) -> Option<u64> {
        match self.ways.get(&target)? {
            ConnectionState::Opening(number)
            | ConnectionState::Up(OpenConnection { number, .. }) => Some(*number),
        }
    }

    /// Records that a connection is up. If it is no longer wanted, queues it for closing and
    /// returns false.
    pub(super) fn connected(&mut self, target: Target, number: u64, link: L) -> bool {
        let wanted = self.number(target) == Some(number);
        if wanted {
            let up = OpenConnection { link, number };
            self.ways.insert(target, ConnectionState::Up(up));
        } else {
            self.closed.push_back(link);
        }
        wanted
    }

    /// Records that a connection is lost. Returns false if the session had already given it up.
    pub(super) fn lost(&mut self, target: Target, number: u64) -> bool {
        let known = self.number(target) == Some(number);
        if known {
            self.ways.remove(&target);
        }
        known
    }

    /// Gives the connection to this target up.
    pub(super) fn forget(&mut self, target: Target) {
        if let Some(ConnectionState::Up(connection)) = self.ways.remove(&target) {
            self.closed.push_back(connection.link);
        }
    }

    /// The next handle that the driver must close.
    pub(super) fn pop_closed(&mut self) -> Option<L> {
        self.closed.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: Target = Target::Coordinator(0);

    #[test]
    fn what_comes_of_a_connection_that_was_given_up_changes_nothing() {
        let mut connections = SessionConnections::default();
        connections.wish(TARGET);
        assert_eq!(connections.pop_wish(), Some((TARGET, 1)));
        connections.forget(TARGET);
        connections.wish(TARGET);
        assert!(!connections.connected(TARGET, 1, 'a') && !connections.lost(TARGET, 1));
        assert_eq!(
            (connections.pop_closed(), connections.pop_closed()),
            (Some('a'), None)
        );
        assert!(connections.connected(TARGET, 2, 'b'));
        assert_eq!(connections.to(TARGET).map(|up| up.link), Some('b'));
        assert!(connections.lost(TARGET, 2) && !connections.lost(TARGET, 2));
    }

    #[test]
    fn a_wish_that_does_not_stand_any_more_is_not_carried_out() {
        let mut connections = SessionConnections::<char>::default();
        connections.wish(TARGET);
        connections.forget(TARGET);
        assert_eq!(connections.pop_wish(), None);
    }
}
