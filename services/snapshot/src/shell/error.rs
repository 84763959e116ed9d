//! Why snapshots cannot be written, read or removed.

use std::fmt::Display;

use super::FORMAT;
use crate::take::TakeError;

/// A failure of the location or of what it holds. Each message names the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The location, a name or a variable is not usable as given.
    #[error("{0}")]
    Usage(String),
    /// The store has no credentials, or refuses them.
    #[error("{0}")]
    Credentials(String),
    /// The file system or the store failed.
    #[error("cannot {verb} {file}: {why}")]
    Io {
        /// The operation that failed.
        verb: &'static str,
        /// The path or URL.
        file: String,
        why: String,
    },
    /// A file is missing, or is not as it was written.
    #[error("{file} {what}")]
    Damaged {
        /// The path or URL.
        file: String,
        /// The description of the damage.
        what: String,
    },
    /// A manifest is whole, but a later release wrote it.
    #[error(
        "{file} is too new: it has format {format}, and this ramkeep reads up to format {FORMAT}; \
         use a newer ramkeep"
    )]
    TooNew {
        /// The path or URL.
        file: String,
        format: u64,
    },
    /// No snapshot matches.
    #[error("{0}")]
    NoSnapshot(String),
    /// Another snapshot or command is in the way.
    #[error("{0}")]
    Conflict(String),
    /// The cluster gave no snapshot.
    #[error(transparent)]
    Take(TakeError),
}

impl Error {
    pub(super) fn io(verb: &'static str, file: impl Display, why: impl Display) -> Self {
        let file = file.to_string();
        let why = why.to_string();
        Self::Io { verb, file, why }
    }

    pub(super) fn damaged(file: impl Display, what: impl Display) -> Self {
        let file = file.to_string();
        let what = what.to_string();
        Self::Damaged { file, what }
    }

    pub(super) fn too_long(file: impl Display, max_bytes: u64) -> Self {
        Self::damaged(file, format_args!("is longer than {max_bytes} bytes"))
    }
}
