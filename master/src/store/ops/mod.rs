//! The operations that need the writer, one file each. A new mutation needs its file and an arm in [`mutate`].
//!
//! # Invariants
//! 1. A mutation that is refused has changed nothing, but it may have removed an overdue object.
//! 2. An answer for which nothing was appended is a read (rule `reads-need-lease`).

mod commit;
mod decide;
mod expire;
mod increment;
mod overdraft;
mod prepare;
mod remove;
mod restore;
mod watch;
mod write;

use ramkeep_memory::Guard;
use ramkeep_wire::data::{Item, Op, RejectRules, Status};
use ramkeep_wire::{Version, WallTime};

use crate::state::{Fresh, MutationAnswer, Owned, RefusedOp, WallClock};
use crate::store::engine::{CurrentObject, Writer};

pub(crate) use commit::OnePhase;
pub(crate) use decide::{CertainChange, decide};
pub(crate) use prepare::rights_of;
pub(crate) use watch::watch;

/// One mutation of one key, under the writer's lock.
pub(crate) struct Mutation<'a> {
    writer: &'a mut Writer,
    /// `None` without exactly-once tracking.
    call: Option<Fresh>,
    guard: &'a Guard,
    owned: Owned<'a>,
    /// The key's object.
    current: Option<CurrentObject>,
    rules: RejectRules,
}

/// The new contents of an object. See [`Object`](ramkeep_wire::entry::Object) for the fields.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ObjectContent<'v> {
    pub(crate) value: &'v [u8],
    /// The checksum of `value`, if it is known.
    pub(crate) value_sum: Option<u32>,
    pub(crate) counter: bool,
    pub(crate) expiry: Option<WallTime>,
    /// `None`: the key's next version.
    pub(crate) version: Option<Version>,
}

type MutationResult = Result<MutationAnswer, RefusedOp>;

/// Runs the mutation in `item`. `value_sum` is the checksum of its value, if that is known.
#[inline]
pub(crate) fn mutate(
    writer: &mut Writer,
    call: Option<Fresh>,
    guard: &Guard,
    owned: Owned<'_>,
    item: &Item<'_>,
    value_sum: Option<u32>,
    wall: WallClock<'_>,
) -> MutationResult {
    if !writer.transactions.is_idle() && item.op != Op::Prepare {
        writer.transactions.admit_plain(owned.location(), wall.now())?;
    }
    let mut mutation = Mutation {
        current: writer.live_object(guard, owned, wall)?,
        writer,
        call,
        guard,
        owned,
        rules: item.rules,
    };
    let content = ObjectContent {
        value: item.value,
        counter: item.attributes.counter,
        expiry: item.attributes.ttl.map(|ttl| wall.now() + ttl),
        ..ObjectContent::default()
    };
    match item.op {
        Op::Prepare => mutation.prepare(item, wall),
        _ if !item.attributes.fit(item.value) => Err(RefusedOp(Status::Invalid)),
        Op::Write => mutation.write(ObjectContent { value_sum, ..content }),
        Op::WriteKeepingTtl => mutation.write_keeping_ttl(content),
        Op::Remove => mutation.remove(),
        Op::Increment => mutation.increment(item.value, content.expiry),
        Op::Expire | Op::Touch => mutation.expire(content.expiry),
        Op::Restore => {
            let (version, expiry) = item.restored();
            mutation.restore(content, version, expiry)
        }
        Op::Read
        | Op::Scan
        | Op::Watch
        | Op::Decide
        | Op::Range
        | Op::Count
        | Op::Usage
        | Op::Wait
        | Op::Follow
        | Op::Changes
        | Op::Commit => Err(RefusedOp(Status::Invalid)),
    }
}

impl<'a> Mutation<'a> {
    /// A mutation without exactly-once tracking. It treats an overdue object as live.
    #[inline]
    pub(crate) fn untracked(
        writer: &'a mut Writer,
        guard: &'a Guard,
        owned: Owned<'a>,
        rules: RejectRules,
    ) -> Self {
        Self { current: writer.current(guard, owned), writer, call: None, guard, owned, rules }
    }

    /// Whether the rules refuse the mutation.
    #[inline]
    fn is_rejected(&self) -> bool {
        self.rules.reject(self.current.map(|old| old.version))
    }

    /// An answer that reveals the current object or its absence, and waits until that is durable.
    fn unchanged(&self, status: Status) -> MutationAnswer {
        let durability = self.writer.log().durability();
        let (version, visibility) = match &self.current {
            Some(old) => (old.version, durability.entry(old.reference.slot(), old.end)),
            None => (Version(0), durability.miss()),
        };
        MutationAnswer::new(status, version, visibility)
    }
}

impl Writer {
    /// Sets a key's value, unless `rules` refuse. Runs without exactly-once tracking or expiry.
    #[inline]
    pub fn write(
        &mut self,
        guard: &Guard,
        owned: Owned<'_>,
        value: &[u8],
        rules: RejectRules,
    ) -> MutationAnswer {
        let content = ObjectContent { value, ..ObjectContent::default() };
        let written = Mutation::untracked(self, guard, owned, rules).write(content);
        written.unwrap_or_else(MutationAnswer::from)
    }

    /// Removes a key's object, unless `rules` refuse. Runs without exactly-once tracking or expiry.
    #[inline]
    pub fn remove(
        &mut self,
        guard: &Guard,
        owned: Owned<'_>,
        rules: RejectRules,
    ) -> MutationAnswer {
        let removed = Mutation::untracked(self, guard, owned, rules).remove();
        removed.unwrap_or_else(MutationAnswer::from)
    }
}
