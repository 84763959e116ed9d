//! The result of an operation, and when a client may see it.

use ramkeep_wire::Version;
use ramkeep_wire::data::Status;

use crate::log::Visibility;

/// An operation that was refused before it read or changed any object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RefusedOp(pub(crate) Status);

#[derive(Clone, Copy, Debug)]
pub struct MutationAnswer {
    pub status: Status,
    /// The version that the reply carries. Its meaning depends on the [`Status`].
    pub version: Version,
    /// The new value of a counter.
    pub counter: Option<i64>,
    pub visibility: Visibility,
    /// Whether an entry was appended. If not, the operation counts as a read (rule `reads-need-lease`).
    pub appended: bool,
}

impl MutationAnswer {
    #[inline]
    pub(crate) fn new(status: Status, version: Version, visibility: Visibility) -> Self {
        Self { status, version, counter: None, visibility, appended: false }
    }

    /// The answer to a successful mutation.
    #[inline]
    pub(crate) fn appended(version: Version, visibility: Visibility) -> Self {
        Self { appended: true, ..Self::new(Status::Ok, version, visibility) }
    }

    /// The answer to a refused mutation. It reveals nothing about any object.
    #[inline]
    pub(crate) fn refused(status: Status) -> Self {
        Self::new(status, Version(0), Visibility::UNCONDITIONAL)
    }

    /// Refuses a transaction's read that has others `ahead`. The version holds its queue position.
    pub(crate) fn queued_behind(ahead: usize) -> Self {
        Self { version: Version(ahead as u64 + 1), ..Self::refused(Status::RetryLater) }
    }

    /// The argument of [`MutationAnswer::queued_behind`]. `None` for any other answer.
    pub(crate) fn ahead(&self) -> Option<usize> {
        (self.version.0 as usize).checked_sub(1).filter(|_| self.status == Status::RetryLater)
    }
}

impl From<RefusedOp> for MutationAnswer {
    #[inline]
    fn from(refused: RefusedOp) -> Self {
        Self::refused(refused.0)
    }
}
