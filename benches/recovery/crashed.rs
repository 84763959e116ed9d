//! The crashed master that both benchmarks recover.

use ramkeep_wire::ServerId;
use ramkeep_wire::certificate::CertificateKey;

pub(crate) const VALUE: [u8; 100] = [7; 100];

pub(crate) const DEAD: ServerId = ServerId(1);

/// The key that certifies the crashed master's replicas.
pub(crate) const DEAD_KEY: CertificateKey = CertificateKey([3; 32]);
