//! Replication: keeps k replicas of every segment, and tracks the durable position.
//!
//! A write may be acknowledged once every backup of the head has it in memory. Then any one replica
//! suffices for a recovery. The hard part is that backups come and go: one that was replaced may return
//! with a short replica, and a recovery must not take that for the end of the log. So each set of backups
//! has an *epoch*, and the coordinators record a change before the master relies on it.
//!
//! Say that the head has 1,000 bytes, and its backups are B and C:
//!
//! ```text
//!  event                                 B       C     D       epoch   durable up to
//!  B and C acknowledge                   1,000   800           1         800
//!  C crashes; D gets the head from 0     1,000   800     400   2         800
//!  B and D have all, under epoch 2       1,000   800   1,000   2         800
//!  the coordinators record epoch 2       1,000   800   1,000   2       1,000
//! ```
//!
//! From the last line on, a recovery ignores C's replica. `steps.rs` decides what to send, `acks.rs` takes
//! the answers, and `ReplicatedSegment::advance` moves the durable position.
//!
//! # Invariants
//! 1. Nothing is durable in a head until every one of its k backups holds it under the head's
//!    replication epoch. That epoch is recorded at the coordinator, unless it is the first, or
//!    leaves no replica behind: `reinstating.rs`.
//! 2. From the first message of a change of a head's backups until its end, nothing more becomes
//!    durable in it (rule `record-backup-change`). Each attempt uses a fresh epoch.
//! 3. A head is closed on its backups only after the next one is open on all of its own; nothing
//!    is durable in the next one before its active mark is, which is appended only once the
//!    previous head is closed on all its backups (rule `open-new-head-first`).
//! 4. A replica that replaces another counts only when it is complete (rule `record-backup-change`).
//! 5. A segment in neither `ReplicaMap::active` nor `ReplicaMap::lacking` is closed on k backups,
//!    so far as they live.
//! 6. Reads need a lease from every backup that could supply a head to a recovery: `lease.rs`.
//! 7. Copies of closed segments do not make clients wait: `healing.rs`, `paths.rs`.
//! 8. What a replication pass does is bounded by what is open or being copied, not by the log's size.
//! 9. The first message on each connection to a backup lists the log's segments. The backup frees
//!    all other replicas of this log, so a lost message leaks no frames.
//! 10. Nothing that a power failure would need is freed: `syncing.rs`.
//! 11. Copies go to different failure domains where they can: `copyset.rs`, `spreading.rs`.
//! 12. While servers are missing, a smaller number may stand for k in 1 and 3: `degraded.rs`.
//!
//! Nothing follows a script. In each *replication pass*, `Replication::reconcile` derives the next messages from the
//! difference between the log and what the backups have acknowledged. `map.rs` has that state, and
//! `tasks.rs` lists the tasks that work on it.

mod abandoned;
mod acks;
mod backups;
mod copyset;
mod counting;
mod damaged;
mod degraded;
mod epochs;
mod healing;
mod interface;
mod lease;
mod links;
mod map;
mod members;
mod newcomers;
mod paths;
mod placement;
mod reattaching;
mod reinstating;
mod replica;
mod segment;
mod segment_lists;
mod shortage;
mod slow;
mod spreading;
mod standby;
mod status;
mod steps;
mod syncing;
mod tasks;
#[cfg(test)]
mod tests;

pub use copyset::COPYSET_SIZE;
pub(crate) use counting::{all_holders, count_copies, count_trusted};
pub(crate) use interface::{LogSegment, ReplicatedLog, ReplicationConfig, ReplicationOutput};
pub(crate) use lease::{RENEWALS_PER_LEASE, SUSPECT_EIGHTHS};
pub(crate) use paths::MIN_HEAD_WINDOW;

use damaged::DamagedReplicas;
use healing::CopyPace;
use lease::Leases;
use links::Links;
use map::ReplicaMap;
use newcomers::Newcomers;
use reattaching::Reattaching;
use segment_lists::SegmentLists;
use shortage::Shortage;
use slow::SlowBackups;
use spreading::Spreading;
use standby::StandbySupply;
use syncing::Syncing;

/// The replication of one master's log: the map of its replicas, and the state of each task.
#[derive(Debug)]
pub(crate) struct Replication {
    pub(crate) map: ReplicaMap,
    pub(crate) leases: Leases,
    pub(crate) syncing: Syncing,
    pub(crate) shortage: Shortage,
    pub(crate) slow: SlowBackups,
    pub(crate) links: Links,
    pub(crate) pace: CopyPace,
    pub(crate) reattaching: Reattaching,
    lists: SegmentLists,
    damaged: DamagedReplicas,
    spreading: Spreading,
    standby: StandbySupply,
    newcomers: Newcomers,
}

impl Replication {
    pub(crate) fn new(config: ReplicationConfig) -> Self {
        Self {
            map: ReplicaMap::new(config),
            leases: Leases::default(),
            syncing: Syncing::default(),
            shortage: Shortage::default(),
            slow: SlowBackups::new(),
            links: Links::default(),
            pace: CopyPace::default(),
            reattaching: Reattaching::default(),
            lists: SegmentLists::default(),
            damaged: DamagedReplicas::default(),
            spreading: Spreading::default(),
            standby: StandbySupply::default(),
            newcomers: Newcomers::default(),
        }
    }
}
