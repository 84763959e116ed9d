//! The pure part of a transaction: its attempts, and the plan of its commit. The runtime and the
//! simulator both drive it.

mod attempt;
mod key_use;
mod plan;

pub use self::attempt::{Attempt, Ending, Stamp};
pub use self::key_use::PendingChange;
pub use self::plan::{CommitKind, Prepares, WrittenVersions};
pub(crate) use self::plan::{PlannedKey, StoredSize};
#[cfg(feature = "shell")]
pub(crate) use plan::RenewedVersion;
