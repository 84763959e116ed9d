//! Handles the acknowledgements of backups.
//!
//! A positive acknowledgement advances its replica's progress, and may renew the lease. After a refusal, the
//! master abandons the replica, and avoids that backup for a while. Every acknowledgement also reports the
//! state of the backup's disk, and whether the backup has few free frames.
//!
//! Nothing becomes durable here. The next replication pass acts on the new state.

use std::time::Duration;

use ramkeep_wire::disk::DiskState;
use ramkeep_wire::replicate::{ReplicateAck, ReplicateStatus, flags};
use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::Replication;
use super::backups::{Health, log_replacement};
use super::map::ReplicaMap;
use super::segment::ReplicatedSegment;

/// Backoff after a backup with a failed disk refuses a write. Each attempt costs a change of
/// backups, for which readers wait.
const FAILED_DISK_BACKOFF: Duration = Duration::from_secs(5);

impl Replication {
    /// Handles an acknowledgement from the current connection to `from`. The status `Fenced` counts
    /// as an ordinary refusal: only the coordinators can fence a master.
    pub(crate) fn handle_ack(&mut self, now: Micros, from: ServerId, ack: &ReplicateAck) {
        if ack.status == ReplicateStatus::Synced {
            return self.handle_notice(from, ack);
        }
        let has_few = ack.flags & flags::FEW_FRAMES != 0 || ack.status == ReplicateStatus::NoFrame;
        // This call precedes the update of the map, because it compares with the map to see whether this
        // report begins a shortage.
        if has_few {
            self.shortage.handle_few_frames(now, &self.map);
        }
        // After a backup has refused to open a replica, it refuses the following messages as `Unknown`. Those
        // refusals say nothing about its frames, so they must not clear the flag.
        if has_few || ack.status == ReplicateStatus::Done {
            self.map.backups.set_few_frames(from, has_few);
        }
        self.apply_ack(now, from, ack);
        let disk = DiskState::from_flags(ack.flags);
        if self.map.backups.set_disk(now, from, disk) {
            // A late disk may forbid the heads to advance. The fast path does not check disks, so force the
            // full path.
            self.syncing.check_immediately();
            if disk == DiskState::Failed {
                leave_failed_disk(now, &mut self.map, from);
            }
        }
    }

    /// Handles a *sync notice*, in which a backup reports unasked what it has synced. A notice answers no
    /// message, so the messages in flight are unaffected.
    fn handle_notice(&mut self, from: ServerId, notice: &ReplicateAck) {
        let segment = self.map.segments.get_mut(&notice.segment);
        let mut replicas = segment.into_iter().flat_map(|segment| &mut segment.replicas);
        if let Some(replica) = replicas.find(|replica| replica.backup == from) {
            replica.notified(notice);
        }
    }

    fn apply_ack(&mut self, now: Micros, from: ServerId, ack: &ReplicateAck) {
        if self.map.backups.take_late_ack(from, ack.segment) {
            return;
        }
        let Some(segment) = self.map.segments.get_mut(&ack.segment) else {
            return;
        };
        let possible = segment.is_plausible(ack);
        let class = segment.class();
        let Some(replica) = segment.replicas.iter_mut().find(|r| r.backup == from) else {
            return;
        };
        // Backups answer in order, so this answers the oldest message.
        let sent = replica.in_flight.pop_front();
        if let Some(sent) = &sent {
            self.map.paths.answered(now, from, sent, class);
        }
        if ack.status == ReplicateStatus::Done && possible {
            replica.acknowledged(now, ack);
            self.syncing.handle_ack(replica, ack);
            if let Some(sent) = sent {
                self.leases.granted(now, from, sent.sent_at, ack.lease_us);
            }
            return;
        }
        // The restarted backup lacks the offered replica. It is healthy, and may get a copy.
        if replica.is_reattached && ack.status == ReplicateStatus::Unknown {
            return self.map.abandon_replica(ack.segment, from);
        }
        // A refusal to open a new replica is not logged. A full backup repeats it constantly, and
        // `ramkeep status` shows that condition.
        if replica.acked.opened || replica.was_granter {
            log_refusal(from, ack.status);
        }
        if ack.status == ReplicateStatus::NoFrame && !replica.acked.opened {
            // `NoFrame` usually proves that the backup has no replica, so reads need no lease from it. But a
            // backup with a full file system gives the same answer even if it still has an abandoned replica
            // of this head. That backup must remain a lease granter.
            let has_replica = replica.was_granter;
            planted::hook!(FULL_BACKUP_HAS_NOTHING => let has_replica = false);
            if has_replica {
                segment.full_granters.push(from);
            } else {
                segment.granters.retain(|granter| *granter != from);
            }
        }
        let until = now + Duration::from_micros(self.map.config.retry_us);
        let has_failed = DiskState::from_flags(ack.flags) == DiskState::Failed;
        let health = match ack.status {
            ReplicateStatus::NoFrame => Health::Full { until },
            ReplicateStatus::Refused if has_failed => {
                Health::DiskFailed { until: now + FAILED_DISK_BACKOFF }
            }
            // After any other refusal the replica is replaced, too.
            _ => Health::Suspect { until },
        };
        self.links.prepare_stand_ins(&mut self.map, &mut self.spreading, from, health);
        // Avoid the backup for a while. Otherwise the next replication pass could choose it again.
        self.map.backups.set_if_connected(from, health);
        self.map.abandon_replica(ack.segment, from);
    }
}

/// Abandons the replicas on a backup whose disk has failed. A replica stays if its segment needs it, and no
/// other backup could replace it.
fn leave_failed_disk(now: Micros, map: &mut ReplicaMap, server: ServerId) {
    let is_failed = |backup| map.backups.disk(backup) == DiskState::Failed;
    let can_move = |segment: &ReplicatedSegment| {
        let is_unfit = |backup| segment.is_on(backup) || is_failed(backup);
        segment.is_on(server)
            && (segment.has_surplus(map.config.replicas) || map.backups.has_spare(now, is_unfit))
    };
    let held = map.segments.iter().filter(|(_, segment)| can_move(segment));
    let held: Vec<SegmentId> = held.map(|(id, _)| *id).collect();
    if !held.is_empty() {
        log_replacement(server, "its disk has failed");
    }
    for id in held {
        map.abandon_replica(id, server);
    }
}

fn log_refusal(backup: ServerId, status: ReplicateStatus) {
    let reason = match status {
        ReplicateStatus::Done => "it acknowledged what was not sent",
        ReplicateStatus::Gap => "it lacks earlier bytes of its replica",
        ReplicateStatus::Unknown => "it has lost its replica",
        ReplicateStatus::StaleEpoch => "its replica has a later epoch",
        ReplicateStatus::Closed => "its replica is closed already",
        ReplicateStatus::NoFrame => "it has no free frame",
        // Not a warning, because a backup that shuts down refuses everything.
        ReplicateStatus::Refused => {
            return tracing::info!(%backup, reason = "it refused a message", "a backup is replaced");
        }
        // A fenced master is about to end, and a sync notice refuses nothing.
        ReplicateStatus::Fenced | ReplicateStatus::Synced => return,
    };
    log_replacement(backup, reason);
}
