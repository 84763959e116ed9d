//! What a run does, and to which cluster.

use std::time::Duration;

use ramkeep_rpc::{Identity, PollMode};
use ramkeep_wire::TableId;

use super::workload::OperationMix;

/// What to run.
#[derive(Clone)]
pub(crate) struct BenchPlan {
    pub(crate) coordinators: Vec<String>,
    pub(crate) identity: Identity,
    pub(crate) table: TableId,
    /// How long an operation may take.
    pub(crate) deadline: Duration,
    pub(crate) workload: OperationMix,
    pub(crate) keys: u64,
    pub(crate) value_size: usize,
    pub(crate) clients: u16,
    /// At most as many as clients.
    pub(crate) threads: u16,
    /// Operations that each client has under way at most.
    pub(crate) depth: usize,
    /// Operations a second in all; `None`: closed loop.
    pub(crate) rate: Option<f64>,
    pub(crate) poll: PollMode,
    pub(crate) seed: u64,
}
