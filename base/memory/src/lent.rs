//! Lent bytes, which a borrower can only copy.
//!
//! A page of a mapped file becomes zeros when its disk cannot read it (see `sigbus`). So two reads of
//! the same bytes may differ, and a checksum of the mapped bytes proves nothing about the next read.
//! A borrower gets no slice. It copies the bytes, verifies its copy, and uses only that.

use std::fmt::Debug;
use std::ops::Range;

/// Bytes of which any page may become zeros at any moment.
pub trait LentBytes: Debug + Send + Sync {
    /// The number of bytes, which never changes.
    fn size(&self) -> usize;

    /// Fills `copy` with the bytes from `offset` on.
    ///
    /// # Panics
    /// If they reach past the end.
    fn copy_to(&self, offset: usize, copy: &mut [u8]);

    /// Hints that these bytes will soon be copied. They may reach past the end.
    fn prefetch(&self, _range: Range<usize>) {}

    /// A copy of all the bytes.
    fn copy_all(&self) -> Vec<u8> {
        let mut copy = vec![0; self.size()];
        self.copy_to(0, &mut copy);
        copy
    }
}

/// Bytes on the heap, such as a replica that was fetched in place of a damaged loan.
impl LentBytes for Vec<u8> {
    fn size(&self) -> usize {
        self.len()
    }

    fn copy_to(&self, offset: usize, copy: &mut [u8]) {
        copy.copy_from_slice(&self[offset..offset + copy.len()]);
    }
}
