//! The pure part of a transaction: its attempts, and the plan of its commit. The shell and the
//! simulator both drive it.

mod attempt;
mod plan;

pub use self::attempt::{Attempt, Ending, PendingChange, Stamp};
pub use self::plan::{CommitKind, Prepares, WrittenVersions};
pub(crate) use self::plan::{PlannedKey, StoredSize};
