//! Handles the coordinator's orders and server lists.

use std::collections::BTreeMap;

use ramkeep_wire::coordinator::{ServerEntry, ServerList, ServerState};
use ramkeep_wire::moves::MovedDepartures;
use ramkeep_wire::order::{
    Order, OrderCommand, OrderReply, RecoveredTablet, RecoveryOrder, TabletGrant,
};
use ramkeep_wire::placement::{GrowthLimits, MasterLoad};
use ramkeep_wire::{LogPosition, ServerId, TableId, Version};

use super::{ControlPlane, Master, listed};
use crate::moves::{offer, offer_adopted, offer_hot, sampled_tables, weigh_memory};
use crate::recovery::AttemptInputs;
use crate::replication::count_copies;
use crate::store::{Follower, Gate, NotTaken, take_one_by_one};

impl Master {
    /// Carries out an order of the coordinator.
    pub fn handle_order(&self, order: Order) -> OrderReply {
        let mut control = self.control.lock();
        let is_stale = order.ballot < control.ballot;
        planted::hook!(OBEY_OLD_BALLOTS => let is_stale = false);
        if is_stale {
            return OrderReply::StaleBallot(control.ballot);
        }
        control.ballot = control.ballot.max(order.ballot);
        match order.command {
            OrderCommand::Probe => OrderReply::Done,
            OrderCommand::UpdateServers(list) => {
                self.take_list(&mut control, list);
                OrderReply::Done
            }
            // The server expands these changes into a full list, because its backup needs that
            // first.
            OrderCommand::ChangeServers(_) => OrderReply::NotReady,
            // The server answers the first three, and nobody sends the others.
            OrderCommand::Mirror(_)
            | OrderCommand::Checkup(_)
            | OrderCommand::ReportLoad
            | OrderCommand::Unused1
            | OrderCommand::Unused2
            | OrderCommand::Unused3
            | OrderCommand::Unused4 => OrderReply::NotReady,
            OrderCommand::TakeTablets(grants) => {
                self.take_tablets(&control, &grants, |grants| self.store.take_tablets(grants))
            }
            OrderCommand::TakeRecovered(recovered) => self.take_recovered(&control, &recovered),
            OrderCommand::Recover(order) => {
                self.recover(&mut control, order, |_| AttemptInputs::default())
            }
            OrderCommand::RecoverEstimated(order, estimate) => {
                let inputs =
                    |_| AttemptInputs { estimate: Some(estimate), ..AttemptInputs::default() };
                self.recover(&mut control, order, inputs)
            }
            OrderCommand::RecoverWith(order, estimate, adopted) => {
                let inputs = |_| AttemptInputs { estimate, adopted: Some(adopted), follower: None };
                self.recover(&mut control, order, inputs)
            }
            OrderCommand::TakeOver(order, estimate) => {
                let inputs = |follower| AttemptInputs { estimate, adopted: None, follower };
                self.recover(&mut control, order, inputs)
            }
            OrderCommand::Absorb(master) => self.absorption(&mut control, master),
            OrderCommand::Move(order) => self.handle_move(&mut control, &order),
            OrderCommand::Offer { bytes, may_split } => {
                OrderReply::Offered(offer(&self.store, bytes, may_split, &[]))
            }
            OrderCommand::OfferExcept { bytes, may_split, kept } => {
                OrderReply::Offered(offer(&self.store, bytes, may_split, &kept))
            }
            OrderCommand::WeighMemory(tables) => weigh_memory(&self.store, &tables),
            OrderCommand::OfferHot { per_mille, bytes } => {
                OrderReply::Offered(Vec::from_iter(offer_hot(&self.store, per_mille, bytes)))
            }
            OrderCommand::OfferAdopted => OrderReply::Offered(offer_adopted(&self.store)),
            OrderCommand::LimitGrowth(limits) => self.limit_growth(limits),
            OrderCommand::CountCopies => {
                OrderReply::Copies(count_copies(&control.replication.map, &control.list))
            }
            OrderCommand::Merge(spans) => self.merge(&control, &spans),
            OrderCommand::CloseTablets { tablets, .. } => self.close(&tablets),
            OrderCommand::ReserveVersions { tablets, .. } => self.reserve(&tablets),
            OrderCommand::DropTables(tables) => self.drop_when_closed(&tables),
            OrderCommand::DiscardTables(tables) => self.discard(&tables),
        }
    }

    /// The load of this master, whose workers are as busy as the server has measured.
    #[must_use]
    pub fn load(&self, busy_percent: u8) -> MasterLoad {
        let tables = sampled_tables(&self.store);
        MasterLoad { operations: self.served_operations(), busy_percent, tables }
    }

    fn merge(&self, control: &ControlPlane, spans: &[TabletGrant]) -> OrderReply {
        let (tablets, at) = self.store.merge(spans, control.replication.syncing.oldest_leaving());
        OrderReply::Merged { tablets, at }
    }

    fn limit_growth(&self, limits: GrowthLimits) -> OrderReply {
        let mut writer = self.store.writer();
        writer.set_log_room(limits.log_room);
        let memory = writer.stats().memory;
        writer.moves_mut().limit_growth(limits, memory);
        OrderReply::Done
    }

    fn served_operations(&self) -> u64 {
        self.store.operations().map(|counted| counted.2).sum()
    }

    fn close(&self, tablets: &[RecoveredTablet]) -> OrderReply {
        OrderReply::Prepared(self.store.close_tablets(tablets))
    }

    fn reserve(&self, tablets: &[(TabletGrant, Version)]) -> OrderReply {
        OrderReply::Prepared(self.store.reserve_and_sync(tablets))
    }

    fn drop_when_closed(&self, tables: &[TableId]) -> OrderReply {
        if self.store.close_tables(tables) { self.discard(tables) } else { OrderReply::NotReady }
    }

    fn discard(&self, tables: &[TableId]) -> OrderReply {
        // A repeated order finds nothing to drop.
        let _ = self.store.drop_tables(tables);
        OrderReply::Dropped(self.store.writer().log().safe_version())
    }

    /// Handles a recovery order. If the attempt starts, `inputs` gets this server's follower of the
    /// crashed master.
    fn recover(
        &self,
        control: &mut ControlPlane,
        order: RecoveryOrder,
        inputs: impl FnOnce(Option<Follower>) -> AttemptInputs,
    ) -> OrderReply {
        if self.is_fenced() || !control.replication.ready() {
            return OrderReply::NotReady;
        }
        // The target of a move may have served the range and crashed (rule `stay-frozen-until-abort`).
        let tablets = self.store.tablets();
        let mut ranges = order.tablets.iter().map(|lost| lost.range);
        let is_frozen = ranges.any(|range| tablets.is_frozen(range.table, range.first, range.last));
        planted::hook!(RECOVER_FROM_FROZEN => let is_frozen = false);
        if is_frozen {
            return OrderReply::NotReady;
        }
        // Learn of ended client leases before the replay: their completions may be gone already.
        self.store.clients_ended(&order.ended);
        let id = order.id();
        let mut recoveries = self.recoveries();
        let inputs = || inputs(self.following.take(id.master));
        let reply = recoveries.handle_order_with(&self.store, order, &control.list, inputs);
        // The crashed master's replicas are freed after this reply (rule `sync-before-freeing`).
        let finished = recoveries.finished(id);
        planted::hook!(RECOVERED_UNSYNCED => let finished = None);
        planted::hook!(RECOVERED_BEFORE_DURABLE => let finished = None);
        match finished {
            Some((end, unfinished)) if !control.replication.reaches_disks(end) => unfinished,
            _ => match reply {
                OrderReply::Recovered(at) => self.recovered(control, id.master, at),
                reply => reply,
            },
        }
    }

    fn take_recovered(&self, control: &ControlPlane, recovered: &[RecoveredTablet]) -> OrderReply {
        let tables = recovered.iter().map(|tablet| tablet.range.table);
        let subscriptions = tables.map(|table| MovedDepartures { table, keys: Vec::new() });
        self.store.keep_departures(subscriptions.collect());
        self.take_tablets(control, recovered, |some| self.store.take_recovered(some))
    }

    /// Takes all tablets in one step, or falls back to taking them one by one.
    fn take_tablets<T>(
        &self,
        control: &ControlPlane,
        given: &[T],
        take: impl Fn(&[T]) -> Result<Vec<LogPosition>, NotTaken>,
    ) -> OrderReply {
        if self.is_fenced() || !control.replication.ready() {
            return OrderReply::NotReady;
        }
        match take(given) {
            Ok(positions) => OrderReply::Taken(positions.into_iter().map(Some).collect()),
            Err(NotTaken::Sweeping(_)) => OrderReply::NotReady,
            // One tablet that cannot be taken must not block the others.
            Err(_) => OrderReply::Taken(take_one_by_one(given, take, |why| {
                tracing::error!(%why, "cannot take a tablet from the coordinator");
            })),
        }
    }

    /// Applies a server list if it is newer than the current one.
    pub(super) fn take_list(&self, control: &mut ControlPlane, mut list: ServerList) {
        if list.version <= control.list.version {
            return;
        }
        let is_joining =
            |id| listed(&list, id).is_some_and(|entry| entry.state == ServerState::Joining);
        list.probation = list.draining.iter().copied().filter(|id| is_joining(*id)).collect();
        if list.access != control.list.access {
            self.store.set_access(list.access.clone());
        }
        if list.indexes != control.list.indexes {
            self.store.set_indexes(&list.indexes);
        }
        let before = std::mem::replace(&mut control.list, list);
        let ControlPlane { replication, list, .. } = control;
        // The coordinator removes only crashed servers from the list.
        let gone = before.servers.iter().map(|entry| entry.server);
        for server in gone.filter(|server| listed(list, *server).is_none()) {
            replication.crashed(server);
        }
        for entry in &list.servers {
            let known = listed(&before, entry.server);
            let is_crashed = entry.state == ServerState::Crashed;
            if entry.server == self.config.me {
                if is_crashed {
                    self.fence();
                }
                continue;
            }
            if let (None, Some(old)) = (known, entry.replaces) {
                replication.inherited(entry.server, old);
            }
            // Each crash is handled once, although later lists repeat it.
            if is_crashed && known.is_none_or(|known| known.state != ServerState::Crashed) {
                replication.crashed(entry.server);
            }
        }
        let is_balanced = list.is_balancing && self.other_masters(list).next().is_some();
        self.store.writer().moves_mut().set_balanced(is_balanced);
        self.set_recovery_headroom(list, replication.map.target.minimum());
        replication.map.set_recovering(list.servers.iter().any(waits_for_recovery));
        self.recoveries().take_list(&self.store, list);
        let backups = list.servers.iter().filter(|entry| list.takes_replicas(entry));
        let others = backups.map(|entry| entry.server).filter(|id| *id != self.config.me);
        replication.take_list(others, list);
        self.publish_links(control);
    }

    /// The other masters that may get tablets.
    fn other_masters(&self, list: &ServerList) -> impl Iterator<Item = ServerId> {
        let up = list
            .servers
            .iter()
            .filter(|entry| entry.roles.master && entry.state == ServerState::Up);
        up.map(|entry| entry.server)
            .filter(|id| *id != self.config.me && !list.draining.contains(id))
    }

    /// Makes eviction leave memory free for the data of the largest failure domain, or else of one master.
    pub(super) fn set_recovery_headroom(&self, list: &ServerList, min_replicas: usize) {
        let mut domains = BTreeMap::<_, usize>::new();
        for master in self.other_masters(list).chain([self.config.me]) {
            *domains.entry(list.domains.get(&master)).or_default() += 1;
        }
        let masters: usize = domains.values().sum();
        let largest = domains.into_values().max().unwrap_or(1);
        let units = if 2 * largest <= masters { masters / largest } else { masters };
        let backups = list.servers.iter().filter(|entry| list.takes_replicas(entry)).count();
        // The crashed server and the recovery master are no backups for the recovered data.
        let survives_crash = backups > min_replicas + 1;
        let recovers = list.servers.iter().any(waits_for_recovery);
        self.store.keep_room_for_recovery(match (recovers, survives_crash) {
            // The headroom that was kept for the crashed masters is all that their data needs.
            (true, _) => units + 1,
            (false, true) => units,
            (false, false) => 1,
        });
    }

    /// Fences this master after it was declared crashed: it stops granting, writing and recording.
    pub fn fence(&self) {
        self.lease.fence();
        self.store.set_write_gate(Gate::NotReady);
    }
}

pub(super) fn waits_for_recovery(entry: &ServerEntry) -> bool {
    entry.roles.master && entry.state == ServerState::Crashed && !entry.recovered
}
