//! Lets a master count on a replica from before a restart, without sending its bytes again.
//!
//! # Invariants
//! 1. Only a closed replica with the master's length and certificate is reattached. After a reboot, it
//!    must come from a checkpoint (SAFETY 115).

use ramkeep_wire::Micros;
use ramkeep_wire::replicate::{Replicate, flags};

use crate::core::{Backup, Inherited};
use crate::mutants;
use crate::replica::{ReplicaName, StoredReplica};
use crate::store::FrameStore;

impl<S: FrameStore> Backup<S> {
    /// Makes an inherited replica a current one, if `message` closes it without any bytes. Returns whether
    /// it did.
    #[cold]
    pub(crate) fn reattach(
        &mut self,
        now: Micros,
        name: ReplicaName,
        message: &Replicate<'_>,
    ) -> bool {
        let Some(&Inherited { frame, slot }) = self.inherited.get(&name) else {
            return false;
        };
        let is_offer =
            message.bytes.is_empty() && message.has(flags::CLOSED) && !message.has(flags::OPEN);
        let is_same =
            slot.closed && (slot.length, slot.certificate) == (message.length, message.certificate);
        let has_its_bytes = slot.boot == self.frames.boot()
            || (self.disk.is_some() && self.frames.is_stamped(frame, &slot))
            || mutants::REATTACH_AFTER_REBOOT.is_planted();
        if !(is_offer && is_same && has_its_bytes) {
            return false;
        }
        self.inherited.remove(&name);
        let mut replica = StoredReplica::new(frame, slot.identity(), slot.epoch);
        replica.held = slot.length;
        replica.certified = Some(slot.certified());
        // The earlier process may not have synced it, so it counts as unsynced until the next checkpoint.
        if let Some(disk) = &mut self.disk {
            disk.record_write(now, frame, replica.identity, 0, replica.certified, false);
        }
        self.replicas.insert(name, replica);
        true
    }
}
