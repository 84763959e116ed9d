//! The result of an operation, and when a client may see it.

use ramkeep_wire::data::Status;
use ramkeep_wire::{LogPosition, Version};

use super::durability::Durable;

/// When an answer may be shown: now, with the proof; or once the log is durable up to a position.
pub type Shown = Result<Durable, LogPosition>;

/// An operation that was refused before it looked at or changed any object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RefusedOp(pub(super) Status);

/// The result of a mutation.
#[derive(Clone, Copy, Debug)]
pub struct MutationAnswer {
    /// Success, or the reason for failure.
    pub status: Status,
    /// The version that the reply carries. Its meaning depends on the [`Status`].
    pub version: Version,
    /// The new value of a counter.
    pub counter: Option<i64>,
    /// When the client may see the result.
    pub shown: Shown,
    /// Whether something was appended. If not, the answer is a read, whatever was asked (SAFETY 1).
    pub appended: bool,
}

impl MutationAnswer {
    #[inline]
    pub(super) fn new(status: Status, version: Version, shown: Shown) -> Self {
        Self { status, version, counter: None, shown, appended: false }
    }

    /// The answer to a successful mutation.
    #[inline]
    pub(super) fn appended(version: Version, shown: Shown) -> Self {
        Self { appended: true, ..Self::new(Status::Ok, version, shown) }
    }

    /// The answer to a refused mutation. It reveals nothing about any object.
    #[inline]
    pub(super) fn refused(status: Status) -> Self {
        Self::new(status, Version(0), Ok(Durable::of_nothing()))
    }
}

impl From<RefusedOp> for MutationAnswer {
    #[inline]
    fn from(refused: RefusedOp) -> Self {
        Self::refused(refused.0)
    }
}
