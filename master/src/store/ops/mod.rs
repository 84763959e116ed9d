//! The mutations, one file each. A new one needs its file and an arm in [`Writer::mutate`].
//!
//! # Invariants
//! 1. A mutation that is refused has changed nothing, but it may have removed an overdue object.
//! 2. An answer for which nothing was appended is a read (SAFETY 1).

mod expire;
mod increment;
mod remove;
mod restore;
mod write;

use ramkeep_memory::Guard;
use ramkeep_wire::Version;
use ramkeep_wire::data::{Item, Op, RejectRules, Status};

use super::answer::{MutationAnswer, RefusedOp};
use super::completions::Fresh;
use super::deadlines::WallClock;
use super::tablets::Owned;
use super::writer::{CurrentObject, Writer};

/// What every mutation works with.
struct Mutation<'a> {
    /// `None` without exactly-once tracking.
    call: Option<Fresh>,
    guard: &'a Guard,
    owned: Owned<'a>,
    /// The key's object.
    current: Option<CurrentObject>,
    rules: RejectRules,
}

type MutationResult = Result<MutationAnswer, RefusedOp>;

impl Writer {
    /// Runs the mutation that an item asks for.
    #[inline]
    pub(super) fn mutate(
        &mut self,
        call: Option<Fresh>,
        guard: &Guard,
        owned: Owned<'_>,
        item: &Item<'_>,
        wall: WallClock<'_>,
    ) -> MutationResult {
        let mutation = &Mutation {
            call,
            guard,
            owned,
            current: self.living(guard, owned, wall)?,
            rules: item.rules,
        };
        let expiry = item.attributes.ttl.map(|ttl| wall.now() + ttl);
        match item.op {
            _ if !item.attributes.fit(item.value) => Err(RefusedOp(Status::Invalid)),
            Op::Write => write::run(self, mutation, item, expiry),
            Op::WriteKeepingTtl => write::run_keeping_ttl(self, mutation, item),
            Op::Remove => remove::run(self, mutation),
            Op::Increment => increment::run(self, mutation, item.value, expiry),
            Op::Expire | Op::Touch => expire::run(self, mutation, expiry),
            Op::Restore => restore::run(self, mutation, item),
            Op::Read | Op::Scan => Err(RefusedOp(Status::Invalid)),
        }
    }
}

impl<'a> Mutation<'a> {
    /// A mutation without exactly-once tracking. It takes an overdue object for a living one.
    #[inline]
    fn untracked(writer: &Writer, guard: &'a Guard, owned: Owned<'a>, rules: RejectRules) -> Self {
        Self {
            call: None,
            guard,
            owned,
            current: writer.current(guard, owned),
            rules,
        }
    }

    /// The answer, if the rules refuse the mutation.
    #[inline]
    fn rejection(&self, writer: &Writer) -> Option<MutationAnswer> {
        let rejects = self.rules.reject(self.current.map(|old| old.version));
        rejects.then(|| self.unchanged(writer, Status::Rejected))
    }

    /// An answer that reveals the current object or its absence, and waits until that is durable.
    fn unchanged(&self, writer: &Writer, status: Status) -> MutationAnswer {
        let durability = writer.log.durability();
        let (version, shown) = match &self.current {
            Some(old) => (old.version, durability.entry(old.reference.slot(), old.end)),
            None => (Version(0), durability.miss()),
        };
        MutationAnswer::new(status, version, shown)
    }
}
