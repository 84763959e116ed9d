//! A peer's persistent state.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::types::{Ballot, Entry, Group, Slot};

/// A record of the journal. The order of records matters. Add new variants only at the end.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Record {
    /// The group that this peer founded or adopted.
    Group(Group),
    /// This peer refuses all lower ballots.
    Promised(Ballot),
    /// An entry was accepted.
    Accepted {
        /// The entry's slot.
        slot: Slot,
        /// The ballot under which it was accepted.
        ballot: Ballot,
        entry: Entry,
    },
    /// All slots up to this one are decided, with the entries of the earlier records.
    Decided(Slot),
}

impl Record {
    /// The approximate size in a journal, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        const OVERHEAD: usize = 64;
        match self {
            Self::Accepted { entry, .. } => entry.size() + OVERHEAD,
            Self::Group(_) | Self::Promised(_) | Self::Decided(_) => OVERHEAD,
        }
    }
}

/// The state after a slot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Snapshot {
    /// The last slot that the snapshot covers.
    pub slot: Slot,
    /// The group after that slot.
    pub group: Group,
    /// The application's state; opaque to Paxos.
    pub state: Bytes,
}

/// The contents of a peer's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stored {
    /// The last snapshot saved.
    pub snapshot: Option<Snapshot>,
    /// The records that were persisted with it and since.
    pub records: Vec<Record>,
}
