//! Errors of the coordinator process.

use std::io;
use std::path::PathBuf;

use ramkeep_rpc::BindError;

use super::files::FilesError;
use crate::core::RecoverError;
use crate::gateway::GatewayEnd;

/// Why a coordinator process can't start, or can't go on.
#[derive(Debug, thiserror::Error)]
pub enum ShellError {
    /// The directory can't be used.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// No coordinator can be restored from the journal.
    #[error("{directory}: {error}")]
    Recover { directory: PathBuf, error: RecoverError },
    /// The listen address can't be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// This coordinator can't take part in the group any more.
    #[error(transparent)]
    End(#[from] GatewayEnd),
    /// A system call failed, for example to start a thread or to get random bytes.
    #[error("a system call failed: {0}")]
    System(#[from] io::Error),
}
