//! The configuration of a master.

use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::coordinator::Settings;
use ramkeep_wire::{ClusterId, Secrets, ServerId};

/// The master's identity and resources.
#[derive(Clone, Debug)]
pub struct MasterConfig {
    /// Issued at enlistment.
    pub me: ServerId,
    pub cluster: ClusterId,
    pub secrets: Secrets,
    /// Certifies this master's replicas.
    pub key: CertificateKey,
    /// The cluster's constants.
    pub settings: Settings,
    /// Bytes for log and index.
    pub memory: u64,
    /// Seeds the placement of replicas.
    pub seed: u64,
}
