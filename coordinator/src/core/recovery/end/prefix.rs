//! The end of a log that a power failure has cut short (rule `power-loses-only-tail`).
//!
//! After a power failure, each backup has only what it had synced to disk. So the newest heads may be
//! missing, and a head may be there although the previous head is incomplete. The log is still complete up to
//! the master's synced position. This file finds the longest complete *prefix* of the log, which the operator
//! can accept as its end.
//!
//! ```text
//!  head   on the disks        its digest needs   verdict
//!  129    open, 300 bytes     1 and 65, closed   no end: 65 was not synced to its close
//!  65     open, 9,000 bytes   1, closed          the end; all after byte 9,000 is the lost tail
//!  1      closed
//! ```
//!
//! # Invariants
//! 1. The prefix ends with the longest replica of the newest head whose digest is complete. Epochs
//!    do not matter, because all replicas of a head begin with the same bytes.
//! 2. The recovery floor (`mod.rs`) is never above the synced position. So a prefix that ends below the floor
//!    lacks synced writes. No power failure explains that, and the prefix is not offered.
//! 3. A prefix is offered only if fewer than k of the backups that may hold the log are absent. Each segment
//!    has k replicas, so a live backup then has each synced byte, and a backup of each head has fenced the
//!    master. For a head that was written with fewer than k backups, their number counts instead of k (rule
//!    `record-degraded-head`).
//! 4. No prefix is offered if an adopted segment is missing. Adopted segments were synced before the
//!    takeover, so a power failure does not explain that. Ending the log at an earlier head would silently
//!    lose all data of the adopted tablets (rule `keep-adopted-until-synced`).
//!
//! # Limits
//! - If an operator puts back an old copy of a cleanly stopped data directory, recovery takes it for the
//!   current one, unless it sees a longer replica elsewhere.
//! - The reported time of a loss comes from a backup's clock. It is unknown if the master has
//!   changed its backups since their last sync.
//! - A server that loses power between its first enlistment and its first sync counts as absent
//!   forever. With k such servers, a loss must be accepted by name.
//! - A restore that raises the safe version by 2^40 or more can be lost together with versions that
//!   were issued above it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ramkeep_wire::disk::SyncMark;
use ramkeep_wire::{SegmentId, WallTime};

use super::{
    CrashedBackups, CrashedLog, EndFinder, FinderStep, HeldReplica, PowerCut, UnknownEnd,
    describe_holders, is_certified_head, longest,
};

const CUT_SHORT: &str = "a power failure may have lost the latest writes; all earlier ones are \
    there. `ramkeep recovery accept-power-loss` goes on without them";
const MAY_TEAR: &str =
    "going on without an absent backup may tear a transaction, so it must be named in --dead";

impl EndFinder {
    /// The next step towards the longest complete prefix, for a log that is not whole. `None`: a
    /// power failure does not explain what is missing.
    pub(super) fn prefix(
        &self,
        dead: &CrashedLog,
        inventory: &[HeldReplica],
        gone: &CrashedBackups,
    ) -> Option<FinderStep> {
        let marks = || inventory.iter().filter_map(mark_of);
        // Without a sign of a reboot, no power has failed.
        if !gone.has_rebooted && marks().next().is_none() {
            return None;
        }
        let list = marks().map(|mark| mark.list).max().unwrap_or_default();
        // A backup that was declared crashed before the master's last known write cannot have a later write.
        // So it does not count as absent.
        let away = gone.crashed_in.iter().filter(|crashed| **crashed > list);
        let away = away.count();
        // All backups of a later head could be among the absent ones.
        let may_hide_head = away >= usize::from(dead.replicas);
        planted::hook!(PREFIX_WITHOUT_BACKUPS => let may_hide_head = false);
        let may_hide_short_head = gone.may_hold_short_head;
        planted::hook!(PREFIX_IGNORES_SHORT_HEADS => let may_hide_short_head = false);
        if may_hide_head || may_hide_short_head {
            return None;
        }
        let floor = dead.floor.map_or(SegmentId(0), |floor| floor.0);
        planted::hook!(PREFIX_BELOW_FLOOR => let floor = SegmentId(0));
        let mut heads: BTreeMap<SegmentId, Vec<&HeldReplica>> = BTreeMap::new();
        for held in inventory.iter().filter(|held| held.replica.segment >= floor) {
            if is_certified_head(&held.replica) && self.is_verifiable(held) {
                heads.entry(held.replica.segment).or_default().push(held);
            }
        }
        for replicas in heads.into_values().rev() {
            let held = longest(replicas.iter().copied())?;
            let Some(facts) = self.facts_of(held) else {
                return Some(FinderStep::Read(*held));
            };
            let last = Some((&held.replica, facts));
            // Any reason, even an empty one, makes `complete` count the tail as lost.
            let loss = match self.complete(dead, last, inventory, gone, Some(String::new())) {
                FinderStep::Stuck(stuck) => stuck.missing,
                step => return Some(step),
            };
            // `None` is a loss that is too large to list. If the log has adopted segments, assume that they
            // are among the missing ones.
            let lacks_adopted = loss.as_ref().map_or(dead.keys.adopted.is_some(), |loss| {
                loss.segments.iter().any(|segment| segment.is_adopted())
            });
            planted::hook!(PREFIX_BEFORE_ADOPTION => let lacks_adopted = false);
            if lacks_adopted {
                return None;
            }
            let is_whole = loss.as_ref().is_some_and(|loss| loss.segments.is_empty());
            if is_whole {
                let why = match away {
                    0 => CUT_SHORT.to_owned(),
                    _ => format!("{CUT_SHORT}; {}; {MAY_TEAR}", describe_holders(gone)),
                };
                let power_cut = Some(PowerCut {
                    kept_until: kept_until(dead, &replicas),
                    awaits_backups: away > 0,
                });
                return Some(FinderStep::Stuck(UnknownEnd { why, missing: loss, power_cut }));
            }
        }
        None
    }
}

/// The time up to which all acknowledged writes are kept: when the longest replica of the head received its
/// last synced bytes. Among equally long replicas, the earliest time counts.
///
/// Two kinds of replica give no time. A replica that replaced a lost copy of a closed head was written after
/// later heads. A replica of an outdated epoch may have received its bytes after the master had gone on
/// without its backup.
fn kept_until(dead: &CrashedLog, replicas: &[&HeldReplica]) -> Option<WallTime> {
    let marks = replicas.iter().filter(|held| dead.has_current_epoch(&held.replica));
    let times =
        marks.filter_map(|held| Some((Reverse(held.replica.length), mark_of(held)?.received)));
    let known = times.filter(|(_, time)| *time > WallTime(0));
    known.min().map(|(_, time)| time)
}

fn mark_of(held: &HeldReplica) -> Option<SyncMark> {
    SyncMark::from_boot(held.replica.boot).filter(|_| !held.replica.segment.is_adopted())
}
