//! The front's share of eviction (`docs/design/eviction.md`).
//!
//! A master normally evicts by itself. But evicting a collection removes only its root, and its parts stay
//! until a front removes them. So if most bytes are in parts, a master cannot tell how much an eviction
//! frees. It then only reports its *excess*: the bytes that it wants freed. A front gathers the counts of all
//! masters, and tells each master how many keys to evict. With an excess of 2 %, a master with 1,000
//! evictable keys is told to evict 20.
//!
//! No part can be removed while a tablet is down, so writes must not use up the memory that a recovery needs.
//! While a master is more than 1/32 too full, the front therefore delays the replies of large writes, by up
//! to 1 s. A write that is larger than the whole quota fails, and evicts nothing.
//!
//! # Invariants
//! 1. Keys are evicted only after the garbage is removed, so the masters' counts show live data.
//! 2. While eviction lags, large writes wait. Otherwise they would use the space for a recovery.

use std::cell::Cell;
use std::time::Duration;

use fastrand::Rng;
use ramkeep_client::Error;
use ramkeep_client::internal::UsageOfMasters;
use ramkeep_wire::data::{EvictionTask, TableCounts, TableUsage};
use ramkeep_wire::eviction::Scarcity;
use ramkeep_wire::quota::QUOTA_HEADROOM_WITH_PARTS;

use super::garbage::free_collections;
use super::reclaimer::orphans_of;
use super::{Databases, FrontCore, FrontHost, HostTable};
use crate::data::Keyspace;
use crate::limits::DATABASES;

/// How often a delayed write checks whether eviction has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum number of keys in one eviction request to a master.
const MAX_VICTIMS: u32 = 256;
/// Eviction lags while a master's excess is above this fraction of its evictable bytes.
const BEHIND_SHARE: f64 = 1.0 / 32.0;
/// Growth in bytes from which a transaction's replies are delayed while eviction lags.
const LARGE_GROWTH: u64 = 8 << 10;
/// Maximum delay of such replies.
const MAX_DELAY: Duration = Duration::from_secs(1);

/// The bytes that an attempt adds to databases with an eviction policy. A database that grows by less than
/// [`LARGE_GROWTH`] does not count.
///
/// # Errors
/// If the growth of a database exceeds its whole quota, so that even evicting all keys would not help.
pub(super) fn evicting_growth<H: FrontHost>(
    databases: &Databases<H>,
    keyspace: &Keyspace,
) -> Result<u64, Error> {
    let mut sum = 0;
    for (db, bytes) in keyspace.growth().filter(|(_, bytes)| *bytes >= LARGE_GROWTH) {
        let limits = databases.known(db).map(|table| databases.limits_of(table.id));
        match limits.filter(|(_, policy)| !policy.is_none()) {
            Some((Some(quota), _)) if bytes > quota => return Err(Error::QuotaExceeded),
            Some(_) => sum += bytes,
            None => {}
        }
    }
    Ok(sum)
}

/// For each database, whether its eviction lags behind the writes. Large writes wait while any database lags.
#[derive(Debug, Default)]
pub(super) struct EvictionLag([Cell<bool>; DATABASES as usize]);

impl EvictionLag {
    pub(super) fn set_behind(&self, db: u8, is_behind: bool) {
        self.0[usize::from(db)].set(is_behind);
    }

    /// Waits while eviction is behind.
    pub(super) async fn wait(&self, host: &impl FrontHost) {
        let end = host.now() + MAX_DELAY;
        while self.0.iter().any(Cell::get) && host.now() < end {
            host.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Tells the masters to evict this fraction of their evictable keys, and removes the parts of those keys.
/// Returns whether any key was evicted.
pub(super) async fn evict<H: FrontHost>(
    front: &FrontCore<H>,
    db: u8,
    table: &HostTable<H>,
    before: &UsageOfMasters,
    share: f64,
    scarcity: Scarcity,
) -> Result<bool, Error> {
    front.eviction_lag.set_behind(db, share > BEHIND_SHARE);
    let eviction_tasks = eviction_tasks(before, share, scarcity, front.host.random().unwrap_or(0));
    let after = table.usage(|at| eviction_tasks.get(at).copied()).await?;
    free_collections(front, db, table, &orphans_of(&after)).await?;
    let evicted = |usage: &UsageOfMasters| -> u64 {
        usage.masters.iter().map(|master| candidates(master, scarcity).evicted).sum()
    };
    Ok(evicted(&after) != evicted(before))
}

/// The counts of the objects among which a master chooses its victims.
fn candidates(usage: &TableUsage, scarcity: Scarcity) -> TableCounts {
    match scarcity {
        Scarcity::Quota => usage.counts,
        Scarcity::Memory => usage.evictable,
    }
}

/// The largest excess of any master, as a fraction of its eviction candidates.
pub(super) fn max_excess(usage: &UsageOfMasters) -> Option<(f64, Scarcity)> {
    let excesses = usage.masters.iter().filter_map(|master| {
        let (bytes, scarcity) = master.excess?;
        Some((bytes as f64 / candidates(master, scarcity).bytes.max(bytes) as f64, scarcity))
    });
    excesses.max_by(|left, right| left.0.total_cmp(&right.0))
}

/// Caps the fraction `excess` that one master has reported by the excess of the whole table over its `quota`.
/// One master's view can be too high: it may hold any share of the table, and learns late what other masters
/// have freed. Returns `None` if the table needs no eviction.
pub(super) fn excess_of_table(usage: &UsageOfMasters, excess: f64, quota: u64) -> Option<f64> {
    let total = usage.counts().bytes;
    let of_masters = usage.masters.iter().filter_map(|master| Some(master.excess?.0));
    // A master's excess can also be the size of a write that waits for room. It counts if that write would
    // take the table over its quota.
    let waiting = of_masters.filter(|bytes| total.saturating_add(*bytes) > quota).max();
    let above = total.saturating_sub(quota - quota / QUOTA_HEADROOM_WITH_PARTS);
    let bytes = above.max(waiting.unwrap_or(0));
    (bytes > 0).then(|| excess.min(bytes as f64 / total.max(bytes) as f64))
}

/// One eviction task for each master. Together they evict the fraction `share` of the bytes, if the evicted
/// keys are of average size.
fn eviction_tasks(
    usage: &UsageOfMasters,
    share: f64,
    scarcity: Scarcity,
    seed: u64,
) -> Vec<EvictionTask> {
    let keys = usage.masters.iter().map(|master| candidates(master, scarcity).keys);
    let share = share.max(1.0 / keys.clone().sum::<u64>().max(1) as f64);
    // Carry each rounding remainder to the next master. Otherwise three masters that should each evict a
    // third of a key would evict nothing.
    let mut carried = Rng::with_seed(seed).f64();
    let each = keys.map(|keys| {
        let keys = carried + share * keys as f64;
        carried = keys.fract();
        EvictionTask::Evict((keys as u32).min(MAX_VICTIMS), scarcity)
    });
    each.collect()
}
