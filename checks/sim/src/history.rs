//! What clients did and were told, in the order in which it happened.
//!
//! # Invariants
//! 1. Stamps are unique and grow: an operation that returned before another was invoked has a
//!    return stamp below the other's invoke stamp.
//! 2. An operation with an unknown outcome took effect at one point after its invocation, or never.

use std::collections::BTreeMap;

use ramkeep_wire::data::RejectRules;
use ramkeep_wire::{TableId, Version};

use crate::check::redis::SharedRedisHistory;
use crate::check::serial::AttemptHistory;
use crate::lifetimes::Lifetime;

/// The request of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invocation {
    /// The object of a key. Also what a scan says of each key in its range.
    Read,
    /// Set the value.
    Write {
        /// The new value.
        value: Vec<u8>,
        /// Conditions that reject the write.
        rules: RejectRules,
    },
    /// Remove the object.
    Remove {
        /// Conditions that reject the remove.
        rules: RejectRules,
    },
    /// Add to a counter.
    Increment {
        /// The amount to add.
        by: i64,
    },
    /// Write the value again under the next version, with a deadline beyond the run. A touch is
    /// this and a read.
    Expire {
        /// Conditions that reject it.
        rules: RejectRules,
    },
    /// Set the value and the version, if the key has not reached that version.
    Restore {
        /// The new value.
        value: Vec<u8>,
        /// The new version.
        version: Version,
    },
}

impl Invocation {
    /// An unconditional write.
    pub(crate) fn write(value: impl Into<Vec<u8>>) -> Self {
        let value = value.into();
        let rules = RejectRules::default();
        Self::Write { value, rules }
    }

    /// An unconditional remove.
    pub(crate) fn remove() -> Self {
        let rules = RejectRules::default();
        Self::Remove { rules }
    }

    /// What it does if it succeeds, and the conditions that reject it. The checkers read this
    /// table, except for the exact model in `check/wgl.rs`.
    fn definition(&self) -> (Effect<'_>, RejectRules) {
        let never = RejectRules::default();
        match self {
            Self::Read => (Effect::Reads, never),
            Self::Write { value, rules } => (Effect::Sets(value), *rules),
            Self::Remove { rules } => (Effect::Removes, *rules),
            Self::Increment { by } => (Effect::Adds(*by), never),
            Self::Expire { rules } => (Effect::Copies, *rules),
            Self::Restore { value, .. } => (Effect::Sets(value), never),
        }
    }

    /// What it does if it succeeds.
    pub(crate) fn effect(&self) -> Effect<'_> {
        self.definition().0
    }

    /// The conditions that reject it.
    pub(crate) fn rules(&self) -> RejectRules {
        self.definition().1
    }

    /// The value that it writes.
    #[must_use]
    pub fn value(&self) -> Option<&Vec<u8>> {
        match self.effect() {
            Effect::Sets(value) => Some(value),
            _ => None,
        }
    }

    /// Whether it may be rejected when the object is at `current`. For an absent key, a restore
    /// depends on the versions that were removed.
    #[must_use]
    pub fn rejects(&self, current: Option<Version>) -> bool {
        match self {
            Self::Restore { version, .. } => current.is_none_or(|current| current >= *version),
            _ => self.rules().reject(current),
        }
    }

    /// Whether it may change the object.
    #[must_use]
    pub fn mutates(&self) -> bool {
        self.effect() != Effect::Reads
    }
}

/// What an operation does to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect<'a> {
    Reads,
    /// The new version has this value.
    Sets(&'a Vec<u8>),
    /// The new version is a counter that has grown by this amount.
    Adds(i64),
    /// The new version has the value of the version before.
    Copies,
    Removes,
}

/// The outcome that the client saw.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observed {
    /// No answer, or one that leaves open whether it took effect.
    Unknown,
    /// Failed without effect, for a reason unrelated to the object.
    Failed,
    /// Read: the object. Increment: its new state.
    Found {
        /// Its version.
        version: Version,
        value: Vec<u8>,
    },
    /// Read or expire: the object does not exist.
    Absent,
    /// Write, expire or restore: the new version.
    Written {
        /// The new version.
        version: Version,
    },
    /// Remove: the removed version, or `None` if there was no object.
    Removed {
        /// The removed version.
        version: Option<Version>,
    },
    /// A reject rule applied to the object of this version, or to there being none.
    Rejected {
        /// The current version, if the object exists.
        version: Option<Version>,
    },
    /// Increment of an object that is no counter.
    NotACounter,
    /// The increment would overflow the counter.
    Overflow,
}

/// One operation on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedOp {
    pub client: u32,
    /// When it was asked.
    pub invoked: u64,
    /// When it was answered; `u64::MAX` if it was not, or left open.
    pub returned: u64,
    /// What was asked.
    pub action: Invocation,
    /// What was answered.
    pub outcome: Observed,
}

impl RecordedOp {
    /// Whether the operation is open: a mutation with an unknown outcome.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.action.mutates() && self.outcome == Observed::Unknown
    }
}

pub type TableKey = (TableId, Vec<u8>);

/// An operation under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    key: usize,
    operation: usize,
}

/// The history of a run.
#[derive(Debug, Default)]
pub struct History {
    stamp: u64,
    keys: BTreeMap<TableKey, usize>,
    operations: Vec<Vec<RecordedOp>>,
    /// The objects that expire, by the number in their key. They are not among the other keys.
    pub lifetimes: Vec<Lifetime>,
    /// What tellers did. Their keys are not among the others either.
    pub attempts: AttemptHistory,
    /// What the clients of fronts did. Their tables are not among the others.
    pub redis: SharedRedisHistory,
}

impl History {
    /// Records the start of an operation.
    pub fn invoke(&mut self, client: u32, place: &TableKey, action: Invocation) -> Ticket {
        let invoked = self.tick();
        self.invoke_at(invoked, client, place, action)
    }

    /// Records the start of a part of a larger operation that began at `invoked`.
    pub fn invoke_at(
        &mut self,
        invoked: u64,
        client: u32,
        place: &TableKey,
        action: Invocation,
    ) -> Ticket {
        let key = match self.keys.get(place) {
            Some(key) => *key,
            None => {
                self.operations.push(Vec::new());
                self.keys.insert(place.clone(), self.operations.len() - 1);
                self.operations.len() - 1
            }
        };
        let operations = &mut self.operations[key];
        operations.push(RecordedOp {
            client,
            invoked,
            returned: u64::MAX,
            action,
            outcome: Observed::Unknown,
        });
        Ticket { key, operation: operations.len() - 1 }
    }

    /// Records the outcome of an operation.
    pub fn complete(&mut self, ticket: Ticket, outcome: Observed) {
        let stamp = self.tick();
        let operation = &mut self.operations[ticket.key][ticket.operation];
        assert_eq!(operation.returned, u64::MAX, "an operation returns once");
        if outcome != Observed::Unknown {
            operation.returned = stamp;
        }
        operation.outcome = outcome;
    }

    /// Records a read that began and ended at these earlier stamps.
    pub fn record_read(
        &mut self,
        invoked: u64,
        returned: u64,
        client: u32,
        place: &TableKey,
        outcome: Observed,
    ) {
        let ticket = self.invoke_at(invoked, client, place, Invocation::Read);
        let operation = &mut self.operations[ticket.key][ticket.operation];
        operation.returned = returned;
        operation.outcome = outcome;
    }

    /// Returns a new stamp.
    pub fn tick(&mut self) -> u64 {
        self.stamp += 1;
        self.stamp
    }

    /// All keys with their operations.
    pub fn keys(&self) -> impl Iterator<Item = (&TableKey, &[RecordedOp])> {
        self.keys.iter().map(|(place, key)| (place, self.operations[*key].as_slice()))
    }

    /// The operations on a key.
    #[must_use]
    pub fn of(&self, place: &TableKey) -> &[RecordedOp] {
        self.keys.get(place).map_or(&[], |key| self.operations[*key].as_slice())
    }

    /// Operations in all.
    #[must_use]
    pub fn len(&self) -> usize {
        self.operations.iter().map(Vec::len).sum()
    }

    /// Whether nothing was asked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }
}
