//! Capacity: the limits on a client's pending work, and the share that an operation needs.
#![cfg_attr(not(feature = "shell"), allow(dead_code, reason = "only the runtime queues callers"))]

use ramkeep_wire::data::{self, Item};
use ramkeep_wire::limits::MAX_PAYLOAD;

use crate::operations::AnyOperation;
use crate::transaction::Prepares;

/// Maximum number of operations of one call in flight. A larger batch runs as several *windows*, one after
/// another.
pub(crate) const WINDOW: usize = 4_096;
/// A window takes no further operation once it has this many bytes.
pub(super) const WINDOW_BYTES: usize = 8 << 20;

/// An amount of each limited resource of a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Capacity {
    pub(crate) slots: usize,
    pub(crate) bytes: usize,
    pub(crate) rpc_ids: usize,
    /// Requests to the coordinators.
    pub(crate) requests: usize,
}

impl Capacity {
    pub(crate) const NONE: Self = Self { slots: 0, bytes: 0, rpc_ids: 0, requests: 0 };
    /// The capacity that a request to the coordinators needs.
    pub(crate) const REQUEST: Self = Self { requests: 1, ..Self::NONE };

    /// The capacity that an operation needs. An oversized one counts as the largest valid one, and
    /// is refused when it begins.
    #[inline]
    pub(crate) fn of(operation: AnyOperation<'_>) -> Self {
        Self::of_item(&operation.item(&mut [0; 8]))
    }

    #[inline]
    pub(super) fn of_item(item: &Item<'_>) -> Self {
        let rpc_ids = usize::from(item.op.mutates());
        Self {
            slots: 1,
            bytes: (data::item_len(item) + rpc_ids * size_of::<u64>()).min(MAX_PAYLOAD),
            rpc_ids,
            requests: 0,
        }
    }

    /// The capacity that the first window of `operations` needs.
    pub(crate) fn of_window<'o>(operations: impl Iterator<Item = AnyOperation<'o>>) -> Self {
        let mut capacity = Self::NONE;
        for operation in operations.take(WINDOW) {
            capacity = capacity.plus(Self::of(operation));
            if capacity.bytes >= WINDOW_BYTES {
                break;
            }
        }
        capacity
    }

    /// The capacity that a commit needs.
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

    /// Subtracts each resource, saturating at zero.
    pub(crate) fn minus(self, other: Self) -> Self {
        self.zip(other, usize::saturating_sub)
    }

    /// Whether some resource is nonzero in both.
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
