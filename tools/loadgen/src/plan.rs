//! The configuration of a benchmark run.

use std::sync::Arc;

use crate::targets::BenchTarget;
use crate::workload::Workload;

/// The store, workload and concurrency of a run.
#[derive(Clone)]
pub struct BenchPlan {
    /// The store that gets the load.
    pub target: BenchTarget,
    /// The operations, keys and values.
    pub workload: Arc<Workload>,
    /// The number of clients.
    pub clients: u16,
    /// The number of threads, at most one per client.
    pub threads: u16,
    /// Maximum operations in flight per client.
    pub depth: u16,
    /// Operations a second in all; `None`: closed loop.
    pub rate: Option<f64>,
    /// Seeds the choice of keys.
    pub seed: u64,
    /// Whether latencies are also recorded by time, which takes 4 MiB for each thread.
    pub has_timeline: bool,
}
