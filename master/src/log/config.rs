//! The configuration of a log.

use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::limits::{MAX_SEGMENTS_PER_LOG, OVERHEAD_SEGMENTS, SEGMENT_SIZE};
use ramkeep_wire::{ClusterId, ServerId};

/// Segments reserved for the cleaner: a survivor, the next survivor while the first is replicated,
/// and a head for the digest that drops cleaned segments.
pub(crate) const CLEANER_RESERVE: usize = 3;

const _: () = assert!(OVERHEAD_SEGMENTS == CLEANER_RESERVE + 3);

/// Minimum number of segments with which cleaning works.
pub(crate) const MIN_SEGMENTS: usize = OVERHEAD_SEGMENTS + 1;

/// An upper bound on the versions that one log can use for a key. After a loss, the safe version is
/// a multiple of this, and no key's next version is below that multiple (SAFETY 49).
pub(crate) const LOST_VERSIONS: u64 = 1 << 40;
const _: () = assert!((MAX_SEGMENTS_PER_LOG * SEGMENT_SIZE) as u64 <= LOST_VERSIONS);

/// The log's owner and size limits.
#[derive(Clone, Copy, Debug)]
pub struct LogConfig {
    pub cluster: ClusterId,
    pub master: ServerId,
    /// Certifies segments; none for a log without replicas.
    pub key: Option<CertificateKey>,
    /// Bytes of a segment, at most [`ramkeep_wire::limits::SEGMENT_SIZE`].
    pub segment_size: u32,
    /// Segments the log may have at once.
    pub max_segments: usize,
}
