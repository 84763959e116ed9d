//! What every task of a peer needs: who it is, the time, and the ways to the network and the disk.

use std::collections::VecDeque;

use super::groups::Groups;
use super::interface::{Action, Setup, Stats};
use super::journal::{DeferredStep, JournalQueue};
use crate::limits::Sizes;
use crate::message::{Body, Envelope};
use crate::rng::SplitMix;
use crate::types::{PeerId, Time};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PeerContext {
    pub(super) setup: Setup,
    pub(super) sizes: Sizes,
    pub(super) now: Time,
    pub(super) rng: SplitMix,
    pub(super) groups: Groups,
    pub(super) journal: JournalQueue,
    pub(super) actions: VecDeque<Action>,
    pub(super) stats: Stats,
}

impl PeerContext {
    pub(super) fn new(now: Time, setup: Setup, sizes: Sizes) -> Self {
        let mix = |seed: u64, byte: &u8| seed.rotate_left(8) ^ u64::from(*byte);
        Self {
            rng: SplitMix(setup.seed.iter().fold(u64::from(setup.me.0), mix)),
            setup,
            sizes,
            now,
            groups: Groups::default(),
            journal: JournalQueue::default(),
            actions: VecDeque::new(),
            stats: Stats::default(),
        }
    }

    pub(super) fn is_member(&self) -> bool {
        let setup = &self.setup;
        self.groups.current().is_some_and(|group| group.contains(setup.me, setup.incarnation))
    }

    /// The members other than this peer.
    pub(super) fn others(&self) -> Vec<PeerId> {
        let ids = self.groups.members().iter().map(|member| member.id);
        ids.filter(|id| *id != self.setup.me).collect()
    }

    /// The address of `peer` in this peer's configuration.
    pub(super) fn configured(&self, peer: PeerId) -> Option<&str> {
        let configured = self.setup.peers.iter().find(|(id, _)| *id == peer);
        configured.map(|(_, address)| address.as_str())
    }

    /// This member's configured address, if the group records a different one.
    pub(super) fn has_moved_to(&self) -> Option<&str> {
        let setup = &self.setup;
        let member = self.groups.member(setup.me)?;
        let address = self.configured(setup.me).unwrap_or(&setup.address);
        let own = member.incarnation == setup.incarnation;
        (own && member.address != address).then_some(address)
    }

    pub(super) fn send(&mut self, to: PeerId, body: Body) {
        let envelope = self.envelope(to, body);
        self.actions.push_back(Action::Send(envelope));
    }

    /// Sends a message to all other members, and returns their number.
    pub(super) fn broadcast(&mut self, body: &Body) -> u64 {
        let others = self.others();
        for peer in &others {
            self.send(*peer, body.clone());
        }
        others.len() as u64
    }

    /// Sends a message that depends only on the promise. It usually leaves at once, even on a slow
    /// disk.
    pub(super) fn send_after_promise(&mut self, to: PeerId, body: Body) {
        if self.journal.is_promise_durable() {
            self.send(to, body);
        } else {
            self.send_after_disk(to, body);
        }
    }

    /// Sends a message once all records so far are durable.
    pub(super) fn send_after_disk(&mut self, to: PeerId, body: Body) {
        self.journal.defer(DeferredStep::Send(self.envelope(to, body)));
    }

    pub(super) fn request_group(&mut self, peer: PeerId) {
        let address = self.setup.address.clone();
        self.send(peer, Body::Ask { address });
    }

    pub(super) fn send_group(&mut self, to: PeerId) {
        if let Some(group) = self.groups.current().cloned() {
            self.send_after_disk(to, Body::Grouped { group });
        }
    }

    fn envelope(&self, to: PeerId, body: Body) -> Envelope {
        Envelope {
            group: self.groups.current().map(|group| group.id),
            from: self.setup.me,
            incarnation: self.setup.incarnation,
            to,
            body,
        }
    }
}
