//! The configuration of a log.

use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::limits::VERSION_STEP;
use ramkeep_wire::limits::{MAX_SEGMENTS_PER_LOG, OVERHEAD_SEGMENTS, SEGMENT_SIZE};
use ramkeep_wire::{ClusterId, ServerId};

/// Segments reserved for the cleaner: a survivor, the next survivor while the first is replicated,
/// and a head for the digest that drops cleaned segments.
pub(crate) const CLEANER_RESERVE: usize = 3;

const _: () = assert!(OVERHEAD_SEGMENTS == CLEANER_RESERVE + 3);

/// Minimum number of segments with which cleaning works.
pub(crate) const MIN_SEGMENTS: usize = OVERHEAD_SEGMENTS + 1;

const _: () = assert!((MAX_SEGMENTS_PER_LOG * SEGMENT_SIZE) as u64 <= VERSION_STEP);

/// The log's owner and size limits.
#[derive(Clone, Copy, Debug)]
pub struct LogConfig {
    pub cluster: ClusterId,
    pub master: ServerId,
    /// The key for the certificates of segments. `None` for a log without backups.
    pub key: Option<CertificateKey>,
    /// Bytes of a segment, at most [`ramkeep_wire::limits::SEGMENT_SIZE`].
    pub segment_size: u32,
    /// Segments the log may have at once.
    pub max_segments: usize,
}
