//! What becomes of orders: a server's reply, a full queue, or a loss.

use ramkeep_wire::order::{OrderCommand, OrderReply};
use ramkeep_wire::{Ballot, Micros, ServerId};

use super::Coordinator;
use super::duties::Duty;

impl Coordinator {
    /// A server answered an order.
    pub fn handle_order_reply(
        &mut self,
        now: Micros,
        server: ServerId,
        command: &OrderCommand,
        reply: OrderReply,
    ) {
        self.wake(now);
        if let Some(watch) = self.hear(server) {
            watch.links.answered();
            if *command == OrderCommand::Probe {
                self.claim_is_refused(server);
            }
            self.order_answered(server, command, reply);
        }
        self.reconcile();
    }

    /// A server answered a call that had been given up. So it lives, and its link is only slow.
    pub fn handle_late_reply(&mut self, now: Micros, server: ServerId) {
        self.wake(now);
        if let Some(watch) = self.hear(server) {
            watch.links.answered();
        }
        self.reconcile();
    }

    /// The process at a server's address is too busy for another connection. So the link works.
    pub fn handle_busy(&mut self, server: ServerId) {
        if let Some(watch) = self.leader.watches.get_mut(&server) {
            watch.links.answered();
        }
    }

    /// The queue to a server is full. The order is given again when there is room.
    pub fn handle_no_room(&mut self, now: Micros, server: ServerId, command: &OrderCommand) {
        self.wake(now);
        if let Some(duty) = Duty::of(command) {
            self.leader.duties.no_room(server, duty);
        }
        self.reconcile();
    }

    /// There is room for orders to a server again.
    pub fn handle_room(&mut self, now: Micros, server: ServerId) {
        self.wake(now);
        self.dirty |= self.leader.duties.room(now, server);
        self.reconcile();
    }

    /// An order did not reach a server: `refused` when no process listens at its address, else it
    /// was lost or not answered in time.
    pub fn handle_probe_failed(&mut self, now: Micros, server: ServerId, refused: bool) {
        self.wake(now);
        if let Some(watch) = self.leader.watches.get_mut(&server) {
            watch.links.lost_order();
            if refused {
                watch.refused(now);
                self.dirty = true;
                self.claim_is_free(server);
            }
            self.look_at_links();
        }
        self.reconcile();
    }

    /// A server reports a higher ballot. A server may lie, so only a majority deposes this leader.
    fn overtaken_at(&mut self, server: ServerId, seen: Ballot) {
        let ours = self.ballot();
        if self.leader.overtaken.insert(server) {
            tracing::warn!(%server, %seen, %ours, "a server says that it has seen a higher ballot");
        }
        let servers = self.state.servers().iter();
        let living = servers.filter(|(_, server)| !server.is_crashed());
        let (say, others): (Vec<_>, Vec<_>) =
            living.partition(|(id, _)| self.leader.overtaken.contains(id));
        if say.len() > others.len() {
            tracing::error!(%ours, "most servers report a higher ballot: giving up the lead");
            self.leader.deposed = true;
            self.redirect_all();
        }
    }

    fn order_answered(&mut self, server: ServerId, command: &OrderCommand, reply: OrderReply) {
        match (command, reply) {
            (_, OrderReply::StaleBallot(seen)) if seen > self.ballot() => {
                self.overtaken_at(server, seen);
            }
            (OrderCommand::TakeTablets(grants), OrderReply::Taken(positions))
                if grants.len() == positions.len() =>
            {
                let taken = grants.iter().copied().zip(positions);
                self.tablets_taken(server, Duty::Take, taken);
            }
            (OrderCommand::TakeRecovered(recovered), OrderReply::Taken(positions))
                if recovered.len() == positions.len() =>
            {
                let taken = recovered.iter().map(|one| one.range).zip(positions);
                self.tablets_taken(server, Duty::TakeRecovered, taken);
            }
            (OrderCommand::DropTables(tables), OrderReply::Done) => {
                self.tables_dropped(server, tables);
            }
            (OrderCommand::UpdateServers(list), OrderReply::Done) => {
                self.list_confirmed(server, list.version);
            }
            (OrderCommand::ChangeServers(changes), OrderReply::Done) => {
                self.list_confirmed(server, changes.version);
            }
            (OrderCommand::Probe, _) | (_, OrderReply::StaleBallot(_)) => {}
            (
                OrderCommand::Recover(recovery)
                | OrderCommand::RecoverEstimated(recovery, _)
                | OrderCommand::TakeOver(recovery, _)
                | OrderCommand::RecoverWith(recovery, ..),
                reply,
            ) => {
                self.recover_answered(server, recovery, reply);
            }
            (OrderCommand::Absorb(master), reply) => self.absorb_answered(server, *master, &reply),
            (OrderCommand::Move(order), reply) => self.move_answered(server, order, reply),
            (OrderCommand::Recall(id), OrderReply::Recalled(recalled)) => {
                self.move_recalled(server, *id, recalled);
            }
            (
                OrderCommand::Offer { .. } | OrderCommand::OfferHot { .. },
                OrderReply::Offered(ranges),
            ) => {
                self.offered(server, ranges);
            }
            (OrderCommand::Count, OrderReply::Counted(served)) => self.counted(server, served),
            (OrderCommand::CountCopies, OrderReply::Copies(count)) => {
                self.copies_counted(server, count);
            }
            (OrderCommand::Merge(_), OrderReply::Merged { tablets, at }) => {
                self.merged(server, tablets, at);
            }
            (_, OrderReply::NotReady) => {}
            (command, reply) => {
                tracing::warn!(%server, ?command, ?reply, "reply does not fit its order");
            }
        }
    }
}
