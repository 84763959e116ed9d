//! An operator's queries about a master's clients (`Kind::InspectRequest`), in postcard.

use serde::{Deserialize, Serialize};

use crate::ids::TableId;

/// The maximum number of connections that a master reports.
pub const MAX_REPORTED_CLIENTS: usize = 1_000;
/// A batch is slow from this many microseconds on.
pub const SLOW_US: u64 = 10_000;
/// The maximum number of slow batches that a master keeps.
pub const MAX_SLOW_BATCHES: usize = 128;
/// The maximum number of keys that a master reports as hot.
pub const MAX_HOT_KEYS: usize = 100;
/// The bytes of a key that a master keeps with its sample.
pub const SAMPLED_KEY_BYTES: usize = 64;

/// A query to a master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InspectRequest {
    /// The open connections.
    Clients,
    /// The last slow batches.
    Slow,
    /// The keys with the most operations.
    Hot {
        /// [`HotKeys::mark`] of an earlier answer. Without it, the answer has only a mark.
        since: Option<u64>,
    },
}

/// The answer to the query of the same name. A server without a master gives an empty answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InspectResponse {
    /// The open connections.
    Clients {
        /// How many there are.
        open: u64,
        /// The [`MAX_REPORTED_CLIENTS`] with the most operations.
        busiest: Vec<ClientReport>,
    },
    /// The last slow batches, the oldest first.
    Slow(Vec<SlowBatch>),
    /// The keys with the most operations.
    Hot(HotKeys),
}

/// The client at the other end of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientName {
    pub address: String,
    /// The name in its certificate.
    pub certified: Option<String>,
}

/// A connection that has sent data requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientReport {
    /// Its peer.
    pub client: ClientName,
    /// Microseconds since it was accepted.
    pub age_us: u64,
    /// Microseconds since its last request.
    pub idle_us: u64,
    pub reads: u64,
    /// Its mutations.
    pub writes: u64,
}

/// Operations that arrived together, and were answered after [`SLOW_US`] or later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowBatch {
    /// Their sender.
    pub client: ClientName,
    /// The table of the last of them.
    pub table: TableId,
    /// How many are reads.
    pub reads: u32,
    /// How many are mutations.
    pub writes: u32,
    /// Microseconds since they arrived.
    pub age_us: u64,
    /// Microseconds until they had run.
    pub executing_us: u64,
    /// Microseconds that their replies then waited for backups or the master lease.
    pub waiting_us: u64,
}

/// The keys with the most operations since a mark, as a sample shows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotKeys {
    /// Identifies this moment in the next query.
    pub mark: u64,
    /// At most [`MAX_HOT_KEYS`], the hottest first.
    pub keys: Vec<HotKey>,
}

/// One key's operations. They are estimates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotKey {
    pub table: TableId,
    /// Its first [`SAMPLED_KEY_BYTES`].
    pub key: Vec<u8>,
    /// Whether `key` is truncated.
    pub is_cut: bool,
    pub reads: u64,
    /// Its mutations.
    pub writes: u64,
}
