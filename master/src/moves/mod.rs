//! This master's part in a move of tablets (`docs/design/moves.md`). No IO: the server carries the
//! pulls and their replies.
//!
//! Stopping a tablet while 1 GiB is copied would block its clients for seconds. So the source goes on
//! serving, and notes the keys that change after they were sent:
//!
//! ```text
//!  the source   sends                                            its clients
//!  walks        all objects, in parts of about 64 KiB            are served
//!  catches up   the keys that have changed meanwhile             are served
//!  is frozen    the last changes, saved results, safe version    retry
//!  has released nothing: the coordinators have committed         go to the target
//! ```
//!
//! # Invariants
//! 1. A master takes part in one move at a time, and never in one that is over (rule `ignore-late-orders`).
//! 2. Only the coordinators' decision ends a move here. A master that fails says so and waits.
//!
//! # Limits
//! - A master that regains a range closes its clients' connections.
//! - When a table has 1,024 tablets, only whole tablets move.
//! - One pull is in flight if the source answers within 0.5 ms. If
//!   the backups are near too, 256 KiB may wait for them, even on a narrow link.
//! - Parts in flight take up to about 16 MiB on each master, outside its memory budget.
//! - With `--sync-every 0`, the replay mistakes a slow sync for congestion, which slows the move.
//! - A freeze lasts several round trips.
//! - Each move walks through the source's whole index, however small its ranges are.

mod offers;
mod pace;
mod parts;
mod pulling;
mod source;
mod target;

use std::time::Duration;

use ramkeep_wire::moves::{Move, MoveStage};
use ramkeep_wire::order::OrderReply;
use ramkeep_wire::{ClusterId, LogPosition, MoveId, ServerId};

use crate::store::Store;
use source::Source;
use target::Target;

pub(crate) use offers::{offer, offer_adopted, offer_hot, sampled_tables, weigh_memory};

/// The target's retry delay when the source has no part or the log accepts no entries. It also
/// polls the durable position this often.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum bytes that a target requests at a time.
const MAX_PULLED: usize = 8 << 20;

/// A master's side of a move.
#[derive(Debug)]
pub(crate) enum Side {
    Source(Box<Source>),
    Target(Box<Target>),
}

/// The master's current move, and the id of its last one.
#[derive(Debug, Default)]
pub(crate) struct Mover {
    pub(crate) current: Option<(Move, Side)>,
    last: Option<MoveId>,
}

impl Mover {
    /// Carries out an order for master `me`. `is_synced` says whether the log is on disks up to a
    /// position.
    pub(crate) fn handle_order(
        &mut self,
        store: &Store,
        cluster: ClusterId,
        me: ServerId,
        order: &Move,
        is_synced: impl FnOnce(LogPosition) -> bool,
    ) -> OrderReply {
        if order.stage != MoveStage::Copying {
            return self.end(store, me, order);
        }
        // Orders can arrive late. No decision would ever end a move that began a second time.
        let is_over = self.last >= Some(order.id);
        planted::hook!(MOVE_BEGINS_AGAIN => let is_over = false);
        if is_over {
            return OrderReply::CannotMove("it is over".to_owned());
        }
        if self.current.is_none() {
            let side = if order.to == me {
                Target::begin(store, cluster, order).map(Box::new).map(Side::Target)
            } else {
                Source::begin(store, order).map(Box::new).map(Side::Source)
            };
            match side {
                Ok(side) => self.current = Some((order.clone(), side)),
                Err(reply) => return reply,
            }
        }
        match self.current.as_mut().filter(|(current, _)| current.id == order.id) {
            Some((_, Side::Source(source))) => source.report(store),
            Some((_, Side::Target(target))) => target.report(is_synced),
            None => OrderReply::CannotMove("it takes part in another move".to_owned()),
        }
    }

    fn end(&mut self, store: &Store, me: ServerId, order: &Move) -> OrderReply {
        self.last = self.last.max(Some(order.id));
        let ended = self.current.take_if(|(current, _)| current.id == order.id);
        match (ended, order.stage) {
            (Some((_, Side::Target(target))), MoveStage::Committed(takeover)) => {
                target.take(store, &order.ranges, takeover);
            }
            (Some((_, Side::Target(target))), _) => target.abandon(store),
            (Some((_, Side::Source(_))), MoveStage::Committed(_)) => {
                store.release(&order.ranges, order.to);
            }
            (Some((_, Side::Source(source))), _) => source.abandon(store),
            (None, _) => {}
        }
        // The leader plans the next move by the memory in use, so that must be right again.
        if order.from == me && store.writer().is_sweeping() {
            OrderReply::Moving(0)
        } else {
            OrderReply::Done
        }
    }
}
