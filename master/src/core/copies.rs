//! Checks each copy of a closed segment while it is sent, so that corrupt memory never replaces a
//! good replica.
//!
//! # Invariants
//! 1. A backup serves a copy only if its bytes match the segment's certificate.
//!
//! # Limits
//! - A healing copy that fails verification still counts against the limit of concurrent copies.

use std::collections::BTreeMap;

use ramkeep_wire::certificate::{Certifier, Claim};
use ramkeep_wire::replicate::{Replicate, flags};
use ramkeep_wire::{Certificate, SegmentId, ServerId};

use super::MasterConfig;

/// Maximum tracked copies, more than ever run at once. Reaching it clears out abandoned ones.
const MAX_TRACKED: usize = 32;

/// Running hashes of the copies in progress.
#[derive(Debug, Default)]
pub(super) struct CopyHashes(BTreeMap<(ServerId, SegmentId), Certifier>);

impl CopyHashes {
    /// Hashes an outgoing message. If the message completes a corrupt copy, removes its certificate
    /// and its `CLOSED` and `COMPLETE` flags, and returns false.
    pub(super) fn verify(
        &mut self,
        config: &MasterConfig,
        to: ServerId,
        message: &mut Replicate<'_>,
    ) -> bool {
        // Heads are certified as they grow, and survivors were certified a moment ago.
        if message.has(flags::LEASE) || message.has(flags::CLEANS) {
            return true;
        }
        let name = (to, message.segment);
        if message.has(flags::OPEN) {
            if self.0.len() >= MAX_TRACKED {
                self.0.clear();
            }
            self.0.insert(name, Certifier::new(&config.key));
        }
        let Some(certifier) = self.0.get_mut(&name) else {
            return true;
        };
        // With a gap, the hash would report intact memory as corrupt.
        if certifier.length() != message.offset {
            self.0.remove(&name);
            return true;
        }
        certifier.update(message.bytes);
        if !message.has(flags::CLOSED) {
            return true;
        }
        let claim =
            Claim::closed(config.cluster, config.me, message.segment, message.kind, message.length);
        let is_intact = certifier.certify(&claim) == message.certificate;
        self.0.remove(&name);
        if !is_intact {
            message.flags &= !(flags::CLOSED | flags::COMPLETE);
            message.certificate = Certificate::NONE;
        }
        is_intact
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::certificate::CertificateKey;
    use ramkeep_wire::coordinator::Settings;
    use ramkeep_wire::{ClusterId, ReplicationEpoch, Secrets, SegmentKind};

    use super::*;

    #[test]
    fn a_copy_of_memory_that_rots_is_never_whole() {
        let config = MasterConfig {
            me: ServerId(1),
            cluster: ClusterId([1; 16]),
            secrets: Secrets::default(),
            key: CertificateKey([2; 32]),
            settings: Settings {
                replicas: 2,
                lease_us: 0,
                backup_wait_us: 0,
                heartbeat_us: 0,
                suspect_us: 0,
                segment_size: 64,
            },
            memory: 0,
            seed: 0,
        };
        let written = b"what was written";
        let mut certifier = Certifier::new(&config.key);
        certifier.update(written);
        let claim = Claim::closed(
            config.cluster,
            config.me,
            SegmentId(3),
            SegmentKind::Head,
            written.len() as u32,
        );
        let certificate = certifier.certify(&claim);
        let send = |contents: &[u8]| {
            let mut copies = CopyHashes::default();
            let mut last = 0;
            for (from, to) in [(0, 5), (5, contents.len())] {
                let is_last = to == contents.len();
                let mut message = Replicate {
                    segment: SegmentId(3),
                    epoch: ReplicationEpoch(1),
                    offset: from as u32,
                    length: to as u32,
                    kind: SegmentKind::Head,
                    flags: if is_last { flags::CLOSED | flags::COMPLETE } else { flags::OPEN },
                    certificate,
                    bytes: &contents[from..to],
                };
                let is_intact = copies.verify(&config, ServerId(2), &mut message);
                assert!(is_intact || is_last);
                last = message.flags;
            }
            last
        };
        assert_eq!(send(written), flags::CLOSED | flags::COMPLETE);
        assert_eq!(send(b"what was wrotten"), 0);
    }
}
