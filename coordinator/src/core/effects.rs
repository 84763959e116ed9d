//! The actions that features return to the coordinator, which carries them out in order.

use std::collections::BTreeSet;

use ramkeep_wire::backup::BackupRequest;
use ramkeep_wire::order::{OrderCommand, TabletGrant};
use ramkeep_wire::{ClientId, MoveId, ServerId};

use super::tasks::OrderTask;
use crate::command::{Command, Principal};

/// An action that a feature needs from the leader.
pub(super) enum LeaderEffect {
    Order(ServerId, OrderCommand),
    Ask { server: ServerId, token: u64, request: BackupRequest },
    Propose(Command, Origin),
}

/// The origin of a proposed command, which determines how its outcome is handled.
#[derive(Clone, Debug)]
pub(super) enum Origin {
    /// The coordinator itself.
    Own,
    /// A request to be answered.
    Request(u64),
    /// A request to create a table.
    Create(u64, String, Principal),
    /// A server was found crashed.
    Crash(ServerId),
    /// A server became ready, or its floor rose.
    Report(ServerId),
    /// A server has passed its probation.
    Probation(ServerId),
    /// A step in the recovery of this master.
    Recovery(ServerId),
    /// A server has taken or dropped these pieces.
    Confirmed(ServerId, OrderTask, BTreeSet<TabletGrant>),
    /// A crashed server is fenced.
    Fence(ServerId),
    /// A client's lease has run out.
    Expire(ClientId),
    /// A move ends, or is closed.
    Move(MoveId),
    /// The leader begins a move.
    PlannedMove,
}
