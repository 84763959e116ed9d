//! Checkpoints: the state of a replica that is known to be on the disk, and so outlives a power
//! failure.
//!
//! The kernel writes pages back in any order. After a reboot, a certificate slot may therefore name
//! bytes that never reached the disk. A checkpoint is a copy of that slot, written only after the
//! bytes were synced. The header page of a frame holds, each row in a sector of its own:
//!
//! ```text
//!     0 certificate slot 0, at 128 the stamp      1024 checkpoint slot 0
//!  2048 certificate slot 1, at 2176 the stamp     3072 checkpoint slot 1
//! ```
//! A checkpoint slot is a certificate slot whose boot id is a [`SyncMark`] or [`FINAL`]. The stamp
//! is the replica's master and segment (two u64). It says that the replica gets checkpoints.
//!
//! # Invariants
//! 1. A checkpoint is written only after its bytes are synced, and never over the newest one that
//!    is synced (rule `checkpoint-after-sync`).
//! 2. Within one boot the certificate slots are authoritative. After a reboot the checkpoint is,
//!    and a stamped replica without one is lost.
//! 3. A build that knows no checkpoints reads the file as before. A checkpoint or stamp that such a
//!    build left behind names another replica, and is ignored.
//!
//! [`SyncMark`]: ramkeep_wire::disk::SyncMark

use ramkeep_wire::{BootId, SegmentId, ServerId};

use crate::layout::{CERTIFICATE_SLOT, CertificateSlot, FrameHeader, SLOT_LEN};

/// Offset of a checkpoint slot from the certificate slot of the same number.
pub(crate) const CHECKPOINT: usize = CERTIFICATE_SLOT / 2;
/// Offset of the stamp from each certificate slot.
pub(crate) const STAMP: usize = SLOT_LEN;
/// Boot id of a final checkpoint: the backup acknowledged nothing beyond this state.
pub(crate) const FINAL: BootId = BootId(*b"RKFINAL\0\0\0\0\0\0\0\0\0");

pub(crate) fn stamp(master: ServerId, segment: SegmentId) -> [u8; 16] {
    (u128::from(master.0) | u128::from(segment.0) << 64).to_le_bytes()
}

/// The newest checkpoint in a header page, and its slot (0 or 1).
pub(crate) fn newest(page: &[u8], segment_size: u32) -> Option<(CertificateSlot, usize)> {
    FrameHeader::read(&page[CHECKPOINT..], segment_size).state
}

/// The replica that a frame holds for a process in the boot `boot` (invariant 2).
pub(crate) fn replica_in(
    page: &[u8],
    header: &FrameHeader,
    checkpoint: Option<CertificateSlot>,
    boot: BootId,
) -> Option<CertificateSlot> {
    let Some((state, slot)) = header.state else {
        // The kernel may have read both slots while they were written.
        return checkpoint.filter(|_| header.damaged);
    };
    // Without a reboot the page cache has every byte, whether it was synced or not.
    if state.boot == boot {
        return Some(state);
    }
    let name = stamp(state.master, state.segment);
    let own = checkpoint.filter(|synced| stamp(synced.master, synced.segment) == name);
    planted::hook!(TRUST_UNSYNCED_SLOT if own.is_some() => return own.map(|own| CertificateSlot { boot: own.boot, ..state }));
    // Without a checkpoint, a stamped replica was never fully synced. The writer of an unstamped
    // one made no checkpoints, so its slot is all that there is.
    own.or((!is_stamped(&page[slot * CERTIFICATE_SLOT..], &state)).then_some(state))
}

/// Whether the certificate slot at the start of `bytes` is followed by the stamp of `replica`.
pub(crate) fn is_stamped(bytes: &[u8], replica: &CertificateSlot) -> bool {
    bytes[STAMP..].starts_with(&stamp(replica.master, replica.segment))
}
