//! The progress of scrubbing, and the check of one replica as its bytes arrive.

use std::collections::BTreeSet;

use ramkeep_wire::backup::{BackupResponse, ReplicaInfo};
use ramkeep_wire::certificate::{CertificateKey, Certifier, Claim};
use ramkeep_wire::coordinator::DamagedReplica;
use ramkeep_wire::limits::{MAX_DAMAGED_REPORTED, MAX_REPLICATE_BYTES};
use ramkeep_wire::{Certificate, SegmentId, ServerId};

/// Bytes read back at a time: with its header the answer fits the buffers of connections.
pub const CHUNK: u32 = 248 << 10;

const _: () = assert!(CHUNK as usize <= MAX_REPLICATE_BYTES);

/// How often a backup may ask for a wait before its replica is passed over.
const MAX_WAITS: u32 = 32;

/// The progress and findings of scrubbing.
#[derive(Debug, Default)]
pub(super) struct Scrub {
    /// The last replica whose reading was begun.
    pub(super) done: (ServerId, SegmentId),
    pub(super) reading: Option<ScrubRead>,
    /// Whether the last read was the turn of repairs.
    pub(super) repairs: bool,
    /// The last replica that was read for a repair.
    pub(super) asked: (ServerId, SegmentId),
    pub(super) found: BTreeSet<DamagedReplica>,
}

/// A replica that is being read.
#[derive(Debug)]
pub(super) struct ScrubRead {
    pub(super) from: ServerId,
    pub(super) claim: Claim,
    pub(super) certificate: Certificate,
    pub(super) certifier: Certifier,
    /// Whether this is the second read of the replica.
    pub(super) again: bool,
    /// How often the backup has asked for a wait.
    pub(super) waits: u32,
    /// The bytes so far, if the read serves a repair.
    pub(super) copy: Option<Vec<u8>>,
}

/// What an answer means for a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScrubVerdict {
    /// More is to be read.
    GoOn,
    /// The replica is intact.
    Right,
    /// The answer allows no verdict.
    Unknown,
    /// The backup did not answer.
    Silent,
    /// The replica is missing or does not match its certificate.
    Misfit,
}

impl Scrub {
    pub(super) fn note(&mut self, damaged: DamagedReplica) {
        if self.found.len() < MAX_DAMAGED_REPORTED {
            self.found.insert(damaged);
        }
    }
}

impl ScrubRead {
    /// Whether these are the segment's bytes.
    pub(super) fn proves(&self, key: &CertificateKey, bytes: &[u8]) -> bool {
        let mut certifier = Certifier::new(key);
        certifier.update(bytes);
        certifier.certify(&self.claim) == self.certificate
    }

    /// Bytes of the next request.
    pub(super) fn wanted(&self) -> u32 {
        (self.claim.length - self.certifier.length()).min(CHUNK)
    }

    pub(super) fn judge(&mut self, answer: Option<&(BackupResponse, &[u8])>) -> ScrubVerdict {
        let (replica, bytes) = match answer {
            None => return ScrubVerdict::Silent,
            Some((BackupResponse::Bytes { replica, .. }, bytes)) => (replica, bytes),
            // The backup had acknowledged this replica.
            Some((BackupResponse::Unknown, _)) => return ScrubVerdict::Misfit,
            // The backup reads the replica from its disk.
            Some((BackupResponse::NotYet { .. }, _)) if self.waits < MAX_WAITS => {
                self.waits += 1;
                return ScrubVerdict::GoOn;
            }
            _ => return ScrubVerdict::Unknown,
        };
        if !self.fits(replica) || bytes.len() != self.wanted() as usize {
            return ScrubVerdict::Misfit;
        }
        self.certifier.update(bytes);
        if let Some(copy) = &mut self.copy {
            copy.extend_from_slice(bytes);
        }
        if self.certifier.length() < self.claim.length {
            return ScrubVerdict::GoOn;
        }
        if self.certifier.certify(&self.claim) == self.certificate {
            ScrubVerdict::Right
        } else {
            ScrubVerdict::Misfit
        }
    }

    fn fits(&self, replica: &ReplicaInfo) -> bool {
        replica.closed
            && replica.length == self.claim.length
            && replica.certificate == self.certificate
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::{ClusterId, SegmentKind};

    use super::*;

    #[test]
    fn memory_that_is_not_what_was_sealed_is_told_from_a_damaged_replica() {
        let key = CertificateKey([7; 32]);
        let claim =
            Claim::closed(ClusterId([1; 16]), ServerId(1), SegmentId(3), SegmentKind::Head, 4);
        let mut certifier = Certifier::new(&key);
        certifier.update(b"like");
        let reading = ScrubRead {
            waits: 0,
            from: ServerId(2),
            certificate: certifier.certify(&claim),
            claim,
            certifier: Certifier::new(&key),
            again: true,
            copy: None,
        };
        assert!(reading.proves(&key, b"like"));
        assert!(!reading.proves(&key, b"lake"));
        assert!(!reading.proves(&CertificateKey([8; 32]), b"like"));
    }

    #[test]
    fn a_replica_is_right_by_its_certificate_although_its_entries_are_unknown() {
        let key = CertificateKey([7; 32]);
        let kind = SegmentKind::Head;
        let mut bytes = [0, 0, 0, 0, 40, 0, 0, 0, 0, 0, 0, 0];
        let sum = ramkeep_wire::checksum::crc32c(&bytes[4..]);
        bytes[..4].copy_from_slice(&sum.to_le_bytes());
        assert!(ramkeep_wire::entry::read(&bytes).is_err_and(|error| error.is_too_new()));
        let claim = Claim::closed(ClusterId([1; 16]), ServerId(1), SegmentId(3), kind, 12);
        let mut certifier = Certifier::new(&key);
        certifier.update(&bytes);
        let replica = ReplicaInfo {
            master: claim.master,
            segment: claim.segment,
            kind,
            epoch: claim.epoch,
            length: claim.length,
            closed: true,
            certificate: certifier.certify(&claim),
            boot: ramkeep_wire::BootId::default(),
            inherited: false,
        };
        let mut reading = ScrubRead {
            from: ServerId(2),
            certificate: replica.certificate,
            claim,
            certifier: Certifier::new(&key),
            again: false,
            waits: 0,
            copy: None,
        };
        let length = claim.length;
        let answer = (BackupResponse::Bytes { replica, length }, &bytes[..]);
        assert_eq!(reading.judge(Some(&answer)), ScrubVerdict::Right);
    }
}
