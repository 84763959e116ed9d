//! The messages by which an operator stops a server or a coordinator, in postcard.
//!
//! # Invariants
//! 1. One request both seals and ends a process. So an operator's command that dies leaves no
//!    process that is sealed and goes on.
//! 2. The connection of that request closes only when the process exits.

use serde::{Deserialize, Serialize};

use crate::ids::ServerId;
use crate::last_copy::LastCopies;

/// The payload of `Kind::StopRequest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopRequest {
    /// A dry run, which returns the terms of a stop and checks that the sender may request one.
    Check,
    /// Seal, answer and exit. Each repetition gets the same answer.
    Stop,
    /// As `Stop`, but the process exits with 0 whatever it loses, so that no service manager starts it
    /// again.
    Discard,
}

/// The payload of `Kind::StopResponse`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopResponse {
    /// To `Check`.
    Ready(StopTerms),
    /// To `Stop`: the files have all that the process has acknowledged, and it exits with 0.
    Stopped,
    /// The seal has failed and the process exits, or the process cannot be stopped.
    Failed(String),
}

/// The terms on which a process stops: its storage, and the time that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopTerms {
    /// Where its files are.
    pub storage: Storage,
    /// The longest time that it takes to seal, microseconds.
    pub longest_seal_us: u64,
}

/// Where a process keeps its frames or its journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Storage {
    /// On a disk.
    Disk,
    /// In tmpfs or ramfs, which outlives no reboot.
    Memory,
    /// Nowhere: a server without a backup.
    Nothing,
}

/// What a stop would do to a server's last copies, by the checks of the stop itself.
///
/// The payload of `Kind::StopForecastResponse` is an `Option` of this, which is `None` while the server
/// waits for answers. That of the request is a `bool`: whether to begin anew.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopForecast {
    /// The logs that may have no other copy after the stop.
    pub copies: LastCopies,
    /// The segments that the server would write into its own frames.
    pub segments: u32,
    /// Why the server cannot keep a last copy, whether it has one or not.
    pub obstacle: Option<StopObstacle>,
}

impl StopForecast {
    /// Whether the server's replicas may end with it. Such servers must stop first. If a sound backup
    /// stopped before them, they would go on with each other, and move their logs off that backup.
    #[must_use]
    pub fn loses_replicas(&self) -> bool {
        use StopObstacle::{FailedDisk, HungDisk, LostDirectory};
        matches!(self.obstacle, Some(LostDirectory | FailedDisk | HungDisk))
    }

    /// Adds the logs of masters that have made no forecast. They may have crashed a moment ago.
    pub fn add_silent(&mut self, masters: &[ServerId]) {
        if self.loses_replicas() {
            let logs = &mut self.copies.in_directories;
            logs.extend(masters);
            logs.sort_unstable();
            logs.dedup();
        }
    }

    /// Why the stop may lose a last copy.
    #[must_use]
    pub fn danger(&self) -> Option<StopObstacle> {
        self.obstacle.filter(|_| !self.copies.is_empty())
    }
}

/// Why a server cannot keep a last copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum StopObstacle {
    #[error("it has --no-backup")]
    NoBackup,
    #[error("it has lost its directory")]
    LostDirectory,
    #[error("its disk has failed")]
    FailedDisk,
    #[error("its disk hangs")]
    HungDisk,
    #[error("it has too few free frames")]
    NoRoom,
}
