//! The configuration of a log.

use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::{ClusterId, ServerId};

/// The log's owner and size limits.
#[derive(Clone, Copy, Debug)]
pub struct LogConfig {
    /// The cluster.
    pub cluster: ClusterId,
    /// The master.
    pub master: ServerId,
    /// Certifies segments; none for a log without replicas.
    pub key: Option<CertificateKey>,
    /// Bytes of a segment, at most [`ramkeep_wire::limits::SEGMENT_SIZE`].
    pub segment_size: u32,
    /// Segments the log may have at once.
    pub max_segments: usize,
}
