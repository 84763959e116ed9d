//! The error of this crate.

use std::process::Output;

use serde::Deserialize;

/// A child that has this variable prints a failure to start on standard output, in place of its
/// announcement. The parent then reports the failure as its own.
pub const PARENT_REPORTS: &str = "_RAMKEEP_PARENT_REPORTS";

/// Why a cluster or one of its processes could not be controlled.
#[derive(Debug, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct ClusterError {
    pub message: String,
    /// The kind of failure that a child has named, as `docs/errors.md` lists them.
    #[serde(rename = "error")]
    pub kind: Option<String>,
}

impl ClusterError {
    /// An error of no particular kind.
    pub fn new(message: impl std::fmt::Display) -> Self {
        Self { message: message.to_string(), kind: None }
    }

    /// Parses the error of a failed `--json` command from the last line of its standard error.
    pub fn of_command(output: &Output) -> Self {
        let log = String::from_utf8_lossy(&output.stderr);
        let last = log.lines().last().unwrap_or_default();
        serde_json::from_str(last)
            .unwrap_or_else(|_| Self::new(format!("{}: {last}", output.status)))
    }
}
