//! Room: how much a client may have under way, and how much of it an operation takes.

use ramkeep_wire::Micros;
use ramkeep_wire::data::{self, Item};
use ramkeep_wire::limits::MAX_PAYLOAD;

use super::slots::OperationPhase;
use super::{CallId, ClientSession, NotStarted, OpId};
use crate::error::Error;
use crate::limits::{MAX_CONTROL, MAX_PENDING, MAX_PENDING_BYTES};
use crate::operations::AnyOperation;
use crate::transaction::Prepares;

/// Operations of one call that are under way at once.
pub(crate) const WINDOW: usize = 4_096;
/// A window takes no further operation once it has this many bytes.
const WINDOW_BYTES: usize = 8 << 20;

/// An amount of each of the things that run out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Room {
    pub(crate) slots: usize,
    pub(crate) bytes: usize,
    pub(crate) rpc_ids: usize,
    /// Requests to the coordinators.
    pub(crate) requests: usize,
}

impl Room {
    pub(crate) const NONE: Self = Self { slots: 0, bytes: 0, rpc_ids: 0, requests: 0 };
    /// What a request to the coordinators takes.
    pub(crate) const REQUEST: Self = Self { requests: 1, ..Self::NONE };

    /// What an operation takes. One that is too large counts as the largest, and is refused when it
    /// begins.
    #[inline]
    pub(crate) fn of(operation: AnyOperation<'_>) -> Self {
        Self::of_item(&operation.item(&mut [0; 8]))
    }

    #[inline]
    fn of_item(item: &Item<'_>) -> Self {
        let rpc_ids = usize::from(item.op.mutates());
        Self {
            slots: 1,
            bytes: (data::item_len(item) + rpc_ids * size_of::<u64>()).min(MAX_PAYLOAD),
            rpc_ids,
            requests: 0,
        }
    }

    /// What the first window of these operations takes.
    pub(crate) fn of_window<'o>(operations: impl Iterator<Item = AnyOperation<'o>>) -> Self {
        let mut room = Self::NONE;
        for operation in operations.take(WINDOW) {
            room = room.plus(Self::of(operation));
            if room.bytes >= WINDOW_BYTES {
                break;
            }
        }
        room
    }

    /// What a commit takes.
    pub(crate) fn of_commit(prepares: &Prepares) -> Self {
        Self {
            slots: prepares.slots(),
            bytes: prepares.bytes(),
            rpc_ids: prepares.rpc_ids(),
            requests: 0,
        }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        self.zip(other, usize::saturating_add)
    }

    /// What `self` has more of than `other`.
    pub(crate) fn minus(self, other: Self) -> Self {
        self.zip(other, usize::saturating_sub)
    }

    /// Whether both have some of the same thing.
    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.zip(other, usize::min) != Self::NONE
    }

    fn zip(self, other: Self, with: fn(usize, usize) -> usize) -> Self {
        Self {
            slots: with(self.slots, other.slots),
            bytes: with(self.bytes, other.bytes),
            rpc_ids: with(self.rpc_ids, other.rpc_ids),
            requests: with(self.requests, other.requests),
        }
    }
}

impl<L: Clone> ClientSession<L> {
    /// Like [`ClientSession::begin_many_any`], but begins only the first window of the operations.
    pub(crate) fn begin_window<'o>(
        &mut self,
        now: Micros,
        call: CallId,
        operations: impl Iterator<Item = AnyOperation<'o>>,
        deadline: Micros,
        begun: &mut Vec<Result<OpId, Error>>,
    ) {
        let mut bytes = 0;
        for operation in operations.take(WINDOW) {
            let mut buffer = [0; 8];
            let mut item = operation.item(&mut buffer);
            bytes += Room::of_item(&item).bytes;
            match self.begin_item(now, call, operation, &mut item, deadline) {
                Ok(op) => begun.push(Ok(op)),
                Err(NotStarted::Refused(error)) => begun.push(Err(error)),
                Err(NotStarted::Full) => break,
            }
            if bytes >= WINDOW_BYTES {
                break;
            }
        }
    }

    /// The room that no operation takes.
    pub(crate) fn free_room(&self) -> Room {
        Room {
            slots: MAX_PENDING - self.slots.len(),
            bytes: MAX_PENDING_BYTES.saturating_sub(self.slots.bytes()),
            rpc_ids: self.rpcs.room(),
            requests: MAX_CONTROL.saturating_sub(self.conversation.under_way()),
        }
    }

    /// Frees the slots of finished operations. Their results can still be taken.
    pub(crate) fn set_results_aside(&mut self) {
        for index in 0..self.slots.high_water() {
            let (op, slot) = self.slots.at(index);
            if slot.phase == OperationPhase::Done
                && let Some(result) = self.slots.take(op)
            {
                self.results.insert(op, result);
            }
        }
    }
}
