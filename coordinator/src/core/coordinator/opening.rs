//! Carries out the [opening](crate::core::opening) of a cluster whose version is too low to run.

use ramkeep_wire::order::OrderCommand;
use ramkeep_wire::{Party, ServerId};

use super::Coordinator;
use crate::core::CoreOutput;
use crate::core::effects::Origin;
use crate::core::opening::{Opening, Unopenable, is_unopened};

impl Coordinator {
    pub(super) fn begin_opening(&mut self) {
        let version = self.state.cluster_version();
        tracing::info!(%version, "opening the directories of an earlier release");
        let opening = Opening::new(self.now, &self.state);
        opening.awaited().for_each(|server| self.send_order(server, OrderCommand::Probe));
        self.leader.opening = Some(opening);
    }

    /// Proposes the raise, once no process of an earlier release answers.
    pub(super) fn advance_opening(&mut self) {
        let has_old_peer = self.peer_versions.hears_older(self.now, self.config.newest);
        if self.leader.opening.take_if(|opening| opening.poll(self.now) && !has_old_peer).is_some()
        {
            for command in self.state.opening_commands() {
                self.propose(&command, Origin::Own);
            }
        }
    }

    /// Handles a reply of a server. No server of this build can have enlisted in an unopened cluster.
    pub(super) fn refuse_if_opening(&mut self, server: ServerId) {
        if self.leader.opening.is_some() {
            self.end_unopened(Unopenable::ServerRuns(server));
        }
    }

    /// Reports that the handshake with a server or a coordinator has shown a build that is too old.
    pub fn handle_old_process(&mut self, party: Party) {
        if let Some(server) = party.as_server() {
            self.refuse_if_opening(server);
        } else if let Some(peer) = party.as_coordinator()
            && (is_unopened(&self.state) || self.state.constants().is_none())
        {
            self.end_unopened(Unopenable::CoordinatorRuns(peer));
        }
    }

    pub(super) fn end_unopened(&mut self, why: Unopenable) {
        self.leader.opening = None;
        self.stopped = true;
        self.outputs.push_back(CoreOutput::Unopenable(why));
    }
}
