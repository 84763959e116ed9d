//! Runs each mutation exactly once.
//!
//! # Invariants
//! 1. A call is looked up, run and saved under one hold of the writer's lock.
//! 2. The answer to a call that has run is a read: it waits for what the first run appended, and
//!    for the master lease (SAFETY 1).

use ramkeep_memory::Guard;
use ramkeep_wire::data::{Item, Op, Status};
use ramkeep_wire::{ClientId, RpcId};

use super::answer::MutationAnswer;
use super::completions::CallAdmission;
use super::tablets::Owned;
use super::writer::Writer;

/// The client that sent an envelope.
#[derive(Clone, Copy, Debug, Default)]
pub struct CallingClient {
    /// The client's id; 0 turns off exactly-once tracking.
    pub client: ClientId,
    /// All its calls up to this one are over.
    pub ack: RpcId,
}

impl Writer {
    /// Runs a mutation. A repeated call gets its saved result instead, which counts as a read
    /// (SAFETY 1). If `gate` is set, new calls are refused with that status.
    #[inline]
    pub fn call(
        &mut self,
        guard: &Guard,
        owned: Owned<'_>,
        caller: CallingClient,
        item: &Item<'_>,
        gate: Option<Status>,
    ) -> MutationAnswer {
        let call = match self.completions.admit(caller.client, caller.ack, item.rpc) {
            CallAdmission::Fresh(call) => Some(call),
            CallAdmission::Unremembered => None,
            CallAdmission::Known(saved) => {
                let shown = self.log.durability().reached(saved.until);
                let answer =
                    MutationAnswer::new(saved.status, saved.version, shown.ok_or(saved.until));
                return MutationAnswer {
                    counter: saved.counter(),
                    ..answer
                };
            }
            CallAdmission::Refused(status) => return MutationAnswer::refused(status),
        };
        let answer = match (gate, item.op) {
            (Some(status), _) => MutationAnswer::refused(status),
            (None, Op::Write) => self.write_as(call, guard, owned, item.value, item.rules),
            (None, Op::Remove) => self.remove_as(call, guard, owned, item.rules),
            (None, Op::Increment) => self.increment_as(call, guard, owned, item.value, item.rules),
            (None, Op::Read | Op::Scan) => MutationAnswer::refused(Status::Invalid),
        };
        if let Some(call) = call
            && answer.status != Status::RetryLater
        {
            let head = self.log.head_slot();
            self.completions.save(call, owned, &answer, head);
        }
        answer
    }
}
