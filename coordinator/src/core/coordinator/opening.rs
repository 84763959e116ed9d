//! Carries out the [opening](crate::core::opening) of a cluster whose version is too low to run.

use ramkeep_wire::{PeerId, ProtocolVersion, ServerId};

use super::Coordinator;
use crate::core::CoreOutput;
use crate::core::effects::Origin;
use crate::core::opening::{Opening, Unopenable, is_unopened};

impl Coordinator {
    pub(super) fn begin_opening(&mut self) {
        let opening = Opening::new(self.now, &self.state);
        for (server, found) in self.state.servers().iter().filter(|(id, _)| opening.awaits(*id)) {
            self.outputs
                .push_back(CoreOutput::Probe { server, addresses: found.addresses.clone() });
        }
        self.leader.opening = Some(opening);
    }

    /// Proposes the raise, once no process of an earlier release answers.
    pub(super) fn advance_opening(&mut self) {
        let has_old_peer = self.peer_versions.hears_older(self.now, self.config.newest);
        if self.leader.opening.take_if(|opening| opening.poll(self.now) && !has_old_peer).is_some()
        {
            tracing::warn!(
                "opening the directories of an earlier release: the cluster version rises from {} to {}",
                self.state.cluster_version(),
                ProtocolVersion::OLDEST
            );
            for command in self.state.opening_commands() {
                self.propose(&command, Origin::Own);
            }
        }
    }

    /// Reports the result of a [`CoreOutput::Probe`]: whether a process of an earlier release runs there.
    pub fn handle_server_probed(&mut self, server: ServerId, is_old: bool) {
        let Some(opening) = &mut self.leader.opening else { return };
        if is_old {
            let addresses =
                self.state.servers().by_id(server).map(|found| found.addresses.join(","));
            self.end_unopened(Unopenable::ServerRuns(addresses.unwrap_or_default()));
        } else {
            opening.record_absence(server);
            self.reconcile();
        }
    }

    /// Reports that the handshake with a coordinator has shown a build that is too old.
    pub fn handle_old_coordinator(&mut self, peer: PeerId) {
        if is_unopened(&self.state) || self.state.constants().is_none() {
            self.end_unopened(Unopenable::CoordinatorRuns(peer));
        }
    }

    pub(super) fn end_unopened(&mut self, why: Unopenable) {
        self.leader.opening = None;
        self.stopped = true;
        self.outputs.push_back(CoreOutput::Unopenable(why));
    }
}
