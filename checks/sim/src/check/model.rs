//! The model of one key that the linearizability search works on.

use ramkeep_wire::Version;

use super::durable::named_state;
use super::zones::KeyState;
use crate::history::RecordedOp;

/// A compact identity of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Fingerprint {
    Counter(i64),
    /// A value that a client saw and that is not a counter, by its index.
    Bytes(usize),
    /// A value that no client saw and that is not a counter.
    Unseen,
}

/// A key as the search sees it. `low` is a lower bound for the highest version used. A version of
/// `None` is not known yet (its write is open) and is at least `low`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct KeyModel {
    pub(super) low: u64,
    pub(super) object: Option<(Option<u64>, Fingerprint)>,
}

/// An operation with the fingerprints of its values.
pub(super) struct SearchOp<'a> {
    pub(super) operation: &'a RecordedOp,
    pub(super) writes: Option<Fingerprint>,
    pub(super) found: Option<Fingerprint>,
    /// The version that an open write created, if its value is unique and was seen.
    pub(super) created: Option<Version>,
    /// An open write comes after this version.
    pub(super) after: Version,
    /// The previous equivalent open operation.
    pub(super) twin: Option<usize>,
}

impl SearchOp<'_> {
    /// The state that the answer names, in the order in which a key passes through them.
    pub(super) fn state(&self) -> Option<KeyState> {
        named_state(self.operation).or(self.created.map(KeyState::present))
    }
}

impl KeyModel {
    /// The first state that may still be ahead, or be the present one.
    pub(super) fn state(&self) -> KeyState {
        match self.object {
            Some(_) => KeyState::present(Version(self.low)),
            None => KeyState::removed(Version(self.low)),
        }
    }
}
