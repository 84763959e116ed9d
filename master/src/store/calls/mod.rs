//! Runs each mutation exactly once.
//!
//! # Invariants
//! 1. A call is looked up, run and saved under one hold of the writer's lock.
//! 2. The answer to a call that has run is a read: it waits for what the first run appended, and
//!    for the master lease (SAFETY 1).

mod completions;

use ramkeep_memory::Guard;
use ramkeep_wire::data::{Item, Status};
use ramkeep_wire::{ClientId, RpcId};

use super::answer::MutationAnswer;
use super::expiry::WallClock;
use super::tablets::Owned;
use super::writer::Writer;
use completions::CallAdmission;

pub(super) use completions::{Completions, Fresh};
pub use completions::{MAX_CLIENTS, MAX_SAVED};

/// The client that sent an envelope.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CallingClient {
    /// The client's id; 0 turns off exactly-once tracking.
    pub(super) client: ClientId,
    /// All its calls up to this one are over.
    pub(super) ack: RpcId,
}

impl Writer {
    /// Runs a mutation. A repeated call gets its saved result instead, which counts as a read
    /// (SAFETY 1). If `gate` is set, new calls are refused with that status.
    #[inline]
    pub(super) fn call(
        &mut self,
        guard: &Guard,
        owned: Owned<'_>,
        caller: CallingClient,
        item: &Item<'_>,
        gate: Option<Status>,
        wall: WallClock<'_>,
    ) -> MutationAnswer {
        let call = match self.completions.admit(caller.client, caller.ack, item.rpc) {
            CallAdmission::Fresh(call) => Some(call),
            CallAdmission::Unremembered => None,
            CallAdmission::Known(saved) => {
                let shown = self.log.durability().reached(saved.until);
                let answer =
                    MutationAnswer::new(saved.status, saved.version, shown.ok_or(saved.until));
                return MutationAnswer { counter: saved.counter(), ..answer };
            }
            CallAdmission::Refused(status) => return MutationAnswer::refused(status),
        };
        let mut answer = match gate {
            Some(status) => MutationAnswer::refused(status),
            None => {
                self.mutate(call, guard, owned, item, wall).unwrap_or_else(MutationAnswer::from)
            }
        };
        // Overdue objects give their room back soon. A table over its quota does not wait for
        // that, because those objects may be of other tables.
        // Behind a closed gate nothing expires.
        let lacks_room =
            gate.is_none() && matches!(answer.status, Status::OutOfMemory | Status::QuotaExceeded);
        if lacks_room {
            let expires = self.deadlines.urge(wall.now()) && answer.status == Status::OutOfMemory;
            if self.demand_room(item, answer.status, wall.now()) || expires {
                answer = MutationAnswer::refused(Status::RetryLater);
            }
        }
        if let Some(call) = call
            && answer.status != Status::RetryLater
        {
            let head = self.log.head_slot();
            self.completions.save(call, owned, &answer, head);
        }
        answer
    }
}
