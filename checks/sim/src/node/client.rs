//! A client process: its sessions, its workload and its teller.

use ramkeep_client::session::ClientSession;
use ramkeep_rpc::Identity;
use ramkeep_rpc::outbound::OutboundId;
use ramkeep_wire::{Micros, ProtocolVersion};

use super::sessions::SessionLinks;
use crate::context::Context;
use crate::network::NetEvent;
use crate::workload::client::ClientDriver;
use crate::workload::teller::{Crowd, Teller};

/// A client process.
#[derive(Debug)]
pub struct ClientNode {
    sessions: Vec<ClientSession<OutboundId>>,
    links: SessionLinks,
    /// The workload and its results.
    pub driver: ClientDriver,
    /// Its transactions, on its first session.
    pub teller: Option<Teller>,
    pub crowd: Option<Crowd>,
}

impl ClientNode {
    /// A client with a session for each nonce.
    #[must_use]
    pub fn new(
        coordinators: &[String],
        nonces: &[[u8; 16]],
        driver: ClientDriver,
        release: ProtocolVersion,
    ) -> Self {
        let identity = Identity::new(None).speaking(release);
        let session =
            |nonce: &[u8; 16]| ClientSession::new(identity.clone(), coordinators.to_vec(), *nonce);
        Self {
            sessions: nonces.iter().map(session).collect(),
            links: SessionLinks::new(identity),
            driver,
            teller: None,
            crowd: None,
        }
    }

    /// Sends the close requests and closes all connections.
    pub fn leave(&mut self, context: &mut Context<'_>) {
        self.links.leave(context, &self.sessions);
    }

    pub(super) fn next_timeout(&self) -> Option<Micros> {
        let sessions = self.sessions.iter().filter_map(ClientSession::next_timeout);
        let teller = self.teller.as_ref().and_then(Teller::next_timeout);
        let crowd = self.crowd.as_ref().and_then(Crowd::next_timeout);
        let others = [self.driver.next_timeout(), teller, crowd, self.links.next_timeout()];
        sessions.chain(others.into_iter().flatten()).min()
    }

    pub(super) fn timer(&mut self, context: &mut Context<'_>) {
        self.links.timer(context, &mut self.sessions);
        self.drive(context);
    }

    pub(super) fn net(&mut self, context: &mut Context<'_>, event: &NetEvent) {
        self.links.net(context, &mut self.sessions, event);
        self.drive(context);
    }

    /// Advances the workload and sends its requests.
    pub fn drive(&mut self, context: &mut Context<'_>) {
        while self.driver.act(context, &mut self.sessions) {
            self.links.perform_io(context, &mut self.sessions);
        }
        while self.teller.as_mut().is_some_and(|teller| teller.act(context, &mut self.sessions[0]))
        {
        }
        self.crowd.iter_mut().for_each(|crowd| crowd.act(context, &mut self.sessions[0]));
        self.links.perform_io(context, &mut self.sessions);
    }
}
