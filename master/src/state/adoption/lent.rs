//! Reads the replicas that this server's backup has *lent* to its master. No other file reads their bytes.
//!
//! A replica lies in a frame, which is a part of a mapped file. If the disk fails to read a page of that
//! file, the page becomes zeros, and that can happen at any moment. So verifying an entry in its frame proves
//! nothing about the next read. Say that the master appends an adopted value to its log:
//!
//! ```text
//!  in place   verify the frame   the page fails   append the frame    the log has zeros
//!  here       copy, and verify   the page fails   append the copy     the log has the value
//!             the page fails     copy, and verify                     another replica is fetched
//! ```
//!
//! # Invariants
//! 1. The bytes of a frame leave this file only as copies that it has verified (rule `copy-then-verify`).

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ramkeep_memory::LentBytes;
use ramkeep_wire::Certificate;
use ramkeep_wire::entry::{self, Entry, EntryError, HEADER_LEN, Object, object_in_memory};

/// Bytes of a [`CopyBuffer`], unless an entry needs more.
const BUFFER_BYTES: usize = 64 << 10;

/// A closed replica that this server's backup has lent. Its frame is not reused while this lives.
#[derive(Clone, Debug)]
pub struct LentReplica {
    /// The certificate that the segment's master sent with the replica.
    pub certificate: Certificate,
    contents: Arc<dyn LentBytes>,
}

/// A copy of one entry, with a valid checksum. Damage to its frame cannot reach it.
#[derive(Clone, Debug)]
pub(crate) struct VerifiedEntry(Bytes);

/// Memory for copies. It is used again once they are dropped, so a lookup allocates nothing.
#[derive(Debug)]
pub(crate) struct CopyBuffer(BytesMut);

impl Default for CopyBuffer {
    fn default() -> Self {
        Self(BytesMut::with_capacity(BUFFER_BYTES))
    }
}

impl LentReplica {
    #[must_use]
    pub fn new(certificate: Certificate, contents: Arc<dyn LentBytes>) -> Self {
        Self { certificate, contents }
    }

    pub(crate) fn len(&self) -> usize {
        self.contents.size()
    }

    /// The header of the entry at the offset `at`, and the length that it claims, if that fits the replica.
    fn header_at(&self, at: usize) -> Option<([u8; HEADER_LEN], usize)> {
        let left = self.len().checked_sub(at).filter(|left| *left >= HEADER_LEN)?;
        let mut header = [0; HEADER_LEN];
        self.contents.copy_to(at, &mut header);
        Some((header, entry::entry_len(&header).ok().filter(|len| *len <= left)?))
    }

    /// Copies about `bytes` bytes from the offset `first` into `buffer`, and calls `visit` with each whole entry and its
    /// offset. There is at least one. Returns the offset behind the last; `None` if an entry is damaged, or if the replica
    /// ends at `first`.
    #[inline]
    pub(crate) fn visit_entries<'b>(
        &self,
        first: usize,
        bytes: usize,
        buffer: &'b mut Vec<u8>,
        mut visit: impl FnMut(usize, Entry<'b>),
    ) -> Option<usize> {
        let (_, first_len) = self.header_at(first)?;
        let len = bytes.min(self.len() - first).max(first_len);
        if buffer.len() < len {
            buffer.resize(len, 0);
        }
        self.contents.copy_to(first, &mut buffer[..len]);
        let copy = &buffer[..len];
        let mut at = 0;
        loop {
            let mut read = entry::read(&copy[at..]);
            planted::hook!(ADOPTED_UNVERIFIED => read = entry::read_unchecked(&copy[at..]));
            match read {
                Ok((entry, entry_len)) => {
                    visit(first + at, entry);
                    at += entry_len;
                }
                // The copy ends within this entry. If its length is damaged, the next call finds that.
                Err(EntryError::Short) if at > 0 => return Some(first + at),
                Err(_) => return None,
            }
        }
    }

    /// The entry at the offset `at`. `None` if it is damaged, or if the replica ends there.
    pub(crate) fn entry_at(&self, at: usize, buffer: &mut CopyBuffer) -> Option<VerifiedEntry> {
        let (header, len) = self.header_at(at)?;
        // The header is not read again, so the checksum covers the length that was used.
        buffer.0.extend_from_slice(&header);
        buffer.0.resize(len, 0);
        let mut copy = buffer.0.split();
        self.contents.copy_to(at + HEADER_LEN, &mut copy[HEADER_LEN..]);
        let mut is_intact = entry::verify(&copy).is_ok();
        planted::hook!(ADOPTED_UNVERIFIED => is_intact = entry::read_unchecked(&copy).is_ok());
        planted::hook!(ADOPTED_READ_AGAIN if is_intact => self.contents.copy_to(at, &mut copy));
        is_intact.then(|| VerifiedEntry(copy.freeze()))
    }

    /// Hints that `bytes` bytes at the offset `at` will soon be copied.
    pub(crate) fn prefetch(&self, at: usize, bytes: usize) {
        self.contents.prefetch(at..at + bytes);
    }

    /// Corrupts this loan for tests, and leaves its frame intact.
    pub(super) fn flip(&mut self, offset: usize) -> Option<()> {
        let mut damaged = self.contents.copy_all();
        *damaged.get_mut(offset)? ^= 1;
        self.contents = Arc::new(damaged);
        Some(())
    }
}

impl VerifiedEntry {
    /// The encoded entry.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn entry(&self) -> Entry<'_> {
        entry::read_unchecked(&self.0).expect("the copy was verified").0
    }

    /// `None` for an entry of another type.
    pub(crate) fn object(&self) -> Option<Object<'_>> {
        object_in_memory(&self.0)
    }
}

#[cfg(test)]
#[test]
fn copies_that_are_dropped_leave_their_memory_to_later_ones() {
    let entry = entry::NewEntry::SafeVersion(ramkeep_wire::Version(7));
    let mut contents = vec![0; entry.encoded_len()];
    entry.write(&mut contents);
    let replica = LentReplica::new(Certificate::NONE, Arc::new(contents));
    let mut buffer = CopyBuffer::default();
    let memory = buffer.0.spare_capacity_mut().as_ptr_range();
    for _ in 0..3 * BUFFER_BYTES / replica.len() {
        let copy = replica.entry_at(0, &mut buffer).unwrap();
        assert!(memory.contains(&copy.bytes().as_ptr().cast()));
    }
}
