//! The backups' lists of the replicas that they hold of a crashed master.
//!
//! # Invariants
//! 1. A backup is settled when it has sent its whole inventory, or has failed for [`PATIENCE`]. A
//!    segment can be missing only when all backups are settled. Backups that joined after the try
//!    began delay this by at most [`PATIENCE`] together.
//! 2. The inventory stored for a backup is bounded, whatever the backup sends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::backup::ReplicaInfo;
use ramkeep_wire::coordinator::{ServerEntry, ServerList, ServerState};
use ramkeep_wire::limits::{MAX_INVENTORY, MAX_SEGMENTS_PER_LOG};
use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::windows::PartSize;

/// A backup that has failed for this long counts as lost.
pub(super) const PATIENCE: Duration = Duration::from_secs(3);
/// The longest wait that a backup can ask for: above any lease.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// The shortest wait, so that a backup cannot make a recovery spin.
const MIN_WAIT: Duration = Duration::from_millis(2);
/// How long a fetch stays with a backup that keeps asking for short waits, as while it reads from
/// its disk.
const READ_PATIENCE: Duration = Duration::from_millis(500);
/// Between a failure and the next request to the same backup.
pub(super) const RETRY: Duration = Duration::from_millis(50);
/// Requests in flight to one backup.
pub(super) const MAX_ASKS_PER_BACKUP: usize = 3;

/// A backup as this recovery knows it.
#[derive(Debug, Default)]
pub(super) struct SourceBackup {
    /// The last segment of the inventory so far.
    pub(super) after: Option<SegmentId>,
    pub(super) complete: bool,
    /// An inventory request is out.
    pub(super) asked: bool,
    pub(super) in_flight: usize,
    pub(super) part_size: PartSize,
    /// Fetches begun so far, for load balancing.
    pub(super) fetches: u64,
    retry_at: Micros,
    failing_since: Option<Micros>,
    lost: bool,
    /// Its last answer asked for a short wait, and it has not done so for long.
    reads: bool,
    /// The backup joined after the try began.
    is_new: bool,
    replicas: usize,
}

impl SourceBackup {
    pub(super) fn may_ask(&self, now: Micros) -> bool {
        !self.lost && self.retry_at <= now && self.in_flight < MAX_ASKS_PER_BACKUP
    }

    pub(super) fn is_settled(&self) -> bool {
        self.complete || self.lost
    }

    pub(super) fn answered(&mut self) {
        self.failing_since = None;
        self.lost = false;
    }

    /// The backup asks for a wait. A backup that keeps asking counts as lost, too.
    pub(super) fn postponed(&mut self, now: Micros, wait: Duration) {
        self.fails(now, wait.clamp(MIN_WAIT, MAX_WAIT), MAX_WAIT);
        let is_recent = |since: Micros| now.since(since) < READ_PATIENCE;
        self.reads = wait < RETRY && self.failing_since.is_some_and(is_recent);
    }

    pub(super) fn failed(&mut self, now: Micros) {
        self.part_size = PartSize::default();
        self.fails(now, RETRY, PATIENCE);
    }

    fn fails(&mut self, now: Micros, wait: Duration, patience: Duration) {
        self.retry_at = now + wait;
        self.reads = false;
        let since = *self.failing_since.get_or_insert(now);
        self.lost = since + patience <= now;
    }
}

/// The living backups, and what they hold.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    pub(super) backups: BTreeMap<ServerId, SourceBackup>,
    holders: BTreeMap<SegmentId, Vec<(ServerId, ReplicaInfo)>>,
    /// Replicas that turned out to be damaged or absent.
    aside: BTreeSet<(ServerId, SegmentId)>,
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
        let living: BTreeSet<ServerId> = sources.map(|entry| entry.server).collect();
        self.backups.retain(|server, _| living.contains(server));
        for holders in self.holders.values_mut() {
            holders.retain(|(server, _)| living.contains(server));
        }
        for server in living {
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

    /// The copies of a segment that were not set aside.
    pub(super) fn copies(
        &self,
        segment: SegmentId,
    ) -> impl Iterator<Item = (ServerId, &ReplicaInfo)> {
        let held = self.holders.get(&segment).into_iter().flatten();
        held.map(|(server, info)| (*server, info))
            .filter(move |(server, _)| !self.aside.contains(&(*server, segment)))
    }

    /// The backups whose replica of the segment was set aside.
    pub(super) fn set_aside(&self, segment: SegmentId) -> impl Iterator<Item = ServerId> + '_ {
        let of_segment = move |(_, one): &&(ServerId, SegmentId)| *one == segment;
        self.aside.iter().filter(of_segment).map(|(server, _)| *server)
    }

    pub(super) fn put_aside(&mut self, segment: SegmentId, from: ServerId) {
        self.aside.insert((from, segment));
    }

    /// Whether the wait for inventories is over.
    pub(super) fn is_settled(&mut self, now: Micros) -> bool {
        let open = |is_new: bool| {
            let mut backups = self.backups.values();
            backups.any(|one| !one.is_settled() && one.is_new == is_new)
        };
        let old = open(false);
        let new = open(true);
        if old || !new {
            self.waits_for_new = None;
            return !old;
        }
        *self.waits_for_new.get_or_insert(now) + PATIENCE <= now
    }

    /// Whether a backup is left alone now, after a failure or at its own request, and not only
    /// while it reads from its disk.
    pub(super) fn rests(&self, server: ServerId, now: Micros) -> bool {
        self.backups.get(&server).is_some_and(|backup| now < backup.retry_at && !backup.reads)
    }

    pub(super) fn is_lost(&self, server: ServerId) -> bool {
        self.backups.get(&server).is_none_or(|backup| backup.lost)
    }
}
