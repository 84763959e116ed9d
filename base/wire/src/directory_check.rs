//! What a backup says about its directory to a server that stops (rule `keep-the-last-copy`).
//!
//! These messages are payloads of probes.

use serde::{Deserialize, Serialize};

use crate::postcards;

/// The payload of a probe with which a server says that it stops in order, and keeps its replicas.
pub const STOP_NOTICE: &[u8] = b"stopping";
/// Sets questions and answers apart from padding.
const PREFIX: &[u8] = b"directory";

/// Whether the replicas of a backup will outlast its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DirectoryState {
    /// The answer depends on the sync of the batch with this number. The next question repeats it.
    Syncing(u64),
    /// The frames are in their place, and a sync that began after the first question has succeeded.
    Sound,
    /// The directory was moved, removed or replaced.
    Lost,
    /// The disk has failed.
    Failed,
}

impl DirectoryState {
    /// The batch that the backup still syncs.
    #[must_use]
    pub fn awaited_batch(self) -> Option<u64> {
        match self {
            Self::Syncing(batch) => Some(batch),
            Self::Sound | Self::Lost | Self::Failed => None,
        }
    }
}

/// A question in a probe, or the answer in its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryCheck {
    /// The asker's number for its questions, so that it takes no answer to earlier ones.
    pub inquiry: u64,
    /// The answer. A question has the previous answer, if there is one.
    pub state: Option<DirectoryState>,
}

impl DirectoryCheck {
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        [PREFIX, &postcards::encode(self)].concat()
    }

    /// `None` for any other payload of a probe or its reply.
    #[must_use]
    pub fn read(payload: &[u8]) -> Option<Self> {
        postcards::decode(payload.strip_prefix(PREFIX)?).ok()
    }
}
