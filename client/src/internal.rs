//! Internal API for Ramkeep's other crates. Any release may change it.

#[cfg(feature = "shell")]
pub use crate::api::internal::{
    attempt_of, cluster_version, finish_locks, headroom, ignore_restores, is_on_one_master,
    limit_ready_results, master_of, read_between, restore_index, run_all, run_wait,
    server_transports, set_eviction, stamp, table_usage, tablets_of,
};
pub use crate::encoded::EncodedOperation;
pub use crate::range::{RangeReader, ScanStep, SortedEntry, page_bytes, scan_step};
pub use crate::transaction::{
    Attempt, CommitKind, Ending, PendingChange, Prepares, Stamp, WrittenVersions,
};
pub use crate::usage::UsageOfMasters;
pub use crate::waiting::{
    Contender, GroupKeys, KeyFollower, Listing, LockHost, LockQueue, MemberView, RosterChange,
    Tenure, WaitingHost, follow_prefix,
};
