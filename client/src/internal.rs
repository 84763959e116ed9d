//! Internal API for Ramkeep's other crates. Any release may change it.

#[cfg(feature = "shell")]
pub use crate::api::internal::{
    attempt_of, check_every_read, cluster_version, declare_shrinking, extend_deadline,
    finish_locks, ignore_read, is_on_one_master, master_of, put_shared, restore_index, run_all,
    run_wait, set_eviction, stamp, table_usage,
};
pub use crate::encoded::EncodedOperation;
pub use crate::range::{RangeReader, ScanStep, SortedEntry, scan_step};
pub use crate::transaction::{
    Attempt, CommitKind, Ending, PendingChange, Prepares, Stamp, WrittenVersions,
};
pub use crate::usage::UsageOfMasters;
pub use crate::waiting::{
    Contender, GroupKeys, KeyFollower, Listing, LockHost, LockQueue, MemberView, RosterChange,
    Tenure, WaitingHost,
};
