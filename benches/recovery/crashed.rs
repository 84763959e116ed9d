//! The crashed master that both benchmarks recover.

use ramkeep_benches::store::whole;
use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::order::LostTablet;
use ramkeep_wire::{LogPosition, ServerId};

pub(crate) const VALUE: [u8; 100] = [7; 100];

pub(crate) const DEAD: ServerId = ServerId(1);

/// The key that certifies the crashed master's replicas.
pub(crate) const DEAD_KEY: CertificateKey = CertificateKey([3; 32]);

/// The only tablet of the crashed master.
pub(crate) fn lost_tablet() -> LostTablet {
    LostTablet { range: whole(), takeover: LogPosition::ZERO }
}
