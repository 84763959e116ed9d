//! Extracts: selected entries of a log, which one master sends to another. The parts of a
//! [move](crate::moves) have this form.
//!
//! ```text
//! | origin u32 | entry | origin u32 | entry | ..
//! ```
//! An origin is the entry's offset in its segment. A move writes 0.

/// Bytes before each entry.
pub(crate) const ORIGIN_LEN: usize = 4;

/// Appends the entry that stands at `origin` in its segment.
#[inline]
pub fn append(extract: &mut Vec<u8>, origin: u32, entry: &[u8]) {
    extract.extend_from_slice(&origin.to_le_bytes());
    extract.extend_from_slice(entry);
}
