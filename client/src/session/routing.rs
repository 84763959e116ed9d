//! Which server an operation goes to, and what it waits for when there is none.

use std::collections::BTreeMap;

use ramkeep_wire::coordinator::{TabletMap, TabletOwner};
use ramkeep_wire::data::Item;
use ramkeep_wire::{KeyHash, Micros, ServerId};

use super::map::Route;
use super::servers::KnownServer;
use super::slots::{Awaited, OpId, OperationPhase};
use super::{ClientSession, Target};
use crate::error::Error;
use crate::limits::{MAX_PENDING, NOT_SERVED_LAST, backoff};
use crate::mutants;
use crate::position::ScanPosition;

impl<L: Clone> ClientSession<L> {
    /// The hash whose tablet gets an item: that of its key, or where its scan goes on.
    #[inline]
    pub(super) fn routing_hash(&self, item: &Item<'_>, scan: Option<&ScanPosition>) -> KeyHash {
        match scan {
            Some(position) => position.hash(),
            None => item.hash(self.routes.hasher()),
        }
    }

    /// Queues an operation for the owner of its tablet, or makes it wait for a newer map.
    pub(super) fn dispatch(&mut self, now: Micros, op: OpId) {
        let Some(slot) = self.slots.get(op) else {
            return;
        };
        match self.routes.route(slot.table, slot.hash) {
            Route::Server(server) if self.queue_for(server, op) => {}
            Route::Server(_) | Route::NotServed => {
                let Some(slot) = self.slots.get_mut(op) else {
                    return;
                };
                slot.attempts += 1;
                let until = now + backoff(slot.attempts).min(NOT_SERVED_LAST);
                self.ask_for_map();
                self.wait(op, Awaited::AnyMap, until);
            }
            Route::NoTable => {
                let map = self.ask_for_map();
                self.wait(op, Awaited::Map(map), Micros::NEVER);
            }
        }
    }

    /// Queues an operation for a server. Returns false if the map has not named that server.
    #[inline(always)]
    pub(super) fn queue_for(&mut self, server: ServerId, op: OpId) -> bool {
        let (Some(known), Some(slot)) = (self.servers.get_mut(&server), self.slots.get_mut(op))
        else {
            return false;
        };
        slot.phase = OperationPhase::Queued(server);
        if slot.scan.is_some() {
            self.slots.fit_scan(op, &self.routes);
        }
        if known.queue.len() >= 2 * MAX_PENDING {
            let phase = |op: &OpId| self.slots.get(*op).map(|slot| slot.phase);
            known.queue.retain(|op| phase(op) == Some(OperationPhase::Queued(server)));
        }
        known.queue.push_back(op);
        if known.list() {
            self.ready.push_back(server);
        }
        true
    }

    pub(super) fn wait(&mut self, op: OpId, awaited: Awaited, until: Micros) {
        if let Some(slot) = self.slots.get_mut(op) {
            slot.phase = OperationPhase::Waiting { awaited, until };
            self.wake_bound = self.wake_bound.min(until);
            self.attention = true;
        }
    }

    /// Installs a page of the map, and routes what waited for it. `None`: the map is unchanged.
    pub(super) fn handle_map(&mut self, now: Micros, map: Option<TabletMap>) {
        let mut owners = None;
        if let Some(mut map) = map {
            if self.routes.learn_hasher(map.hash_seed) {
                self.slots.hash_again(self.routes.hasher());
            }
            let listed = std::mem::take(&mut map.owners);
            owners = self.routes.install(map).then_some(listed);
        }
        self.ask_for_next_map();
        if let Some(owners) = owners {
            self.install_servers(owners);
            self.retire(now);
        }
        let number = self.map_number();
        for index in 0..self.slots.high_water() {
            let (op, slot) = self.slots.at(index);
            match slot.phase {
                OperationPhase::Queued(server) => {
                    let route = self.routes.route(slot.table, slot.hash);
                    let stays = matches!(route, Route::Server(owner) if owner == server);
                    if !stays || !self.servers.contains_key(&server) {
                        self.dispatch(now, op);
                    }
                }
                OperationPhase::Waiting { awaited, .. } if awaited.has_map(number) => match awaited
                {
                    Awaited::ClusterVersion(_) => self.pass_gate(now, op),
                    _ => self.dispatch_anew(now, op),
                },
                _ => {}
            }
        }
    }

    /// Routes an operation again, after the map that it waited for has arrived.
    pub(super) fn dispatch_anew(&mut self, now: Micros, op: OpId) {
        let Some(slot) = self.slots.get_mut(op) else {
            return;
        };
        match self.routes.route(slot.table, slot.hash) {
            Route::NoTable => self.complete(op, Err(Error::TableNotFound)),
            // The map still names this server, which may not know yet that it owns the tablet.
            Route::Server(server) if slot.refused_by == Some(server) => {
                slot.refused_by = None;
                let until = now + backoff(slot.attempts);
                self.wait(op, Awaited::Time, until);
            }
            Route::NotServed => {
                slot.attempts += 1;
                let until = now + backoff(slot.attempts).min(NOT_SERVED_LAST);
                self.wait(op, Awaited::AnyMap, until);
            }
            Route::Server(_) => self.dispatch(now, op),
        }
    }

    /// Operations that waited for the lease go out.
    pub(super) fn resume_with_lease(&mut self, now: Micros) {
        for index in 0..self.slots.high_water() {
            let (op, slot) = self.slots.at(index);
            if let OperationPhase::Waiting { awaited: Awaited::Lease, .. } = slot.phase {
                self.dispatch(now, op);
            }
        }
    }

    /// Routes the operations again whose answers `server` owes on a connection that is gone.
    pub(super) fn send_again(&mut self, now: Micros, server: ServerId) {
        for index in 0..self.slots.high_water() {
            let (op, slot) = self.slots.at(index);
            if slot.owed_by != Some(server) {
                continue;
            }
            let phase = slot.phase;
            let mutates = slot.op.mutates();
            self.slots.clear_owed(op);
            if phase != OperationPhase::Sent {
                continue;
            }
            self.counters.resends += 1;
            if let Some(slot) = self.slots.get_mut(op) {
                slot.uncertain = mutates;
                if mutates && mutants::RETRY_AS_ANOTHER_CALL.is_planted() {
                    slot.replace_rpc(self.rpcs.give());
                }
            }
            self.dispatch(now, op);
        }
    }

    fn install_servers(&mut self, owners: Vec<TabletOwner>) {
        let named = |owner: &TabletOwner| (owner.server, owner.name.clone());
        self.identity.know_servers(owners.iter().map(named));
        let reachable = owners.into_iter().filter(|owner| !owner.addresses.is_empty());
        let mut owners: BTreeMap<_, _> =
            reachable.map(|owner| (owner.server, owner.addresses)).collect();
        for (server, known) in &mut self.servers {
            known.addresses = owners.remove(server).unwrap_or_default();
        }
        for (server, addresses) in owners {
            self.servers.insert(server, KnownServer::new(addresses));
        }
    }

    /// Forgets the servers that left the map, and routes their unanswered operations again.
    fn retire(&mut self, now: Micros) {
        let gone: Vec<_> = self
            .servers
            .iter()
            .filter(|(_, known)| known.addresses.is_empty())
            .map(|(server, _)| *server)
            .collect();
        for server in gone {
            let target = Target::Server(server);
            self.close_connection(target);
            self.handle_broken(now, target, "the server left the cluster");
            self.servers.remove(&server);
        }
    }
}
