//! Replication: keeps a replica of every segment on k backups, and decides when a write is durable.
//!
//! # When a write is durable
//! A write is *durable* when every backup of the head has acknowledged that the write is in its memory. Only
//! then does the client get its reply. The master waits for all backups, and not for a majority, so that any
//! one replica is enough for a recovery. Disks come later: `syncing.rs` tracks them.
//!
//! Say that k = 2, the head's backups are B and C, and the log is durable up to byte 800. A client's write
//! takes bytes 800 to 1,000:
//!
//! ```text
//!  event                            B has   C has   durable up to   the client
//!  the master appends, and sends      800     800     800           waits
//!  B acknowledges                   1,000     800     800           waits
//!  C acknowledges                   1,000   1,000   1,000           gets its reply
//! ```
//!
//! `ReplicatedSegment::advance` in `segment.rs` makes this decision.
//!
//! # When a backup is lost
//! Say instead that C's connection breaks before C has the write. The master *abandons* C's replica, and
//! copies the whole head to another backup, D. But C may still have its 800 bytes. If the master replied as
//! soon as D has the write, and then crashed, a recovery could find C's replica. It would take byte 800 for
//! the end of the log, and lose an acknowledged write.
//!
//! So each set of a head's backups has a number, its *epoch*, which the backups store with their replicas.
//! The coordinators *record* the new epoch before the master replies. From then on, a recovery ignores the
//! open replicas of lower epochs.
//!
//! ```text
//!  event                              B has   C has   D has   sent epoch   durable up to
//!  B acknowledges the write           1,000     800           1              800
//!  C is lost; D gets the head from 0  1,000     800     400   2              800
//!  B and D have all, under epoch 2    1,000     800   1,000   2              800
//!  the coordinators record epoch 2    1,000     800   1,000   2            1,000
//! ```
//!
//! The client sees only a delay. If the master crashes before the last line, a recovery may end the log at
//! byte 800. That is correct, because the client has had no reply. `epochs.rs` decides when to ask for the
//! record. If no backup can replace C, writes wait and then fail (`shortage.rs`), or continue with fewer
//! copies once C is declared crashed (`degraded.rs`).
//!
//! A closed segment never changes, so its replicas cannot become stale, and replacing one needs no epoch. The
//! master copies C's closed segments to other backups in the background, once C is declared crashed
//! (`healing.rs`).
//!
//! # How the code runs
//! The server *drives replication* after writes, after acknowledgements and on a timer. Each such call is one
//! *replication pass*. In a pass, `Replication::reconcile` compares the log with what the backups have been
//! sent and have acknowledged, and derives the next messages from the difference. So a failure needs no
//! procedure of its own: it changes the state, and the next pass sends what is missing.
//!
//! `map.rs` has that state, and `tasks.rs` lists the tasks of a pass. `steps.rs` decides what to send, and
//! `acks.rs` handles the acknowledgements.
//!
//! # Invariants
//! 1. A byte of a head is durable only when all k backups hold it under the head's epoch. The coordinators
//!    have recorded that epoch, with two exceptions, in which no stale replica exists: a head's first epoch,
//!    and an epoch whose set has taken back all replaced backups (`reinstating.rs`).
//! 2. While a head changes its backups, nothing more becomes durable in it (rule `record-backup-change`).
//!    Each attempt at a change uses a new epoch.
//! 3. A roll over has three steps (rule `open-new-head-first`). The new head opens on all its backups. Then
//!    the old head closes on all its backups. Then the master appends the *active mark* to the new head.
//!    Nothing in the new head is durable before that mark is.
//! 4. A replica that replaces another counts only when it is complete (rule `record-backup-change`).
//! 5. A segment that is in neither `ReplicaMap::active` nor `ReplicaMap::lacking` is closed on k backups,
//!    unless one of them has crashed and the master does not know that yet.
//! 6. Reads need a lease from every backup that could supply a head to a recovery (`lease.rs`).
//! 7. Copies of closed segments do not make clients wait (`healing.rs`, `paths.rs`).
//! 8. The work of a replication pass depends on the segments that are open or being copied, and not on the
//!    log's size.
//! 9. The first message on each connection to a backup lists the log's segments, and the backup frees all
//!    other replicas of this log. So a lost request to free a replica leaks no frame.
//! 10. No replica is freed that a recovery after a power failure would need (`syncing.rs`).
//! 11. The copies of a segment go to different failure domains where possible (`copyset.rs`, `spreading.rs`).
//! 12. While servers are missing, a smaller number may replace k in invariants 1 and 3 (`degraded.rs`).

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
