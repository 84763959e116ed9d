//! Connects this master's side of a move with its orders, its replication and its server.

use ramkeep_wire::moves::{Move, MoveStage, Pull, PullReply};
use ramkeep_wire::order::{OrderCommand, OrderReply, TabletGrant};
use ramkeep_wire::{LogPosition, Micros, ServerId, postcards};

use super::{ControlPlane, Master, MasterConfig};
use crate::moves::Side;
use crate::share::{Share, Stake};

impl Master {
    pub(super) fn handle_move(&self, control: &mut ControlPlane, order: &Move) -> OrderReply {
        if self.is_fenced() {
            return OrderReply::NotReady;
        }
        let MasterConfig { cluster, me, .. } = self.config;
        let mut mover = self.mover.lock();
        let reply =
            mover.handle_order(&self.store, cluster, me, order, |end| self.is_synced(control, end));
        if let Some((current, Side::Target(target))) = &mut mover.current {
            // During a recovery, only a standby that lacks memory gives ranges away.
            target.is_drain = control.list.draining.contains(&current.from)
                || control.replication.map.awaits_recovery();
            target.set_shares_cores(control.replication.map.may_share_cores(current.from));
        }
        reply
    }

    pub(super) fn is_synced(&self, control: &mut ControlPlane, end: LogPosition) -> bool {
        let is_durable = self.store.durability().reached(end).is_some();
        planted::hook!(MOVED_UNSYNCED => return is_durable);
        is_durable && control.replication.reaches_disks(end)
    }

    /// Whether an order may make this master serve a range that has moved away from it. Calls that
    /// clients sent before must not run then (rule `regain-closes-old-connections`).
    #[must_use]
    pub fn regains(&self, command: &OrderCommand) -> bool {
        let is_regained = |range: &TabletGrant| {
            !self.store.tablets().owns_range(range.table, range.first, range.last)
                && self.store.has_released(range)
        };
        planted::hook!(REGAIN_KEEPS_CONNECTIONS => return false);
        match command {
            OrderCommand::TakeRecovered(all) => all.iter().any(|tablet| is_regained(&tablet.range)),
            OrderCommand::Move(order) => {
                matches!(order.stage, MoveStage::Committed(_))
                    && order.to == self.config.me
                    && order.ranges.iter().any(is_regained)
            }
            _ => false,
        }
    }

    /// Appends the payload that answers a pull of server `from`.
    pub fn handle_pull(&self, now: Micros, from: ServerId, pull: &Pull, out: &mut Vec<u8>) {
        let mut mover = self.mover.lock();
        let payload = match &mut mover.current {
            Some((order, Side::Source(source))) if (order.id, order.to) == (pull.id, from) => {
                let gives_way = self.priority.share(now, Stake::Planned) != Share::ALL;
                source.answer(now, &self.store, &order.ranges, pull, gives_way)
            }
            _ => None,
        };
        match payload {
            Some(payload) => out.extend_from_slice(payload),
            None => out.extend(postcards::encode(&PullReply::Later)),
        }
    }

    /// Does the work of a move's target. Returns whether to call [`Master::certify_and_send`].
    pub fn drive_move(&self, now: Micros) -> bool {
        match &mut self.mover.lock().current {
            Some((_, Side::Target(target))) => target.drive(now, &self.store),
            _ => false,
        }
    }

    /// The next pull, and its source. The server always calls [`Master::handle_pulled`] afterwards.
    pub fn poll_pull(&self, now: Micros) -> Option<(ServerId, Pull)> {
        let is_due = match &self.mover.lock().current {
            Some((_, Side::Target(target))) => target.is_pull_due(now),
            _ => false,
        };
        if !is_due {
            return None;
        }
        // The control lock comes first in the lock order, so the mover is locked and checked again.
        let replication = &mut self.control.lock().replication;
        let Some((order, Side::Target(target))) = &mut self.mover.lock().current else {
            return None;
        };
        // The frames of a crashed master come back only after the moves of its standby.
        if replication.map.runs_short_of_frames() && !replication.map.awaits_recovery() {
            target.fail(&self.store, "its backups are short of frames".to_owned());
        }
        let is_synced = |end| replication.reaches_disks(end);
        let pull = target.poll_pull(now, order.id, is_synced)?;
        Some((order.from, pull))
    }

    /// Handles the reply to a pull (`None`: no reply).
    pub fn handle_pulled(&self, now: Micros, pull: &Pull, payload: Option<&[u8]>) {
        if let Some((order, Side::Target(target))) = &mut self.mover.lock().current
            && order.id == pull.id
        {
            target.handle_reply(now, &self.store, pull.part, payload);
        }
    }

    /// When [`Master::drive_move`] and [`Master::poll_pull`] are due.
    #[must_use]
    pub fn move_timeout(&self) -> Option<Micros> {
        match &self.mover.lock().current {
            Some((_, Side::Target(target))) => target.next_timeout(),
            _ => None,
        }
    }

    /// What depends on the move from this master. Clients wait for frozen ranges, and adopted ones lack
    /// a copy. Any other move gives way to the healing of this master's log.
    #[must_use]
    pub fn stake_of_move(&self) -> Stake {
        let is_frozen = matches!(&self.mover.lock().current, Some((_, Side::Source(source))) if source.is_frozen());
        if is_frozen {
            Stake::Blocking
        } else if self.store.tablets().is_adopting() {
            Stake::Repair
        } else if self.control.lock().replication.map.replaces_lost_replicas() {
            Stake::Deferrable
        } else {
            Stake::Planned
        }
    }

    /// Whether this master takes part in a move.
    #[must_use]
    pub fn moves(&self) -> bool {
        self.mover.lock().current.is_some()
    }

    pub(super) fn watch_move(&self, now: Micros) {
        if let Some((_, Side::Source(source))) = &mut self.mover.lock().current {
            source.watch(now, &self.store);
        }
    }
}
