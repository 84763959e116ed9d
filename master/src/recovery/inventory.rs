//! The backups' lists of the replicas that they hold of a crashed master.
//!
//! # Invariants
//! 1. A backup is settled when it has sent its whole inventory, or has failed for [`BACKUP_TIMEOUT`]. A
//!    segment can be missing only when all backups are settled. Backups that joined after the
//!    attempt began delay this by at most [`BACKUP_TIMEOUT`] together.
//! 2. The inventory stored for a backup is bounded, whatever the backup sends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::backup::ReplicaInfo;
use ramkeep_wire::coordinator::{ServerEntry, ServerList, ServerState};
use ramkeep_wire::limits::{MAX_INVENTORY, MAX_SEGMENTS_PER_LOG};
use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::windows::PartSize;

/// A backup that has failed for this long counts as lost.
pub(super) const BACKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest wait that a backup can ask for: above any lease.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// The shortest wait, so that a backup cannot make a recovery spin.
const MIN_WAIT: Duration = Duration::from_millis(2);
/// How long a fetch stays with a backup that keeps asking for short waits, as while it reads from
/// its disk.
const DISK_READ_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay between a failure and the next request to the same backup.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Maximum requests in flight to one backup.
pub(super) const MAX_REQUESTS_PER_BACKUP: usize = 3;

/// A backup as this recovery knows it.
#[derive(Debug, Default)]
pub(super) struct SourceBackup {
    /// The last segment of the inventory so far.
    pub(super) after: Option<SegmentId>,
    pub(super) complete: bool,
    /// Whether an inventory request is in flight.
    pub(super) is_requested: bool,
    pub(super) in_flight: usize,
    pub(super) part_size: PartSize,
    /// Fetches begun so far, for load balancing.
    pub(super) fetches: u64,
    retry_at: Micros,
    failing_since: Option<Micros>,
    lost: bool,
    /// Whether it seems to be reading from its disk: it has recently begun to request short waits.
    reads: bool,
    /// The backup joined after the attempt began.
    is_new: bool,
    replicas: usize,
}

impl SourceBackup {
    pub(super) fn may_send(&self, now: Micros) -> bool {
        !self.lost && self.retry_at <= now && self.in_flight < MAX_REQUESTS_PER_BACKUP
    }

    pub(super) fn is_settled(&self) -> bool {
        self.complete || self.lost
    }

    pub(super) fn answered(&mut self) {
        self.failing_since = None;
        self.lost = false;
    }

    /// Handles a `NotYet` reply. A backup that keeps sending them counts as lost, too.
    pub(super) fn postponed(&mut self, now: Micros, wait: Duration) {
        self.back_off(now, wait.clamp(MIN_WAIT, MAX_WAIT), MAX_WAIT);
        let is_recent = |since: Micros| now.since(since) < DISK_READ_TIMEOUT;
        self.reads = wait < RETRY_DELAY && self.failing_since.is_some_and(is_recent);
    }

    pub(super) fn failed(&mut self, now: Micros) {
        // The part may have been too large for the link, so the next one is small.
        self.part_size = PartSize::default();
        self.back_off(now, RETRY_DELAY, BACKUP_TIMEOUT);
    }

    fn back_off(&mut self, now: Micros, wait: Duration, timeout: Duration) {
        self.retry_at = now + wait;
        self.reads = false;
        let since = *self.failing_since.get_or_insert(now);
        self.lost = since + timeout <= now;
    }
}

/// The live backups, and what they hold.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    pub(super) backups: BTreeMap<ServerId, SourceBackup>,
    holders: BTreeMap<SegmentId, Vec<(ServerId, ReplicaInfo)>>,
    /// Replicas that turned out to be damaged or absent.
    excluded: BTreeSet<(ServerId, SegmentId)>,
    has_list: bool,
    /// Since when only new backups are unsettled.
    waits_for_new: Option<Micros>,
}

impl Inventory {
    pub(super) fn take_list(&mut self, list: &ServerList, master: ServerId) {
        let is_source = |entry: &&ServerEntry| {
            entry.roles.backup && entry.state != ServerState::Crashed && entry.server != master
        };
        let sources = list.servers.iter().filter(is_source);
        let live: BTreeSet<ServerId> = sources.map(|entry| entry.server).collect();
        self.backups.retain(|server, _| live.contains(server));
        for holders in self.holders.values_mut() {
            holders.retain(|(server, _)| live.contains(server));
        }
        for server in live {
            self.backups
                .entry(server)
                .or_insert(SourceBackup { is_new: self.has_list, ..SourceBackup::default() });
        }
        self.has_list = true;
    }

    /// Stores a page of an inventory. Returns false if the page is invalid.
    pub(super) fn take_page(
        &mut self,
        from: ServerId,
        master: ServerId,
        page: &[ReplicaInfo],
    ) -> bool {
        let Some(backup) = self.backups.get_mut(&from) else {
            return true;
        };
        // The next request continues after the last id, so the ids must ascend.
        let mut last = backup.after.unwrap_or(SegmentId(0));
        for info in page {
            if info.master != master || info.segment <= last {
                return false;
            }
            last = info.segment;
        }
        backup.replicas += page.len();
        if page.len() > MAX_INVENTORY || backup.replicas > 2 * MAX_SEGMENTS_PER_LOG {
            return false;
        }
        backup.after = Some(last);
        backup.complete = page.len() < MAX_INVENTORY;
        for info in page {
            self.holders.entry(info.segment).or_default().push((from, *info));
        }
        true
    }

    /// The replicas of a segment that are not excluded.
    pub(super) fn copies(
        &self,
        segment: SegmentId,
    ) -> impl Iterator<Item = (ServerId, &ReplicaInfo)> {
        let held = self.holders.get(&segment).into_iter().flatten();
        held.map(|(server, info)| (*server, info))
            .filter(move |(server, _)| !self.excluded.contains(&(*server, segment)))
    }

    /// The backups whose replica of the segment is excluded.
    pub(super) fn excluded_backups(
        &self,
        segment: SegmentId,
    ) -> impl Iterator<Item = ServerId> + '_ {
        let of_segment = move |(_, id): &&(ServerId, SegmentId)| *id == segment;
        self.excluded.iter().filter(of_segment).map(|(server, _)| *server)
    }

    pub(super) fn exclude(&mut self, segment: SegmentId, from: ServerId) {
        self.excluded.insert((from, segment));
    }

    /// Whether the wait for inventories is over.
    pub(super) fn is_settled(&mut self, now: Micros) -> bool {
        let open = |is_new: bool| {
            let mut backups = self.backups.values();
            backups.any(|backup| !backup.is_settled() && backup.is_new == is_new)
        };
        let old = open(false);
        let new = open(true);
        if old || !new {
            self.waits_for_new = None;
            return !old;
        }
        // All new backups share one deadline. Otherwise a backup that keeps restarting under new
        // ids would delay the report of a missing segment for ever.
        *self.waits_for_new.get_or_insert(now) + BACKUP_TIMEOUT <= now
    }

    /// Whether a backup is in backoff, after a failure or at its own request. Short waits for its
    /// disk do not count.
    pub(super) fn is_backing_off(&self, server: ServerId, now: Micros) -> bool {
        self.backups.get(&server).is_some_and(|backup| now < backup.retry_at && !backup.reads)
    }

    pub(super) fn is_lost(&self, server: ServerId) -> bool {
        self.backups.get(&server).is_none_or(|backup| backup.lost)
    }
}
