//! Handles the acknowledgements of backups.

use std::collections::btree_map::Entry;
use std::time::Duration;

use ramkeep_wire::disk::DiskState;
use ramkeep_wire::replicate::{ReplicateAck, ReplicateStatus, flags};
use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::Replication;
use super::members::log_replacement;
use super::paths::TrafficClass;
use super::placement::Health;

/// Backoff after a backup with a failed disk refuses a write. Each attempt costs a change of
/// backups, for which readers wait.
const FAILED_DISK_BACKOFF: Duration = Duration::from_secs(5);

impl Replication {
    /// Handles an acknowledgement from the current connection to `from`. The status `Fenced` counts
    /// as an ordinary refusal: only the coordinators can fence a master.
    pub fn handle_ack(&mut self, now: Micros, from: ServerId, ack: &ReplicateAck) {
        if ack.status == ReplicateStatus::Synced {
            return self.handle_notice(from, ack);
        }
        let has_few = ack.flags & flags::FEW_FRAMES != 0 || ack.status == ReplicateStatus::NoFrame;
        if has_few && !self.runs_short_of_frames() {
            self.had_frames_at = now;
        }
        self.backups.set_few_frames(from, has_few);
        self.apply_ack(now, from, ack);
        let disk = DiskState::from_flags(ack.flags);
        if self.backups.set_disk(now, from, disk) {
            self.syncing.check_immediately();
            if disk == DiskState::Failed {
                self.leave_failed_disk(now, from);
            }
        }
    }

    /// Handles a sync notice. It is not a reply, so the messages in flight are unaffected.
    fn handle_notice(&mut self, from: ServerId, notice: &ReplicateAck) {
        let segment = self.segments.get_mut(&notice.segment);
        let mut replicas = segment.into_iter().flat_map(|segment| &mut segment.replicas);
        if let Some(replica) = replicas.find(|replica| replica.backup == from) {
            replica.notified(notice);
        }
    }

    fn apply_ack(&mut self, now: Micros, from: ServerId, ack: &ReplicateAck) {
        if self.is_late(from, ack.segment) {
            return;
        }
        let Some(segment) = self.segments.get_mut(&ack.segment) else {
            return;
        };
        let possible = segment.is_plausible(ack);
        let class = segment.class();
        let paced = class == TrafficClass::PacedCopy && ack.flags & flags::ON_DISK == 0;
        let Some(replica) = segment.replicas.iter_mut().find(|r| r.backup == from) else {
            return;
        };
        let sent = replica.in_flight.pop_front();
        if let Some(sent) = &sent {
            self.paths.answered(now, from, sent, class);
            if paced && !self.paths.is_distant(from) {
                self.pace.answered(now, sent.sent_at);
            }
        }
        if ack.status == ReplicateStatus::Done && possible {
            replica.acknowledged(now, ack);
            if ack.flags & flags::UNSYNCED != 0 {
                replica.has_disk = true;
                self.syncing.has_disks = true;
            }
            if replica.synced.length == 0 && replica.is_unsynced() {
                self.syncing.wake();
            }
            if let Some(sent) = sent {
                self.leases.granted(now, from, sent.sent_at, ack.lease_us);
            }
            return;
        }
        if replica.is_reattached && ack.status == ReplicateStatus::Unknown {
            return self.abandon_replica(ack.segment, from);
        }
        // A full backup refuses to open replicas again and again, and `status` shows that. A fence
        // ends this master.
        if replica.acked.opened && ack.status != ReplicateStatus::Fenced {
            match ack.status {
                ReplicateStatus::Done => log_replacement(from, "it acknowledged what was not sent"),
                // Not a warning, because a backup that shuts down refuses everything.
                ReplicateStatus::Refused => {
                    let reason = "it refused a message";
                    tracing::info!(backup = %from, reason, "a backup is replaced");
                }
                status => log_replacement(from, &format!("it refused a message: {status:?}")),
            }
        }
        if ack.status == ReplicateStatus::NoFrame && !replica.acked.opened {
            // This backup holds nothing of the segment that a recovery could use.
            segment.witnesses.retain(|witness| *witness != from);
        }
        let until = now + Duration::from_micros(self.config.retry_us);
        let has_failed = DiskState::from_flags(ack.flags) == DiskState::Failed;
        let health = match ack.status {
            ReplicateStatus::NoFrame => Health::Full { until },
            ReplicateStatus::Refused if has_failed => {
                Health::DiskFailed { until: now + FAILED_DISK_BACKOFF }
            }
            // After any other refusal the replica is replaced, too.
            _ => Health::Suspect { until },
        };
        self.prepare_stand_ins(from, health);
        self.backups.set_if_connected(from, health);
        self.abandon_replica(ack.segment, from);
    }

    /// Whether an acknowledgement belongs to an abandoned replica. Backups answer each message once
    /// and in order, so counting the messages that were in flight is enough.
    fn is_late(&mut self, from: ServerId, segment: SegmentId) -> bool {
        let Entry::Occupied(mut left) = self.late_acks.entry((from, segment)) else {
            return false;
        };
        *left.get_mut() -= 1;
        if *left.get() == 0 {
            left.remove();
        }
        true
    }
}
