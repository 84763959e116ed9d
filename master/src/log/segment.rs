//! The writer's view of one segment: its slot and, while it is open, the running hash of its bytes.

use std::sync::Arc;

use parking_lot::Mutex;
use ramkeep_memory::{Appender, ClosedSlot, SegmentMemory, Slot};
use ramkeep_wire::certificate::{CertificateKey, Certifier, Claim};
use ramkeep_wire::entry::{DigestItem, NewEntry};
use ramkeep_wire::{Certificate, SegmentId, SegmentKind};

use super::config::LogConfig;

/// Bytes hashed at a time. BLAKE3 is fastest on aligned runs of many chunks.
const HASH_BLOCK: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    pub kind: SegmentKind,
    /// The memory slot that holds the segment.
    pub slot: Slot,
    /// Bytes appended.
    pub length: u32,
    /// The final certificate, once the segment is sealed. [`Certificate::NONE`] in a log without a key.
    pub sealed: Option<Certificate>,
}

/// A segment that is not closed: the head, the previous head until all its backups have closed it, or the
/// survivor that the cleaner is filling.
#[derive(Debug)]
pub(crate) struct OpenSegment {
    pub(crate) id: SegmentId,
    kind: SegmentKind,
    appender: Appender,
    /// The running hash; `None` in a log without a key. It has its own lock, so that appends go on during
    /// hashing.
    pub(super) certifier: Option<Arc<Mutex<Certifier>>>,
    pub(super) sealed: Option<Certificate>,
    /// Where its active mark ends, once it is appended.
    pub(super) active_end: Option<u32>,
}

/// A segment that never changes again, and at which a recovery cannot end the log.
#[derive(Debug)]
pub(super) struct ClosedSegment {
    pub(super) kind: SegmentKind,
    /// The token that keeps the slot in use until the segment leaves the log.
    pub(super) slot: ClosedSlot,
    pub(super) certificate: Certificate,
}

impl OpenSegment {
    pub(super) fn new(
        id: SegmentId,
        kind: SegmentKind,
        appender: Appender,
        key: Option<&CertificateKey>,
    ) -> Self {
        Self {
            id,
            kind,
            appender,
            certifier: key.map(|key| Arc::new(Mutex::new(Certifier::new(key)))),
            sealed: None,
            active_end: None,
        }
    }

    #[inline]
    pub(crate) fn slot(&self) -> Slot {
        self.appender.slot()
    }

    #[inline]
    pub(crate) fn length(&self) -> u32 {
        // A segment is shorter than 16 MiB.
        self.appender.written() as u32
    }

    #[inline]
    pub(crate) fn left(&self) -> usize {
        self.appender.left()
    }

    pub(super) fn info(&self) -> SegmentInfo {
        SegmentInfo {
            kind: self.kind,
            slot: self.slot(),
            length: self.length(),
            sealed: self.sealed,
        }
    }

    /// Appends `entries`, whose encoded lengths add up to `len`, as one group. Returns the offset
    /// of the last entry. The caller has checked that they fit.
    #[inline]
    pub(crate) fn append(&mut self, entries: &[NewEntry<'_>], len: usize) -> u32 {
        assert!(self.sealed.is_none(), "a sealed segment takes nothing more");
        let mut last_len = 0;
        self.appender
            .append_with(len, |mut buffer| {
                for entry in entries {
                    let (target, rest) = buffer.split_at_mut(entry.encoded_len());
                    entry.write(target);
                    last_len = target.len() as u32;
                    buffer = rest;
                }
            })
            .expect("the log asked for the room before");
        self.length() - last_len
    }

    /// Hashes the newly completed blocks while they are in the cache, which makes sealing fast.
    pub(crate) fn hash_blocks(&mut self, memory: &SegmentMemory) {
        self.hash(memory, self.appender.written() / HASH_BLOCK * HASH_BLOCK);
    }

    fn hash(&mut self, memory: &SegmentMemory, length: usize) {
        let certifier = self.certifier.as_ref().map(|certifier| certifier.lock());
        if let Some(mut certifier) =
            certifier.filter(|certifier| (certifier.length() as usize) < length)
        {
            let guard = memory.pin();
            let appended = memory
                .slice(&guard, self.slot(), certifier.length() as usize..length)
                .expect("the log's own slot is readable up to its end");
            certifier.update(appended);
        }
    }

    /// Certifies all appended bytes. `claim` builds the claim from their length.
    pub(super) fn certify(
        &mut self,
        memory: &SegmentMemory,
        claim: impl FnOnce(u32) -> Claim,
    ) -> Certificate {
        let claim = claim(self.length());
        // The hash is incremental, so a certificate costs only the bytes since the last one.
        self.hash(memory, self.appender.written());
        let Some(certifier) = &self.certifier else {
            return Certificate::NONE;
        };
        certifier.lock().certify(&claim)
    }

    /// Ends appends, and computes the certificate of the closed segment.
    pub(crate) fn seal(&mut self, config: &LogConfig, memory: &SegmentMemory) {
        let LogConfig { cluster, master, .. } = *config;
        let id = self.id;
        let kind = self.kind;
        let closed = |length| Claim::closed(cluster, master, id, kind, length);
        self.sealed = Some(self.certify(memory, closed));
    }

    /// Closes a sealed segment that can no longer be the log's end.
    pub(super) fn close(self) -> (SegmentId, ClosedSegment) {
        let certificate = self.sealed.expect("a segment is sealed before it is closed");
        let closed = ClosedSegment { kind: self.kind, slot: self.appender.close(), certificate };
        (self.id, closed)
    }
}

impl ClosedSegment {
    pub(super) fn info(&self) -> SegmentInfo {
        SegmentInfo {
            kind: self.kind,
            slot: self.slot.slot(),
            length: self.slot.written() as u32,
            sealed: Some(self.certificate),
        }
    }

    pub(super) fn digest_item(&self, segment: SegmentId) -> DigestItem {
        DigestItem { segment, length: self.slot.written() as u32, certificate: self.certificate }
    }
}
