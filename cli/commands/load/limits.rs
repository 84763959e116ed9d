//! The size of the batches in which a load writes its rows.

/// Rows in one batch.
pub(super) const BATCH_ROWS: usize = 512;
/// Bytes after which a batch is full.
pub(super) const BATCH_BYTES: usize = 1 << 20;
