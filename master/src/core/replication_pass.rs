//! A replication pass: derives the messages to backups, certifies the head, and sends.
//!
//! Three layers take part. `Replication::reconcile` decides what to send, and sees no bytes. This module adds
//! the locks, the bytes and their certificate. The server's `DataPlane::drive_replication` adds the
//! connections, and wakes the clients whose replies are ready.
//!
//! ```text
//!              reconcile    hash the new bytes    publish the lease, send
//!  control    |===========================================================|
//!  writer     |===========|
//!  certifier             |=====================|
//! ```
//!
//! # Invariants
//! 1. The writer is locked only while messages are derived. Appended bytes never change, so the replication
//!    pass hashes and sends them while other workers append.
//!
//! # Limits
//! - The certificate is a large part of a single write's cost. A cheaper one would need a new format.

use parking_lot::MutexGuard;
use ramkeep_memory::{Guard, Slot};
use ramkeep_wire::certificate::{Certifier, Claim};
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::replicate::{Replicate, flags};
use ramkeep_wire::{Micros, SegmentId};

use super::{ControlPlane, Master, Sink};
use crate::locks::spin_then_lock;
use crate::replication::{Replication, ReplicationOutput};
use crate::store::Writer;

impl Master {
    /// Sends the due messages to backups. Returns true if the durable or synced position has
    /// advanced, so that held replies can be released.
    pub fn certify_and_send(&self, now: Micros, sink: &mut impl Sink) -> bool {
        let control = &mut *spin_then_lock(&self.control);
        // Under the lock, so that no replication pass follows `final_log`.
        if self.is_fenced() {
            return false;
        }
        let mut writer = self.store.writer();
        let replication = &mut control.replication;
        let outputs = &mut control.outputs;
        let mut collect = |output| outputs.push((output, Slot(0)));
        let has_disks = replication.syncing.has_disks();
        if has_disks {
            // From here on, what becomes durable does not count as synced.
            writer.log().durability().enable_disk_sync();
        }
        let mut moved = replication.reconcile(now, writer.log_mut(), &mut collect);
        if has_disks && let Some(awaited) = writer.log().durability().awaited_sync() {
            let Replication { syncing, map, .. } = replication;
            moved |= writer.log().durability().set_synced(syncing.position(map));
            syncing.request_sync(now, map, awaited, &mut collect);
        }
        let Replication { shortage, map, .. } = replication;
        let is_short = map.runs_short_of_frames();
        let ends_soon =
            map.frees_frames_soon() || (is_short && shortage.may_degrade_soon(now, map));
        writer.update_frame_budget(is_short, ends_soon);
        let guard = self.complete(writer, outputs);
        let until = if self.has_backups() { replication.lease_until() } else { control.granted };
        // A message may give the head to a backup that has granted no lease yet. Readers must see
        // the shorter lease before that backup can serve a recovery.
        self.publish(now, until);
        if let Some(guard) = guard {
            self.send(&guard, control, sink);
        }
        self.set_gate(now, control);
        moved
    }

    /// Unlocks the writer, and gives the messages their slots and certificates. Returns the guard
    /// of these slots, unless there is nothing to send.
    fn complete(
        &self,
        writer: MutexGuard<'_, Writer>,
        outputs: &mut [(ReplicationOutput, Slot)],
    ) -> Option<Guard> {
        if outputs.is_empty() {
            return None;
        }
        let log = writer.log();
        for (output, slot) in outputs.iter_mut() {
            if let ReplicationOutput::Replicate { message, .. } = output
                && let Some(found) = log.slot_of(message.segment)
            {
                *slot = found;
            }
        }
        // Pin and lock before unlocking the writer, so no slot is freed and no thread hashes
        // further.
        let guard = self.store.pin();
        let head = log.head();
        if let Some(certifier) = log.head_certifier() {
            let mut certifier = certifier.lock();
            drop(writer);
            self.certify(&guard, head, &mut certifier, outputs);
        }
        Some(guard)
    }

    /// Certifies the complete messages of the head. They all have the same length and epoch.
    fn certify(
        &self,
        guard: &Guard,
        head: SegmentId,
        certifier: &mut Certifier,
        outputs: &mut [(ReplicationOutput, Slot)],
    ) {
        let mut made = None;
        for (output, slot) in outputs {
            if let ReplicationOutput::Replicate { message, .. } = output
                && message.segment == head
                && message.has(flags::COMPLETE)
            {
                message.certificate = *made.get_or_insert_with(|| {
                    // The hash is incremental, so each byte of the head is hashed once.
                    let range = certifier.length() as usize..message.length as usize;
                    let appended = self.store.memory().slice(guard, *slot, range);
                    certifier.update(appended.expect("a complete message ends where the head did"));
                    certifier.certify(&Claim {
                        cluster: self.config.cluster,
                        master: self.config.me,
                        segment: head,
                        kind: message.kind,
                        epoch: message.epoch,
                        length: message.length,
                        closed: false,
                    })
                });
            }
        }
    }

    fn send(&self, guard: &Guard, control: &mut ControlPlane, sink: &mut impl Sink) {
        let ControlPlane { outputs, requests, copies, .. } = control;
        for (output, slot) in outputs.drain(..) {
            match output {
                ReplicationOutput::Replicate { to, message } => {
                    let range = message.offset as usize..message.length as usize;
                    let bytes = self
                        .store
                        .memory()
                        .slice(guard, slot, range)
                        .expect("replication sends only what was appended");
                    let mut message = Replicate { bytes, ..message };
                    if !copies.verify(&self.config, to, &mut message) {
                        self.store.mark_corrupt(message.segment);
                    }
                    sink.replicate(to, &message);
                }
                ReplicationOutput::Free { to, segments } => sink.free(to, segments),
                ReplicationOutput::Keep { to, segments } => sink.keep(to, segments),
                ReplicationOutput::RecordEpoch { segment, epoch, backups } => {
                    let master = self.config.me;
                    requests.push(Request::RecordEpoch { master, segment, epoch, backups });
                }
            }
        }
    }
}
