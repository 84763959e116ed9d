//! How much of its input a load holds before it writes.

/// Rows in one chunk of the input.
pub(super) const CHUNK_ROWS: usize = 512;
/// Bytes after which a chunk is full.
pub(super) const CHUNK_BYTES: usize = 1 << 20;
/// Chunks that are read ahead.
pub(super) const CHUNKS_AHEAD: usize = 2;
