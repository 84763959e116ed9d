//! Sends the messages for one segment: missing bytes and lease renewals.

use ramkeep_wire::disk::DiskState;
use ramkeep_wire::replicate::{Replicate, flags};
use ramkeep_wire::{Certificate, Micros, ReplicationEpoch, SegmentId, ServerId};

use super::healing::SURVIVOR_SLICE;
use super::lease::Leases;
use super::paths::BackupPaths;
use super::placement::Backups;
use super::replica::{NextMessage, ReplicaGoal, SendLimits};
use super::segment::ReplicatedSegment;
use super::{LogSegment, ReplicatedLog, Replication, ReplicationOutput};
use crate::mutants;

/// A segment, and what may be sent for it now.
pub(super) struct StepRules<'a> {
    pub(super) id: SegmentId,
    pub(super) info: LogSegment,
    pub(super) may_close: bool,
    /// Whether a paced copy may send one message to a backup that is not distant.
    pub(super) may_copy: bool,
    /// For a paced survivor: whether its next slice is due.
    pub(super) is_slice_due: Option<bool>,
    pub(super) renew_us: u64,
    pub(super) backups: &'a Backups,
    pub(super) paths: &'a BackupPaths,
    /// The backup and the bytes in flight of each copy of another closed segment.
    pub(super) other_copies: &'a [(ServerId, u32)],
    /// Whether heads are held back, because disks are late.
    pub(super) is_late: bool,
}

impl StepRules<'_> {
    /// Each copy gets an equal share of the window, so that healing does not starve the cleaner.
    fn copy_limits(&self, to: ServerId) -> SendLimits {
        let same = self.other_copies.iter().filter(|(backup, bytes)| *backup == to && *bytes > 0);
        let copies = same.clone().count() as u32 + 1;
        let all = self.paths.copy_limits(to, same.map(|(_, bytes)| bytes).sum());
        let window = all.window.min(all.taken + all.window / copies);
        let limits = SendLimits { window, message: all.message / copies, ..all };
        match self.is_slice_due.is_some() && !self.paths.is_distant(to) {
            true => {
                SendLimits { message: limits.message.min(2 * SURVIVOR_SLICE), pieces: 1, ..limits }
            }
            false => limits,
        }
    }
}

/// Multiplies the renewal interval while the lease is suspended. The remaining replies reveal a
/// shortage of frames.
const IDLE_RENEWAL_FACTOR: u64 = 40;

impl Replication {
    /// The time between two requests to an idle replica.
    pub(super) fn renew_us(&self) -> u64 {
        self.config.renew_us * if self.renews { 1 } else { IDLE_RENEWAL_FACTOR }
    }

    pub(super) fn send_steps(
        &mut self,
        now: Micros,
        id: SegmentId,
        info: &LogSegment,
        log: &mut impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) {
        let may_close = info.sealed.is_some() && self.may_close(id);
        let paced = self.segments.get(&id).is_some_and(ReplicatedSegment::is_paced);
        // Heads are never paced, because clients wait for them.
        let may_copy = paced && self.may_copy(now);
        let renew_us = self.renew_us();
        let other_copies = self.concurrent_copies(id);
        let Some(segment) = self.segments.get_mut(&id) else {
            return;
        };
        let is_sliced =
            self.paces_survivors && segment.is_new_survivor && info.length > SURVIVOR_SLICE;
        let rules = StepRules {
            id,
            info: *info,
            may_close,
            may_copy,
            is_slice_due: is_sliced.then(|| self.pace.take_survivor_slice(now)),
            renew_us,
            backups: &self.backups,
            paths: &self.paths,
            other_copies: &other_copies,
            is_late: self.syncing.is_late,
        };
        segment.send_steps(now, &rules, &mut self.leases, log, send);
    }

    /// Whether a sealed segment's replicas may be closed now (invariant 3 of replication).
    fn may_close(&self, id: SegmentId) -> bool {
        let Some(segment) = self.segments.get(&id) else {
            return false;
        };
        if segment.closed_everywhere {
            return true;
        }
        let next = self.heads().find(|(head, _)| *head > id);
        segment.change.is_none()
            && next.is_some_and(|(_, next)| {
                next.open_on_all(self.target.required()) || mutants::CLOSE_BEFORE_OPEN.is_planted()
            })
    }
}

impl ReplicatedSegment {
    pub(super) fn send_steps(
        &mut self,
        now: Micros,
        rules: &StepRules<'_>,
        leases: &mut Leases,
        log: &mut impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) {
        let id = rules.id;
        let info = &rules.info;
        let paced = self.is_paced();
        let mut may_copy = rules.may_copy;
        let wanted = ReplicaGoal {
            length: info.length,
            epoch: self.wanted_epoch(),
            close: rules.may_close,
            lease: !self.closed_everywhere,
        };
        // All complete steps are to the same length and epoch: one certificate serves them.
        let mut complete = info.sealed.filter(|_| wanted.close);
        // Healing must not use the frames that backups reserve for cleaning.
        let cleans = self.is_new_survivor || (!self.closed_everywhere && log.opens_for_cleaner());
        for replica in &mut self.replicas {
            let to = replica.backup;
            let is_over_budget = rules.backups.disk(to) == DiskState::AtBudget;
            // Readers wait for a change of backups, and too few open replicas refuse writes.
            let is_held =
                (is_over_budget || (rules.is_late && wanted.lease)) && self.change.is_none();
            let limits =
                if wanted.lease { rules.paths.head_limits(to) } else { rules.copy_limits(to) };
            if rules.is_slice_due == Some(false) && !rules.paths.is_distant(to) {
                continue;
            }
            while let Some(step) = replica.next_step(&wanted, &limits) {
                if is_held && replica.sent.opened {
                    break;
                }
                let is_paced = paced && !replica.is_reattached && !rules.paths.is_distant(to);
                if is_paced && !std::mem::take(&mut may_copy) {
                    break;
                }
                let certificate = if step.flags & flags::COMPLETE == 0 || info.sealed.is_none() {
                    Certificate::NONE
                } else {
                    *complete.get_or_insert_with(|| log.certify(id, wanted.epoch).1)
                };
                self.max_sent = self.max_sent.max(step.length);
                if wanted.lease {
                    leases.requested(now, to);
                    let whole = step.flags & flags::COMPLETE != 0;
                    if whole && !self.witnesses.contains(&to) {
                        self.witnesses.push(to);
                    }
                }
                let mut message = message(id, info, &step, wanted.epoch, certificate);
                if cleans && message.has(flags::OPEN) {
                    message.flags |= flags::CLEANS;
                }
                send(ReplicationOutput::Replicate { to, message });
                replica.sent(now, &step, wanted.epoch, limits.taken);
            }
            let is_due = |_: &_| wanted.lease && leases.due(now, to, rules.renew_us);
            if let Some(step) = replica.renewal().filter(is_due) {
                leases.requested(now, to);
                let message = message(id, info, &step, replica.sent.epoch, Certificate::NONE);
                send(ReplicationOutput::Replicate { to, message });
                replica.record_empty_message(now);
            }
        }
    }
}

/// Builds a message without its bytes.
fn message(
    segment: SegmentId,
    info: &LogSegment,
    step: &NextMessage,
    epoch: ReplicationEpoch,
    certificate: Certificate,
) -> Replicate<'static> {
    Replicate {
        segment,
        epoch,
        offset: step.offset,
        length: step.length,
        kind: info.kind,
        flags: step.flags,
        certificate,
        bytes: &[],
    }
}
