//! Usage: one master's statistics for a table. The request and the answer are in postcard.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use super::HashRanges;
use crate::ServerId;
use crate::eviction::Scarcity;

/// The value of a usage item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageRequest {
    /// The hashes that no answer has covered yet. The master owns the first.
    pub hashes: HashRanges,
    /// A task that the master runs first. Only operators may request one.
    pub errand: Option<EvictionTask>,
}

/// An eviction task that a front requests. With each of the first three, the front takes the
/// [orphans](TableUsage::orphans).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EvictionTask {
    /// Nobody sends this. It keeps the numbers of the later variants.
    Unused1,
    /// The master evicts up to this number of keys, because some master is short of this resource.
    Evict(u32, Scarcity),
    /// The front with this random number claims orphans. The master remembers them until they are
    /// released.
    ClaimOrphans(u64),
    /// That front has removed the parts of the orphans that it has claimed. It takes none. Instead, the
    /// answer names one orphan of each claim that another front is working on.
    ReleaseOrphans(u64),
    /// The front takes a list of [`Departure`]s, which follows the usage in the answer.
    TakeDepartures,
    /// The front takes the keys of hashes that store overdue fields, to remove those. They follow the usage
    /// in the form of [`Departure`]s.
    TakeDueHashes,
}

/// Why a master has removed a key by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DepartureCause {
    /// Its time to live has ended.
    Expired,
    /// Its memory was needed.
    Evicted,
    /// It was a hash, and its last field has expired.
    FieldsExpired,
}

/// A key that a master has removed by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    pub cause: DepartureCause,
    pub key: Vec<u8>,
}

/// The objects of a table, on one master or on all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableCounts {
    /// Objects other than [parts](crate::redis_keys::is_part). Expired objects count until they are
    /// removed.
    pub keys: u64,
    /// The keys that have a time to live.
    pub expiring: u64,
    pub parts: u64,
    /// Bytes of all keys and values, as a quota counts them.
    pub bytes: u64,
    /// The bytes that belong to parts.
    pub part_bytes: u64,
    /// Keys that have expired since the master started.
    pub expired: u64,
    /// Keys that were evicted since then.
    pub evicted: u64,
}

impl AddAssign for TableCounts {
    fn add_assign(&mut self, other: Self) {
        let add = |sum: &mut u64, more| *sum = sum.saturating_add(more);
        add(&mut self.keys, other.keys);
        add(&mut self.expiring, other.expiring);
        add(&mut self.parts, other.parts);
        add(&mut self.bytes, other.bytes);
        add(&mut self.part_bytes, other.part_bytes);
        add(&mut self.expired, other.expired);
        add(&mut self.evicted, other.evicted);
    }
}

/// The answer to a usage item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableUsage {
    /// The master that answers.
    pub master: ServerId,
    /// The wanted hashes that it does not own.
    pub others: HashRanges,
    /// The master's counts for the whole table.
    pub counts: TableCounts,
    /// Whether these are exactly the objects of the wanted hashes that it owns. During a move or a
    /// recovery they are not.
    pub is_exact: bool,
    /// The number of the table's oldest lock for a change. The counts lack that change.
    pub oldest_lock: Option<u64>,
    /// The number of its next lock.
    pub next_lock: u64,
    /// Its `--memory`.
    pub memory: u64,
    /// The bytes that it wants fronts to free, because most of them are in parts.
    pub excess: Option<(u64, Scarcity)>,
    /// The master's counts for all tables with a policy. A lack of memory evicts from any of them.
    pub evictable: TableCounts,
    /// The ids of collections whose keys were removed or overwritten, or have expired. A front must
    /// remove their parts.
    pub orphans: Vec<u64>,
}
