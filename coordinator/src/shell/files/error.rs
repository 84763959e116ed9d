//! Errors of a coordinator's directory.

use std::io;
use std::path::PathBuf;

use crate::journal::JournalError;

/// The advice for a damaged directory. In a group an old copy must not vote: it lacks later
/// promises and accepts.
const REMEDY: &str = "if the other coordinators have a leader, move the directory aside and start again: they take \
                      this one in as a new member; only a lone coordinator can be restored from a copy";

/// Why a directory can't be used, or used any longer.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    /// A system call failed.
    #[error("{path}: {error}")]
    Io { path: PathBuf, error: io::Error },
    /// A system call failed before any valid data changed. The operation can be retried.
    #[error("{path}: {error}")]
    NotYet { path: PathBuf, error: io::Error },
    /// Another process has locked the directory.
    #[error("{0} is in use by another coordinator process")]
    Locked(PathBuf),
    /// The directory belongs to a server.
    #[error(
        "{0} is the directory of a server: nothing in it was changed. Start `ramkeep server` with it, and this \
         coordinator with its own directory"
    )]
    Servers(PathBuf),
    /// Another version of the program wrote the file.
    #[error("{path}: {error}")]
    Version {
        path: PathBuf,
        /// The error from reading the file.
        error: JournalError,
    },
    /// A file is damaged.
    #[error("{path}: {error}; {REMEDY}")]
    Bad { path: PathBuf, error: JournalError },
    /// A file belongs to another peer or another directory.
    #[error("{path} belongs to another coordinator ({found}); use its own directory")]
    Foreign { path: PathBuf, found: String },
    /// A file is missing although another file refers to it.
    #[error("{0} is missing: what it held is lost; {REMEDY}")]
    Missing(PathBuf),
    /// The image is not the one that the journal continues.
    #[error("{path} has index {at}, but the journal expects index {index}; {REMEDY}")]
    Other {
        path: PathBuf,
        /// The image's index.
        at: u64,
        /// The index that the journal expects.
        index: u64,
    },
    /// An earlier error left the disk in a state that is not known.
    #[error("an earlier write to {0} failed: start the process again")]
    Failed(PathBuf),
}
