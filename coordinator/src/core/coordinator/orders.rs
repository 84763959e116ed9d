//! Handles the outcomes of orders: a server's reply, a full queue, or a loss.

use std::collections::BTreeMap;

use ramkeep_wire::backup::BackupResponse;
use ramkeep_wire::checkup::Checkup;
use ramkeep_wire::order::{OrderCommand, OrderReply, RecoveryOrder, TabletGrant};
use ramkeep_wire::{Ballot, ListVersion, LogPosition, MapVersion, Micros, ServerId, TableId};

use super::{Coordinator, LeaderState};
use crate::command::Command;
use crate::core::cuts::LinkWatch;
use crate::core::effects::Origin;
use crate::core::moves::{Handbacks, merged};
use crate::core::tasks::{self, OrderTask};
use crate::limits::RECOVERY_BACKOFF;

impl Coordinator {
    /// Handles a server's reply to an order.
    pub fn handle_order_reply(
        &mut self,
        now: Micros,
        server: ServerId,
        command: &OrderCommand,
        reply: OrderReply,
    ) {
        self.advance_clock(now);
        if self.leader.detector.heard(self.now, &self.state, server) {
            self.leader.cuts.record(server, LinkWatch::answered);
            if *command == OrderCommand::Probe {
                self.refuse_claims_on(server);
            }
            self.order_answered(server, command, reply);
        }
        self.reconcile();
    }

    /// Handles a reply to a call that timed out. The server is alive, and its link is only slow.
    pub fn handle_late_reply(&mut self, now: Micros, server: ServerId) {
        self.advance_clock(now);
        if self.leader.detector.heard(self.now, &self.state, server) {
            self.leader.cuts.record(server, LinkWatch::answered);
        }
        self.reconcile();
    }

    /// Handles a connection that a server refused as busy, which shows that the link works.
    pub fn handle_busy(&mut self, server: ServerId) {
        self.leader.cuts.record(server, LinkWatch::answered);
    }

    /// Reports that the queue to a server is full. The order is resent when it has free space.
    pub fn handle_queue_full(&mut self, now: Micros, server: ServerId, command: &OrderCommand) {
        self.advance_clock(now);
        if let Some(task) = OrderTask::of(command) {
            self.leader.tasks.queue_full(server, task);
        }
        self.reconcile();
    }

    /// Reports that the queue to a server has free space again.
    pub fn handle_queue_ready(&mut self, now: Micros, server: ServerId) {
        self.advance_clock(now);
        self.dirty |= self.leader.tasks.queue_ready(now, server);
        self.reconcile();
    }

    /// An order did not reach a server: `refused` when no process listens at its address, else it
    /// was lost or not answered in time.
    pub fn handle_probe_failed(&mut self, now: Micros, server: ServerId, refused: bool) {
        self.advance_clock(now);
        if let Some(watch) = self.leader.detector.watch(server) {
            self.leader.cuts.record(server, LinkWatch::lost_order);
            self.leader.checkups.lost_order(server);
            if refused {
                watch.refused(now);
                self.dirty = true;
                // Nothing listens at the original's address, so the claimant is its restart.
                for claimant in self.claims.take(|original| original == server) {
                    self.admit(claimant);
                }
            }
            self.dirty |= self.leader.cuts.start_checks(self.now);
        }
        self.reconcile();
    }

    /// Handles the answer to [`crate::CoreOutput::Ask`], with the fetched bytes. `None`: the query or
    /// its answer was lost.
    pub fn handle_backup_answer(
        &mut self,
        now: Micros,
        server: ServerId,
        token: u64,
        answer: Option<(BackupResponse, Vec<u8>)>,
    ) {
        self.advance_clock(now);
        if answer.is_some()
            && let Some(watch) = self.leader.detector.watch(server)
        {
            watch.mark_alive(now);
            self.leader.cuts.record(server, LinkWatch::answered);
        }
        let searched =
            self.recoveries.backup_answered(self.now, &self.state, server, token, answer);
        if let Some(damaged) = searched {
            damaged.into_iter().for_each(|replica| self.leader.damaged.record(replica));
            self.dirty = true;
        }
        self.reconcile();
    }

    /// A server reports a higher ballot. A server may lie, so only a majority deposes this leader.
    fn handle_higher_ballot(&mut self, server: ServerId, seen: Ballot) {
        let ours = self.ballot();
        if self.leader.overtaken.insert(server) {
            tracing::warn!(%server, %seen, %ours, "a server says that it has seen a higher ballot");
        }
        let live = self.state.servers().live();
        let (say, others): (Vec<_>, Vec<_>) =
            live.partition(|(id, _)| self.leader.overtaken.contains(id));
        if say.len() > others.len() {
            tracing::error!(%ours, "most servers report a higher ballot: giving up the lead");
            self.leader.deposed = true;
            self.redirect_all();
        }
    }

    fn order_answered(&mut self, server: ServerId, command: &OrderCommand, reply: OrderReply) {
        match (command, reply) {
            (_, OrderReply::StaleBallot(seen)) if seen > self.ballot() => {
                self.handle_higher_ballot(server, seen);
            }
            (OrderCommand::TakeTablets(grants), OrderReply::Taken(positions))
                if grants.len() == positions.len() =>
            {
                let taken = grants.iter().copied().zip(positions);
                self.tablets_taken(server, OrderTask::Take, taken);
            }
            (OrderCommand::TakeRecovered(recovered), OrderReply::Taken(positions))
                if recovered.len() == positions.len() =>
            {
                let taken = recovered.iter().map(|tablet| tablet.range).zip(positions);
                self.tablets_taken(server, OrderTask::TakeRecovered, taken);
            }
            (OrderCommand::CloseTablets { map, .. }, OrderReply::Prepared(tablets)) => {
                self.tablets_prepared(server, OrderTask::Close, tablets, *map);
            }
            (OrderCommand::ReserveVersions { map, .. }, OrderReply::Prepared(tablets)) => {
                self.tablets_prepared(server, OrderTask::Reserve, tablets, *map);
            }
            (
                OrderCommand::DropTables(tables) | OrderCommand::DiscardTables(tables),
                reply @ (OrderReply::Done | OrderReply::Dropped(_)),
            ) => self.tables_dropped(server, tables, &reply),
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
            ) => self.recover_answered(server, recovery, reply),
            (OrderCommand::Absorb(master), reply) => self.absorb_answered(server, *master, &reply),
            (OrderCommand::Mirror(part), OrderReply::Mirrored(progress)) => {
                self.leader.publisher.answered(self.now, server, part, progress);
                self.dirty = true;
            }
            (OrderCommand::Mirror(_), OrderReply::Diverged) => {
                if let Ok(found) = self.state.live_server(server) {
                    self.record_diverged(&found.addresses.clone(), server);
                }
            }
            (OrderCommand::Checkup(checkup), reply) => {
                self.checkup_answered(server, checkup, reply);
            }
            (OrderCommand::CountCopies, OrderReply::Copies(count)) => {
                self.leader.copies.counted(server, count);
            }
            (OrderCommand::LimitGrowth(limits), OrderReply::Done) => {
                self.leader.growth.confirm(server, *limits);
            }
            (command, reply) => self.move_order_answered(server, command, reply),
        }
    }

    fn checkup_answered(&mut self, server: ServerId, checkup: &Checkup, reply: OrderReply) {
        let lacks_directory = matches!(reply, OrderReply::VitalsWithoutDirectory(..));
        let (vitals, faults) = match reply {
            OrderReply::Vitals(vitals) => (vitals, Vec::new()),
            OrderReply::VitalsWithFaults(vitals, faults)
            | OrderReply::VitalsWithoutDirectory(vitals, faults) => (*vitals, faults),
            OrderReply::NotReady => return,
            reply => return tracing::warn!(%server, ?reply, "reply does not fit a checkup"),
        };
        let checkups = &mut self.leader.checkups;
        let is_last = checkups.answered(self.now, &self.state, server, checkup, vitals, faults);
        self.dirty |= checkups.due() == Some(self.now);
        if lacks_directory {
            checkups.disks.record_lost_directory(server);
        }
        if is_last && !self.state.probation().is_empty() {
            self.leader.cuts.check_soon(self.now);
            self.dirty = true;
        }
    }

    /// Sends a master its limits of growth, if they have changed.
    pub(super) fn limit_growth(&mut self, master: ServerId) {
        let mut growth = std::mem::take(&mut self.leader.growth);
        let limits = growth.poll(&self.view(), master, &self.leader.planner);
        self.leader.growth = growth;
        if let Some(limits) = limits {
            self.order(master, OrderCommand::LimitGrowth(limits));
        }
    }

    /// Handles the reply to an order that plans, runs or finds a move.
    fn move_order_answered(&mut self, server: ServerId, command: &OrderCommand, reply: OrderReply) {
        let now = self.now;
        let mut effects = Vec::new();
        match (command, reply) {
            (OrderCommand::Move(order), reply) => {
                self.dirty |= self.leader.moves.answered(now, server, order, reply, &mut effects);
            }
            (
                OrderCommand::Offer { .. } | OrderCommand::OfferHot { .. },
                OrderReply::Offered(ranges),
            ) => {
                effects.extend(self.leader.planner.rounds.offered(
                    now,
                    &self.state,
                    server,
                    ranges,
                ));
            }
            (OrderCommand::OfferAdopted, OrderReply::Offered(ranges)) => {
                effects.extend(Handbacks::offered(&self.view(), server, ranges));
            }
            (OrderCommand::WeighMemory(asked), OrderReply::WeighedMemory { tables, taken }) => {
                let growth =
                    self.leader.sizes.record(now, &self.state, server, asked, &tables, taken);
                self.dirty |= self.leader.planner.weighed(now, growth);
            }
            (OrderCommand::ReportLoad, OrderReply::Load(load)) => {
                self.leader.planner.traffic.counted(now, server, load);
            }
            (OrderCommand::Merge(_), OrderReply::Merged { tablets, at }) => {
                merged(&self.state, server, tablets, at, &mut effects);
            }
            (_, OrderReply::NotReady) => {}
            (command, reply) => {
                tracing::warn!(%server, ?command, ?reply, "reply does not fit its order");
            }
        }
        self.execute(effects);
    }

    /// Handles a recovery master's reply, unless its attempt is abandoned.
    fn recover_answered(&mut self, server: ServerId, order: &RecoveryOrder, reply: OrderReply) {
        let LeaderState { detector, tasks, .. } = &mut self.leader;
        let now = self.now;
        let mut effects = Vec::new();
        let has_failed = self.state.recoveries().is_current(server, order.id())
            && self.recoveries.replay_answered(now, detector, server, order, reply, &mut effects);
        if has_failed {
            tasks.postpone(server, OrderTask::Recover(order.id()), now + RECOVERY_BACKOFF.min);
            self.dirty = true;
        }
        self.execute(effects);
    }

    /// Handles the answer of a master that has adopted the segments of `master`.
    fn absorb_answered(&mut self, by: ServerId, master: ServerId, reply: &OrderReply) {
        if self.state.adopted_master(by) != Some(master) {
            return;
        }
        match reply {
            OrderReply::Absorbing(progress) => {
                self.dirty |= self.leader.standbys.record_progress(by, *progress);
            }
            // If the command is lost, the next answer repeats it.
            OrderReply::Done => self.propose(&Command::AdoptionEnded { master, by }, Origin::Own),
            _ => {}
        }
    }

    /// Records that a server has this version of the server list.
    pub(super) fn list_confirmed(&mut self, server: ServerId, version: ListVersion) {
        self.dirty |= self.leader.detector.confirm_list(server, version);
        if self.leader.detector.known_to(server) >= Some(self.state.list_version()) {
            self.leader.tasks.done(server, OrderTask::Update);
        }
    }

    /// Handles an owner's reply: for each tablet its log position at takeover, or `None` if it
    /// refused the tablet.
    fn tablets_taken(
        &mut self,
        owner: ServerId,
        task: OrderTask,
        tablets: impl Iterator<Item = (TabletGrant, Option<LogPosition>)>,
    ) {
        let mut taken = BTreeMap::new();
        let mut refused = 0;
        for (tablet, mut position) in tablets {
            planted::hook!(REFUSED_IS_TAKEN => position.get_or_insert(LogPosition::ZERO));
            match position {
                Some(position) => _ = taken.insert(tablet, position),
                None => refused += 1,
            }
            if position.is_some() && self.state.table(tablet.table).is_none() {
                // The owner took a table that is gone by now, and must drop it again.
                self.leader.tasks.undo(owner, tablet.table);
                self.leader.followed = None;
            }
        }
        if refused > 0 {
            tracing::warn!(%owner, refused, "an owner refused tablets: its trace says why");
        }
        let pieces = taken.keys().copied().collect();
        let fresh = self.leader.tasks.confirmed(self.now, owner, task, &pieces);
        self.dirty = true;
        // Orders are repeated, and so are replies. Each tablet is proposed only once.
        taken.retain(|tablet, _| fresh.contains(tablet));
        if !taken.is_empty() {
            let taken = taken.into_iter().collect();
            let origin = Origin::Confirmed(owner, task, fresh);
            self.propose(&Command::TabletsTaken { owner, taken }, origin);
        }
    }

    /// Handles an owner's confirmation that it has done `task` for these tablets of map version `map`.
    fn tablets_prepared(
        &mut self,
        owner: ServerId,
        task: OrderTask,
        tablets: Vec<TabletGrant>,
        map: MapVersion,
    ) {
        let pieces = tablets.into_iter().collect();
        let fresh = self.leader.tasks.confirmed(self.now, owner, task, &pieces);
        self.dirty = true;
        if !fresh.is_empty() {
            let tablets = fresh.iter().copied().collect();
            let origin = Origin::Confirmed(owner, task, fresh);
            self.propose(&Command::TabletsPrepared { owner, tablets, map }, origin);
        }
    }

    /// Handles an owner's confirmation that it has dropped these tables.
    fn tables_dropped(&mut self, owner: ServerId, tables: &[TableId], reply: &OrderReply) {
        let pieces = tables.iter().map(|table| tasks::whole(*table)).collect();
        let fresh = self.leader.tasks.confirmed(self.now, owner, OrderTask::Drop, &pieces);
        self.dirty = true;
        if !fresh.is_empty() {
            let tables = fresh.iter().map(|piece| piece.table).collect();
            let origin = Origin::Confirmed(owner, OrderTask::Drop, fresh);
            let command = match *reply {
                OrderReply::Dropped(safe) => Command::TablesDroppedAt { owner, tables, safe },
                _ => Command::TablesDropped { owner, tables },
            };
            self.propose(&command, origin);
        }
    }
}
