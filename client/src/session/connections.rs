//! The connections of a session: at most one to each target.
//!
//! # Invariants
//! 1. Connection numbers are never reused. Events of a closed or replaced connection are ignored.
//! 2. Each handle is returned once for closing, unless the driver reported it lost before.

use ramkeep_wire::{ClusterId, Micros, Party, ServerId};

use super::ClientSession;
use crate::error::Error;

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

/// The connection to one target.
#[derive(Debug)]
pub(super) enum ConnectionState<L> {
    /// The session requests one when it has something to send.
    Closed,
    /// The driver is asked for the connection of this number.
    Opening(u64),
    Up(OpenConnection<L>),
}

impl<L> ConnectionState<L> {
    #[inline]
    fn up(&self) -> Option<&OpenConnection<L>> {
        match self {
            Self::Up(connection) => Some(connection),
            Self::Closed | Self::Opening(_) => None,
        }
    }

    fn number(&self) -> Option<u64> {
        match self {
            Self::Closed => None,
            Self::Opening(number) | Self::Up(OpenConnection { number, .. }) => Some(*number),
        }
    }
}

impl<L: Clone> ClientSession<L> {
    /// All connections that are up.
    pub fn connections(&self) -> impl Iterator<Item = (Target, &OpenConnection<L>)> {
        self.states().filter_map(|(target, state)| Some((target, state.up()?)))
    }

    /// Whether `target` owes an answer.
    #[must_use]
    #[inline]
    pub fn expects(&self, target: Target) -> bool {
        match target {
            Target::Server(id) => self.servers.get(&id).is_some_and(|one| one.in_flight > 0),
            Target::Coordinator(peer) => self.conversation.expects(peer),
        }
    }

    /// The first connection after `after` on which an answer is owed.
    #[must_use]
    pub fn next_expecting(&self, after: Option<Target>) -> Option<(Target, &OpenConnection<L>)> {
        self.connections().find(|(target, _)| Some(*target) > after && self.expects(*target))
    }

    /// The connection to this target, if it is up.
    #[inline]
    pub(super) fn connection_to(&self, target: Target) -> Option<&OpenConnection<L>> {
        self.state(target)?.up()
    }

    /// Whether the connection of this number is up, and the session has not given it up.
    #[inline]
    pub(crate) fn is_up(&self, target: Target, number: u64) -> bool {
        self.connection_to(target).is_some_and(|up| up.number == number)
    }

    /// Requests a new connection. Nothing is sent to the target until it is up or lost.
    pub(super) fn request_connection(&mut self, now: Micros, target: Target) {
        match target {
            Target::Coordinator(peer) => self.conversation.connecting(peer),
            Target::Server(id) => {
                if let Some(server) = self.servers.get_mut(&id) {
                    server.heard = now;
                }
            }
        }
        self.close_connection(target);
        self.last_connection += 1;
        self.replace_state(target, ConnectionState::Opening(self.last_connection));
        self.connect_requests.push_back((target, self.last_connection));
    }

    /// A connection that is to be made.
    pub fn poll_connect(&mut self) -> Option<Connect> {
        loop {
            let (target, number) = self.connect_requests.pop_front()?;
            if self.is_wanted(target, number) {
                let addresses = match target {
                    Target::Server(id) => self.servers[&id].addresses.clone(),
                    Target::Coordinator(peer) => {
                        Vec::from_iter(self.conversation.peers().address(peer).cloned())
                    }
                };
                return Some(Connect { target, number, addresses });
            }
        }
    }

    /// Whether [`ClientSession::poll_connect`] may return something.
    #[must_use]
    pub fn has_connect_requests(&self) -> bool {
        !self.connect_requests.is_empty()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn has_wishes(&self) -> bool {
        self.has_connect_requests()
    }

    /// A requested connection is up. Its other end belongs to `cluster`.
    pub fn connected(&mut self, target: Target, number: u64, link: L, cluster: ClusterId) {
        if !self.is_wanted(target, number) {
            return self.closed.push_back(link);
        }
        self.replace_state(target, ConnectionState::Up(OpenConnection { link, number }));
        match target {
            Target::Coordinator(peer) => {
                self.refused.clear();
                self.cut_off = None;
                self.conversation.link_up(peer, cluster);
            }
            Target::Server(id) => {
                if let Some(server) = self.servers.get_mut(&id) {
                    server.resting_until = None;
                }
                self.list(id);
            }
        }
    }

    /// The connection of this number is lost, or could not be made.
    pub fn lost(&mut self, now: Micros, target: Target, number: u64, reason: &str) {
        if self.is_wanted(target, number) {
            self.replace_state(target, ConnectionState::Closed);
            self.handle_broken(now, target, reason);
            self.end_event(now);
        }
    }

    /// The target refused the connection, and retrying will not help. Once all coordinators have
    /// refused, all that waits for them fails.
    pub fn refused(&mut self, now: Micros, target: Target, number: u64, reason: &str) {
        if let Target::Coordinator(peer) = target {
            self.refused.insert(peer);
            let mut known =
                (0..).take_while(|peer| self.conversation.peers().address(*peer).is_some());
            if known.all(|peer| self.refused.contains(&peer)) {
                let reason = reason.to_owned();
                self.cut_off = Some(Error::Unavailable { reason });
            }
            self.wake_room();
        }
        self.lost(now, target, number, reason);
    }

    /// The process at the address of `target` belongs to `cluster`, which is not this client's.
    #[cfg(feature = "shell")]
    pub(crate) fn met_other_cluster(&mut self, target: Target, cluster: ClusterId) {
        if matches!(target, Target::Coordinator(_)) {
            self.conversation.met(cluster);
        }
    }

    /// Gives up all connections, also those being made. Unfinished operations connect anew.
    pub fn disconnect(&mut self, now: Micros, reason: &str) {
        for target in self.targets() {
            self.give_up(now, target, reason);
        }
    }

    /// Closes all connections, although nothing is wrong with them. Unfinished operations connect
    /// anew.
    #[cfg(feature = "shell")]
    pub(crate) fn reconnect(&mut self, now: Micros) {
        for target in self.targets() {
            self.close_connection(target);
            self.attention = true;
            match target {
                Target::Coordinator(peer) => self.conversation.link_closed(peer),
                Target::Server(id) => {
                    if let Some(server) = self.servers.get_mut(&id) {
                        server.resting_until = None;
                        server.in_flight = 0;
                        server.waits = 0;
                    }
                    self.send_again(now, id);
                    self.list(id);
                }
            }
        }
        self.end_event(now);
    }

    /// The next connection that the driver must close.
    pub fn pop_closed(&mut self) -> Option<L> {
        self.closed.pop_front()
    }

    /// Closes a connection, and treats it as broken.
    pub(super) fn give_up(&mut self, now: Micros, target: Target, reason: &str) {
        self.close_connection(target);
        self.handle_broken(now, target, reason);
        self.end_event(now);
    }

    /// A connection broke or could not be made. Its unanswered operations are sent again.
    pub(super) fn handle_broken(&mut self, now: Micros, target: Target, reason: &str) {
        self.attention = true;
        match target {
            Target::Coordinator(peer) => {
                self.conversation.link_down(now, peer, reason);
                if self.conversation.peers().foreign().is_some()
                    && self.conversation.peers().are_all_silent()
                {
                    self.cut_off = Some(Error::ClusterReplaced);
                }
            }
            Target::Server(id) => {
                let Some(server) = self.servers.get_mut(&id) else {
                    return;
                };
                server.break_down(now, reason);
                self.send_again(now, id);
                self.ask_for_map();
            }
        }
        self.sweep_if_cut_off();
    }

    /// Follows every envelope, tick and broken connection.
    pub(super) fn end_event(&mut self, now: Micros) {
        self.advance_commits(now);
        // Even an answer that finishes nothing may free the slot of a cancelled operation.
        self.wake_room();
        while let Some(peer) = self.conversation.pop_closing() {
            self.conversation.link_closed(peer);
            self.close_connection(Target::Coordinator(peer));
        }
    }

    /// Hands the connection to the driver for closing, or withdraws the request for it.
    pub(super) fn close_connection(&mut self, target: Target) {
        if let Some(ConnectionState::Up(up)) = self.replace_state(target, ConnectionState::Closed) {
            self.closed.push_back(up.link);
        }
    }

    /// Whether the connection of this number is the one that is up or being made.
    fn is_wanted(&self, target: Target, number: u64) -> bool {
        self.state(target).and_then(ConnectionState::number) == Some(number)
    }

    /// The targets to which a connection is up or being made.
    fn targets(&self) -> Vec<Target> {
        let wanted = self.states().filter(|(_, state)| state.number().is_some());
        wanted.map(|(target, _)| target).collect()
    }

    /// In the order of their targets.
    fn states(&self) -> impl Iterator<Item = (Target, &ConnectionState<L>)> {
        let servers = self.servers.iter();
        let coordinators = self.coordinators.iter();
        let servers = servers.map(|(id, server)| (Target::Server(*id), &server.connection));
        servers.chain(coordinators.map(|(peer, state)| (Target::Coordinator(*peer), state)))
    }

    #[inline]
    fn state(&self, target: Target) -> Option<&ConnectionState<L>> {
        match target {
            Target::Server(id) => Some(&self.servers.get(&id)?.connection),
            Target::Coordinator(peer) => self.coordinators.get(&peer),
        }
    }

    fn replace_state(
        &mut self,
        target: Target,
        new: ConnectionState<L>,
    ) -> Option<ConnectionState<L>> {
        match target {
            Target::Server(id) => {
                Some(std::mem::replace(&mut self.servers.get_mut(&id)?.connection, new))
            }
            Target::Coordinator(peer) => self.coordinators.insert(peer, new),
        }
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_rpc::Identity;

    use super::*;

    const TARGET: Target = Target::Coordinator(0);

    /// A session that has requested its first connection.
    fn connecting() -> ClientSession<char> {
        let mut session = ClientSession::new(Identity::new(None), vec!["a:1".to_owned()], [0; 16]);
        session.request_connection(Micros(0), TARGET);
        session
    }

    #[test]
    fn events_of_a_connection_that_was_given_up_change_nothing() {
        let mut session = connecting();
        let now = Micros(0);
        let cluster = ClusterId::default();
        assert_eq!(session.poll_connect().map(|first| first.number), Some(1));
        session.request_connection(now, TARGET);
        session.connected(TARGET, 1, 'a', cluster);
        session.lost(now, TARGET, 1, "broken");
        assert_eq!([session.pop_closed(), session.pop_closed()], [Some('a'), None]);
        session.connected(TARGET, 2, 'b', cluster);
        assert_eq!(session.connection_to(TARGET).map(|up| up.link), Some('b'));
        session.lost(now, TARGET, 2, "broken");
        assert!(!session.is_wanted(TARGET, 2) && session.pop_closed().is_none());
    }

    #[test]
    fn a_withdrawn_connect_request_does_not_reach_the_driver() {
        let mut session = connecting();
        session.close_connection(TARGET);
        assert_eq!(session.poll_connect(), None);
    }
}
