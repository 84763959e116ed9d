//! Room: how much a client may have under way, and how much of it an operation takes.

use ramkeep_wire::data;
use ramkeep_wire::limits::MAX_PAYLOAD;

use super::ClientSession;
use super::slots::OperationPhase;
use crate::limits::{MAX_CONTROL, MAX_PENDING, MAX_PENDING_BYTES};
use crate::operations::AnyOperation;
use crate::transaction::Prepares;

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
        let mut buffer = [0; 8];
        let item = operation.item(&mut buffer);
        let rpc_ids = usize::from(item.op.mutates());
        Self {
            slots: 1,
            bytes: (data::item_len(&item) + rpc_ids * size_of::<u64>()).min(MAX_PAYLOAD),
            rpc_ids,
            requests: 0,
        }
    }

    /// What a commit takes.
    pub(crate) fn of_commit(prepares: &Prepares) -> Self {
        Self {
            slots: prepares.keys.len(),
            bytes: prepares.bytes(),
            rpc_ids: prepares.keys.len(),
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
