//! How much more data a cluster takes, as its leader predicts it.

use serde::{Deserialize, Serialize};

/// The bytes of key and value that the prediction assumes for each object while the cluster has none.
pub const ASSUMED_PAYLOAD: u64 = 1_000;

/// The further data that fits before the loss of a server or a failure domain would cause a
/// [shortage](super::Shortage), or before writes are refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Headroom {
    /// The bytes of keys and values, in objects like the present ones.
    pub bytes: u64,
    /// The number of those objects. `None` in an empty cluster, where [`ASSUMED_PAYLOAD`] applies.
    pub objects: Option<u64>,
    /// The masters' memory that those objects take, with their headers and indexes. It hardly depends on the size of
    /// the objects, so it is also right in an empty cluster.
    pub memory: u64,
    pub limit: HeadroomLimit,
    /// The bytes of keys and values that fit before writes are refused, with no reserve for a loss.
    pub bytes_until_full: u64,
}

/// The resource that runs out first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeadroomLimit {
    /// The memory of masters.
    Memory,
    /// The `--frames` of backups.
    Frames,
    /// The frames that fit a backup's file system.
    Disk,
}
