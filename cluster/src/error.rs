//! The error of this crate.

/// Why a cluster or one of its processes could not be controlled, as a message for a person.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ClusterError(pub String);

impl ClusterError {
    /// Keeps the message of another error.
    pub fn new(error: impl std::fmt::Display) -> Self {
        Self(error.to_string())
    }
}
