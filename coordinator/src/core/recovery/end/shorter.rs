//! Decides whether a shorter end may replace a decided end that no backup has any more (rule
//! `accept-shorter-end-by-name`).
//!
//! The decided end is the longest replica of the last head. Say that backup B had 1,500 bytes, and C has
//! 1,200. The last 300 bytes were acknowledged only if C once had them too, and the leader cannot ask the master.
//! So the shorter end is a loss that an operator must accept, with one exception.
//!
//! # Invariants
//! 1. The leader takes a shorter end by itself only if both of these hold:
//!    - A backup has failed since the master crashed. That explains why the end is gone, and such a second
//!      failure must need no operator. If the end vanishes from backups that run, they lose what they hold,
//!      and C may have lost bytes too.
//!    - The process of C has held its replica since the master wrote it, in the current epoch. The master
//!      acknowledged nothing that this process lacked. A process that has restarted may have found an older
//!      certificate, or an old copy of its directory.
//! 2. That exception loses no acknowledged write. It tears no transaction either, because no vote counts
//!    before it is durable, and no partition was served with the longer end. After the first partition,
//!    `CrashedLog::keep_decided_end` makes every other end a loss.

use ramkeep_wire::LogPosition;
use ramkeep_wire::backup::ReplicaInfo;

use super::{CrashedBackups, CrashedLog, EndFinder, HeldReplica};

impl EndFinder {
    /// Why an operator must accept the end of the replica `last`. `None` if that end is safe.
    pub(super) fn doubt_shorter_end(
        &self,
        dead: &CrashedLog,
        last: &ReplicaInfo,
        inventory: &[HeldReplica],
        gone: &CrashedBackups,
    ) -> Option<String> {
        let decided = dead.decided.filter(|_| !dead.is_partly_recovered)?;
        let is_shorter = LogPosition::new(last.segment, last.length)
            < LogPosition::new(decided.segment, decided.length);
        let has_all_acknowledged = |held: &HeldReplica| {
            held.replica.segment == last.segment
                && !held.replica.inherited
                && dead.counts(held)
                && self.is_verifiable(held)
        };
        let is_safe = gone.has_failed_since_crash && inventory.iter().any(has_all_acknowledged);
        planted::hook!(SHORTER_END_UNASKED => let is_safe = true);
        (is_shorter && !is_safe).then(|| {
            format!(
                "only a shorter log is left: no backup has the decided end at position {}+{} any more, and the \
                 missing bytes may hold acknowledged writes",
                decided.segment, decided.length
            )
        })
    }
}
