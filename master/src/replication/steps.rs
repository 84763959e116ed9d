//! The work of a replication pass for each active segment: a head, or a closed segment that is being copied.
//!
//! For each such segment, the master chooses backups if some are missing, and sends each replica the bytes
//! that it lacks, or a lease renewal. Then it acts on the acknowledgements so far: it asks for the record of
//! a new epoch, advances the durable position, and retires a segment that is closed on all its backups.
//!
//! A *step* is one message to one replica. `healing.rs` explains *paced* copies and *slices*, and `paths.rs`
//! explains *near* and *distant* backups.

use ramkeep_wire::disk::DiskState;
use ramkeep_wire::replicate::{Replicate, flags};
use ramkeep_wire::{Certificate, Micros, ReplicationEpoch, SegmentId, ServerId};

use super::backups::Backups;
use super::epochs::record_backups;
use super::healing::{COPY_SLICE, pieces_allowed};
use super::lease::Leases;
use super::map::ReplicaMap;
use super::paths::BackupPaths;
use super::placement::place;
use super::reinstating::{abandon_surplus, reinstate_backups};
use super::replica::{NextMessage, ReplicaGoal, SendLimits};
use super::segment::ReplicatedSegment;
use super::{LogSegment, ReplicatedLog, Replication, ReplicationOutput};
use crate::share::Share;

/// A segment, and what may be sent for it now.
pub(super) struct StepRules<'a> {
    pub(super) id: SegmentId,
    pub(super) info: LogSegment,
    pub(super) may_close: bool,
    /// How many messages a paced copy may send to near backups in this pass.
    pub(super) pieces: usize,
    /// For a new survivor that is sent in slices: whether its next slice is due. Otherwise `None`.
    pub(super) is_slice_due: Option<bool>,
    /// Whether a near backup gets one small piece at a time. A large piece would delay clients or a recovery.
    pub(super) is_sliced: bool,
    pub(super) renew_us: u64,
    pub(super) backups: &'a Backups,
    pub(super) paths: &'a BackupPaths,
    /// The backup and the bytes in flight of each copy of another closed segment.
    pub(super) other_copies: &'a [(ServerId, u32)],
    /// Whether heads send no new bytes, because the backups' disks are late (invariant 4 of `syncing.rs`).
    pub(super) is_late: bool,
}

impl StepRules<'_> {
    /// The send limits for a copy of a closed segment. All copies to one backup get equal parts of its
    /// window, so that healing does not starve the cleaner's survivors.
    fn copy_limits(&self, to: ServerId) -> SendLimits {
        let same = self.other_copies.iter().filter(|(backup, bytes)| *backup == to && *bytes > 0);
        let copies = same.clone().count() as u32 + 1;
        let all = self.paths.copy_limits(to, same.map(|(_, bytes)| bytes).sum());
        let window = all.window.min(all.taken + all.window / copies);
        let limits = SendLimits { window, message: all.message / copies, ..all };
        if self.is_sliced && !self.paths.is_distant(to) {
            SendLimits { message: limits.message.min(2 * COPY_SLICE), pieces: 1, ..limits }
        } else {
            limits
        }
    }
}

impl Replication {
    /// Chooses backups, sends messages and acts on acknowledgements, for each active segment. Returns whether
    /// the durable position has advanced.
    pub(super) fn replicate_active(
        &mut self,
        now: Micros,
        log: &mut impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) -> bool {
        let mut moved = false;
        // The oldest segment goes first. Closing the old head appends the active mark, and the new head can
        // then send that mark in the same pass. The loop uses a cursor because it removes segments from the
        // set.
        let mut cursor = None;
        while let Some(id) = self.map.next_active(cursor) {
            cursor = Some(id);
            let Some(info) = log.segment(id) else {
                self.forget(id);
                continue;
            };
            place(now, &mut self.map, &self.damaged, &mut self.spreading, id);
            reinstate_backups(now, &mut self.map, id);
            self.send_steps(now, id, &info, log, send);
            moved |= self.progress(now, id, &info, log, send);
        }
        moved
    }

    fn send_steps(
        &mut self,
        now: Micros,
        id: SegmentId,
        info: &LogSegment,
        log: &mut impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) {
        let may_close = info.sealed.is_some() && may_close(&self.map, id);
        let paced = self.map.segments.get(&id).is_some_and(ReplicatedSegment::is_paced);
        // Heads are never paced, because clients wait for them.
        let pieces = if paced { pieces_allowed(now, &self.map) } else { 0 };
        let gives_way = self.pace.healing != Share::ALL || self.map.is_recovering();
        let renew_us = self.leases.renew_us(&self.map);
        let other_copies = concurrent_copies(&self.map, id);
        let Some(segment) = self.map.segments.get_mut(&id) else {
            return;
        };
        let is_slice_due = self.pace.take_survivor_slice(now, segment, info.length);
        let rules = StepRules {
            id,
            info: *info,
            may_close,
            pieces,
            is_slice_due,
            is_sliced: is_slice_due.is_some() || (paced && gives_way),
            renew_us,
            backups: &self.map.backups,
            paths: &self.map.paths,
            other_copies: &other_copies,
            is_late: self.syncing.is_late(),
        };
        segment.send_steps(now, &rules, &mut self.leases, log, send);
    }

    /// Acts on acknowledgements: records epochs, advances the durable position, closes the segment.
    fn progress(
        &mut self,
        now: Micros,
        id: SegmentId,
        info: &LogSegment,
        log: &mut impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) -> bool {
        // After a change of a head's backups, nothing more becomes durable until the coordinators record the
        // change.
        record_backups(now, &mut self.map, &self.leases, id, send);
        let replicas = self.map.target.required();
        let Some(segment) = self.map.segments.get_mut(&id) else {
            return false;
        };
        let mut moved = false;
        // While the disks are too far behind, acknowledging more would break the bound on what a
        // power failure loses.
        let is_held = self.syncing.is_late() && !segment.closed_on_all(replicas);
        if !segment.closed_everywhere && !is_held {
            moved = segment.advance(replicas, log.active_end(id), |length| {
                log.set_durable(id, length);
            });
        }
        planted::hook!(ACTIVE_TOO_EARLY if info.sealed.is_some() => log.predecessor_closed(id));
        if info.sealed.is_some() && segment.closed_on_all(replicas) {
            let first_time = !segment.closed_everywhere;
            segment.closed_everywhere = true;
            // A closed segment cannot be the log's end, so reads need no lease from its backups.
            segment.granters = Vec::new();
            abandon_surplus(&mut self.map, id);
            self.map.active.remove(&id);
            let segment = self.map.segments.get_mut(&id).expect("looked up above");
            // A segment that closes while servers are missing has fewer than k replicas. It is parked, and
            // healed when a server returns.
            let is_short = segment.replicas.len() < self.map.config.replicas;
            planted::hook!(SHORT_SEGMENT_IS_WHOLE => let is_short = false);
            if is_short {
                self.map.lacking.park(id);
            }
            if segment.replicas.len() == self.map.config.replicas {
                segment.former = Vec::new();
            }
            self.map.abandoned.wake();
            if first_time {
                log.predecessor_closed(id);
            }
            self.syncing.closed_on_backups(&mut self.map, id, log);
            self.spreading.examine_later(&self.map, id);
        } else if segment.closed_everywhere && !segment.copying() {
            // The segment still lacks a replica, but no backup can take one now. It goes back into the queue,
            // so that other segments get their turn.
            self.map.active.remove(&id);
            let urgent = segment.is_urgent();
            self.map.lacking.put(id, urgent);
        }
        moved
    }
}

/// Whether a sealed segment's replicas may be closed now (invariant 3 of replication).
fn may_close(map: &ReplicaMap, id: SegmentId) -> bool {
    let Some(segment) = map.segments.get(&id) else {
        return false;
    };
    if segment.closed_everywhere {
        return true;
    }
    // A log must always have an open head. Otherwise a recovery could not tell whether its newest
    // segment is missing.
    let next = map.heads().find(|(head, _)| *head > id);
    planted::hook!(CLOSE_BEFORE_OPEN => return segment.change.is_none() && next.is_some());
    segment.change.is_none()
        && next.is_some_and(|(_, next)| next.open_on_all(map.target.required()))
}

/// The backup and the bytes in flight of each copy that may share a window with this segment.
fn concurrent_copies(map: &ReplicaMap, id: SegmentId) -> Vec<(ServerId, u32)> {
    let closed = |id: &SegmentId| map.segments.get(id).filter(|segment| segment.closed_everywhere);
    if closed(&id).is_none() {
        return Vec::new();
    }
    let others = map.active.iter().filter(|other| **other != id).filter_map(closed);
    let replicas = others.flat_map(|segment| &segment.replicas);
    replicas.map(|replica| (replica.backup, replica.bytes_in_flight())).collect()
}

impl ReplicatedSegment {
    /// Sends each replica the messages that it lacks, as far as `rules` allow. An idle replica of a head gets
    /// a lease renewal when one is due.
    pub(super) fn send_steps(
        &mut self,
        now: Micros,
        rules: &StepRules<'_>,
        leases: &mut Leases,
        log: &mut impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) {
        let StepRules { id, ref info, mut pieces, .. } = *rules;
        let paced = self.is_paced();
        let wanted = ReplicaGoal {
            length: info.length,
            epoch: self.wanted_epoch(),
            close: rules.may_close,
            lease: !self.closed_everywhere,
        };
        // All messages that complete a replica have the same length and epoch, so they share a certificate.
        let mut complete = info.sealed.filter(|_| wanted.close);
        // Only survivors and heads may use the frames that backups reserve for cleaning. Healing may not.
        let cleans = self.is_new_survivor || (!self.closed_everywhere && log.opens_for_cleaner());
        for replica in &mut self.replicas {
            let to = replica.backup;
            let is_over_budget = rules.backups.disk(to) == DiskState::AtBudget;
            // Slow disks do not delay a change of backups, because reads may be waiting for that change.
            let is_held =
                (is_over_budget || (rules.is_late && wanted.lease)) && self.change.is_none();
            let limits =
                if wanted.lease { rules.paths.head_limits(to) } else { rules.copy_limits(to) };
            if rules.is_slice_due == Some(false) && !rules.paths.is_distant(to) {
                continue;
            }
            while let Some(step) = replica.next_step(&wanted, &limits) {
                let is_paced = paced && !replica.is_reattached && !rules.paths.is_distant(to);
                // The first message ignores slow disks, because writes fail if too few replicas are open.
                if (is_held && replica.sent.opened) || (is_paced && pieces == 0) {
                    break;
                }
                pieces -= usize::from(is_paced);
                let certificate = if step.flags & flags::COMPLETE == 0 || info.sealed.is_none() {
                    Certificate::NONE
                } else {
                    *complete.get_or_insert_with(|| log.certify(id, wanted.epoch).1)
                };
                self.max_sent = self.max_sent.max(step.length);
                if wanted.lease {
                    leases.requested(now, to);
                    let whole = step.flags & flags::COMPLETE != 0;
                    // The backup is a lease granter from now on: it may store the replica even if its ack is
                    // lost.
                    if whole && !self.granters.contains(&to) {
                        self.granters.push(to);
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
