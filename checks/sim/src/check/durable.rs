//! Durability: compares a replayed log with the answers that clients received.
//!
//! # Invariants
//! 1. Replay is in any order: the highest version of a key wins, a tombstone wins over the object
//!    of its version.
//! 2. Entries before a tablet's takeover do not count (rule `ignore-entries-before-takeover`).
//! 3. Whatever a completed operation saw or made is in the replayed log, or superseded there.

use std::collections::BTreeMap;

use ramkeep_wire::entry::Entry;
use ramkeep_wire::segment::VerifiedSegment;
use ramkeep_wire::{LogPosition, Version};

use super::zones::KeyState;
use crate::history::{Effect, Observed, RecordedOp, TableKey};
use crate::lifetimes;

/// The result of replaying a log.
#[derive(Clone, Debug, Default)]
pub struct Replayed {
    /// The last state of each key, with the value if there is an object.
    pub keys: BTreeMap<TableKey, (KeyState, Vec<u8>)>,
    /// Versions that two different objects of one key share.
    pub reused: Vec<(TableKey, KeyState)>,
    /// The highest safe version. The log may omit tombstones below it.
    pub safe: Version,
    /// Objects by key and version.
    objects: BTreeMap<(TableKey, KeyState), Vec<u8>>,
}

/// Decides whether the entry for a key at a position is replayed.
pub type EntryFilter<'a> = dyn Fn(&TableKey, LogPosition) -> bool + 'a;

/// Replays a log.
#[must_use]
pub fn replay(segments: &[VerifiedSegment<'_>], counts: &EntryFilter<'_>) -> Replayed {
    let mut replayed = Replayed::default();
    replayed.add(segments, counts);
    replayed
}

impl Replayed {
    /// Replays further segments.
    pub fn add(&mut self, segments: &[VerifiedSegment<'_>], counts: &EntryFilter<'_>) {
        for segment in segments {
            let id = segment.claim().segment;
            for (at, entry) in segment.entries() {
                self.take(&entry, |place| counts(place, LogPosition::new(id, at as u32)));
            }
        }
    }

    fn take(&mut self, entry: &Entry<'_>, counts: impl Fn(&TableKey) -> bool) {
        let (place, state, value) = match entry {
            Entry::Object(o) => {
                ((o.table, o.key.to_vec()), KeyState::present(o.version), o.value.to_vec())
            }
            Entry::Tombstone(t) => {
                ((t.table, t.key.to_vec()), KeyState::removed(t.version), Vec::new())
            }
            Entry::SafeVersion(version) => {
                self.safe = self.safe.max(*version);
                return;
            }
            Entry::Completion(_)
            | Entry::SegmentHeader(_)
            | Entry::Digest(_)
            | Entry::Active(_) => return,
        };
        // Objects that expire have a checker of their own.
        if !counts(&place) || lifetimes::number_of(&place.1).is_some() {
            return;
        }
        if state.version().is_some() {
            let key = (place.clone(), state);
            match self.objects.get(&key) {
                Some(known) if *known != value => self.reused.push(key),
                Some(_) => {}
                None => {
                    self.objects.insert(key, value.clone());
                }
            }
        }
        let last = self.keys.entry(place).or_insert((KeyState::INITIAL, Vec::new()));
        if state > last.0 {
            *last = (state, value);
        }
    }

    /// Whether the log lacks a state that a client saw. A tombstone below the safe version may have
    /// been cleaned together with its object.
    #[must_use]
    fn lacks(&self, acknowledged: KeyState, place: &TableKey) -> bool {
        let state = self.state(place);
        let gone = |version| state.version().is_none() && version < self.safe;
        acknowledged > state && !acknowledged.removal_of().is_some_and(gone)
    }

    /// The last state of a key.
    #[must_use]
    pub fn state(&self, place: &TableKey) -> KeyState {
        self.keys.get(place).map_or(KeyState::INITIAL, |(state, _)| *state)
    }
}

/// The highest state of a key that any answer named. This state must be durable.
#[must_use]
pub fn acknowledged(operations: &[RecordedOp]) -> Option<KeyState> {
    operations.iter().filter_map(named_state).max()
}

/// The state that a response shows to have been reached.
#[must_use]
pub fn named_state(operation: &RecordedOp) -> Option<KeyState> {
    match &operation.outcome {
        Observed::Found { version, .. } | Observed::Written { version } => {
            Some(KeyState::present(*version))
        }
        Observed::Removed { version: Some(version) } => Some(KeyState::removed(*version)),
        Observed::Rejected { version: Some(version) } => Some(KeyState::present(*version)),
        _ => None,
    }
}

/// A difference between a replayed log and the clients' history.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Discrepancy {
    /// An answer named a state that the log does not reach.
    #[error("{place:?}: the log ends at {replayed:?}, but a client was told of {acknowledged:?}")]
    Lost {
        place: TableKey,
        /// What the log has.
        replayed: KeyState,
        /// What a client was told.
        acknowledged: KeyState,
    },
    /// The log has the state, with another value.
    #[error("{place:?}: the log has another value at {state:?} than its write had")]
    WrongValue {
        place: TableKey,
        /// At which state.
        state: KeyState,
    },
    /// The log has a value that nobody wrote.
    #[error("{place:?}: the log has a value at {state:?} that nobody wrote")]
    Invented {
        place: TableKey,
        /// At which state.
        state: KeyState,
    },
    /// The key was seen absent after the state in which the log leaves it.
    #[error("{place:?}: a client was told that it is absent, the log has it back at {state:?}")]
    CameBack {
        place: TableKey,
        /// At which state.
        state: KeyState,
    },
    /// One version for two objects.
    #[error("{place:?}: two objects bear the version of {state:?}")]
    VersionReused {
        place: TableKey,
        /// At which state.
        state: KeyState,
    },
}

/// Compares the replayed state of one key with what clients were told of it.
pub fn check_key(
    place: &TableKey,
    operations: &[RecordedOp],
    replayed: &Replayed,
) -> Result<(), Discrepancy> {
    let state = replayed.state(place);
    if let Some(acknowledged) = acknowledged(operations)
        && replayed.lacks(acknowledged, place)
        && !(state.version().is_none() && may_be_removed(operations, acknowledged, replayed))
    {
        return Err(Discrepancy::Lost { place: place.clone(), replayed: state, acknowledged });
    }
    let Some(version) = state.version() else {
        return Ok(());
    };
    let value = &replayed.keys[place].1;
    let is_written = || operations.iter().any(|operation| operation.action.value() == Some(value));
    let mut explained = false;
    for operation in operations {
        let known = match (operation.action.effect(), &operation.outcome) {
            (Effect::Sets(value), Observed::Written { version: created }) => {
                (*created == version).then_some(value == &replayed.keys[place].1)
            }
            (Effect::Copies, Observed::Written { version: created }) => {
                (*created == version).then(is_written)
            }
            (Effect::Copies, Observed::Unknown) => is_written().then_some(true),
            (_, Observed::Found { version: seen, value }) => {
                (*seen == version).then_some(value == &replayed.keys[place].1)
            }
            _ => None,
        };
        match known {
            Some(true) => explained = true,
            Some(false) => {
                return Err(Discrepancy::WrongValue { place: place.clone(), state });
            }
            None => explained |= may_have_made(operation, value),
        }
    }
    if explained {
        check_absences(place, operations, state)
    } else {
        Err(Discrepancy::Invented { place: place.clone(), state })
    }
}

/// Whether an unanswered remove may have removed the object that a client saw. The log may then
/// hold neither the object nor its tombstone.
fn may_be_removed(operations: &[RecordedOp], acknowledged: KeyState, replayed: &Replayed) -> bool {
    let removes = |operation: &RecordedOp| {
        operation.is_open() && operation.action.effect() == Effect::Removes
    };
    let unused = acknowledged.version().is_some_and(|version| version < replayed.safe);
    unused && operations.iter().any(removes)
}

fn may_have_made(operation: &RecordedOp, value: &[u8]) -> bool {
    operation.is_open()
        && match operation.action.effect() {
            Effect::Sets(written) => written == value,
            Effect::Adds(_) => value.len() == 8,
            Effect::Reads | Effect::Copies | Effect::Removes => false,
        }
}

/// An object that the log ends with must not have been seen absent after it was seen there, nor
/// after its write had returned.
fn check_absences(
    place: &TableKey,
    operations: &[RecordedOp],
    state: KeyState,
) -> Result<(), Discrepancy> {
    let seen =
        operations.iter().filter(|o| named_state(o) == Some(state)).map(|o| o.returned).min();
    let Some(seen) = seen else { return Ok(()) };
    let absent_later = operations.iter().any(|operation| {
        let absent = matches!(
            operation.outcome,
            Observed::Absent
                | Observed::Removed { version: None }
                | Observed::Rejected { version: None }
        );
        absent && operation.invoked > seen
    });
    if absent_later {
        return Err(Discrepancy::CameBack { place: place.clone(), state });
    }
    Ok(())
}
