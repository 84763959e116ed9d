//! Sends the messages for one segment: missing bytes and lease renewals.

use ramkeep_wire::replicate::{Replicate, flags};
use ramkeep_wire::{Certificate, Micros, ReplicationEpoch, SegmentId};

use super::replica::{NextMessage, ReplicaGoal};
use super::segment::Replicated;
use super::{LogSegment, ReplicatedLog, Replication, ReplicationOutput};
use crate::mutants;

impl Replication {
    pub(super) fn send_steps(
        &mut self,
        now: Micros,
        id: SegmentId,
        info: &LogSegment,
        log: &mut impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) {
        let may_close = info.sealed.is_some() && self.may_close(id);
        let paced = self.segments.get(&id).is_some_and(Replicated::is_paced);
        // Heads are never paced, because clients wait for them.
        let mut may_copy = paced && self.may_copy(now);
        let Some(segment) = self.segments.get_mut(&id) else {
            return;
        };
        let wanted = ReplicaGoal {
            length: info.length,
            epoch: segment.wanted_epoch(),
            close: may_close,
            lease: !segment.closed_everywhere,
        };
        // All complete steps are to the same length and epoch: one certificate serves them.
        let mut complete = info.sealed.filter(|_| wanted.close);
        // Healing must not use the frames that backups reserve for cleaning.
        let cleans = segment.young || (!segment.closed_everywhere && log.opens_for_cleaner());
        for replica in &mut segment.replicas {
            let to = replica.backup;
            while let Some(step) = replica.next_step(&wanted) {
                if paced && !std::mem::take(&mut may_copy) {
                    break;
                }
                let certificate = if step.flags & flags::COMPLETE == 0 {
                    Certificate::NONE
                } else {
                    *complete.get_or_insert_with(|| log.certify(id, wanted.epoch).1)
                };
                segment.told = segment.told.max(step.length);
                if wanted.lease {
                    self.leases.asked(now, to);
                    let whole = step.flags & flags::COMPLETE != 0;
                    if whole && !segment.witnesses.contains(&to) {
                        segment.witnesses.push(to);
                    }
                }
                let mut message = message(id, info, &step, wanted.epoch, certificate);
                if cleans && message.has(flags::OPEN) {
                    message.flags |= flags::CLEANS;
                }
                send(ReplicationOutput::Replicate { to, message });
                replica.sent(now, &step, wanted.epoch);
            }
            let due = wanted.lease && self.leases.due(now, to, self.config.renew_us);
            if let Some(step) = replica.renewal().filter(|_| due && self.renews) {
                self.leases.asked(now, to);
                let message = message(id, info, &step, replica.sent.epoch, Certificate::NONE);
                send(ReplicationOutput::Replicate { to, message });
                replica.waits_from(now);
            }
        }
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
                next.open_on_all(self.config.replicas) || mutants::CLOSE_BEFORE_OPEN.is_planted()
            })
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
