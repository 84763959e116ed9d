//! Writes log entries.

use super::{
    ACTIVE, COMPLETION, Completion, DIGEST, DIGEST_ITEM, DigestItem, FLAG_COUNTER, FLAG_EXPIRY,
    FLAG_REPLACES, HEADER_LEN, OBJECT, Object, SAFE_VERSION, SEGMENT_FORMAT, SEGMENT_HEADER,
    SEGMENT_HEADER_BODY, SegmentHeader, TOMBSTONE, Tombstone, completion_len, tombstone_len,
};
use crate::bytes::FieldWriter;
use crate::checksum::{crc32c, toggle_front};
use crate::ids::{SegmentId, Version};

/// An entry to write. It mirrors [`Entry`](super::Entry), with the digest as a list.
#[derive(Clone, Copy, Debug)]
pub enum NewEntry<'a> {
    /// A key, value and version.
    Object(Object<'a>),
    /// An object with the checksum of its value, which saves a pass over a large one.
    SummedObject(Object<'a>, u32),
    /// A removal.
    Tombstone(Tombstone<'a>),
    /// An rpc's result.
    Completion(Completion),
    /// The minimum version of new keys.
    SafeVersion(Version),
    /// The segment's identity.
    SegmentHeader(SegmentHeader),
    /// The segments of the log.
    Digest(&'a [DigestItem]),
    /// The previous head, which is closed on all its backups.
    Active(SegmentId),
    /// An encoded entry with its checksum, as replay copies it.
    Verbatim(&'a [u8]),
}

impl NewEntry<'_> {
    /// The fields of an object that is not encoded yet.
    #[must_use]
    #[inline]
    pub fn object(&self) -> Option<&Object<'_>> {
        match self {
            Self::Object(object) | Self::SummedObject(object, _) => Some(object),
            Self::Tombstone(_)
            | Self::Completion(_)
            | Self::SafeVersion(_)
            | Self::SegmentHeader(_)
            | Self::Digest(_)
            | Self::Active(_)
            | Self::Verbatim(_) => None,
        }
    }

    /// Bytes that [`NewEntry::write`] fills.
    #[must_use]
    #[inline]
    pub fn encoded_len(&self) -> usize {
        match self {
            Self::Object(o) | Self::SummedObject(o, _) => o.entry_len(),
            Self::Tombstone(t) => tombstone_len(t.key.len()),
            Self::Completion(c) => completion_len(c.counter.is_some()),
            Self::SafeVersion(_) | Self::Active(_) => HEADER_LEN + 8,
            Self::SegmentHeader(_) => HEADER_LEN + SEGMENT_HEADER_BODY,
            Self::Digest(items) => HEADER_LEN + 4 + items.len() * DIGEST_ITEM,
            Self::Verbatim(entry) => entry.len(),
        }
    }

    /// Fills `buffer`, whose length must be [`NewEntry::encoded_len`].
    pub fn write(&self, buffer: &mut [u8]) {
        assert_eq!(buffer.len(), self.encoded_len(), "an entry fills its buffer exactly");
        if let Self::Verbatim(entry) = self {
            return buffer.copy_from_slice(entry);
        }
        let body_len = (buffer.len() - HEADER_LEN) as u32;
        let (kind, flags, key_len) = self.header();
        let mut writer = FieldWriter::new(&mut buffer[4..]);
        writer.u8(kind);
        writer.u8(flags);
        writer.u16(key_len);
        writer.u32(body_len);
        self.write_body(&mut writer);
        let sum = match self {
            Self::SummedObject(Object { value, .. }, sum) => {
                toggle_front(crc32c(&buffer[4..buffer.len() - value.len()]), *sum, value.len())
            }
            _ => crc32c(&buffer[4..]),
        };
        buffer[..4].copy_from_slice(&sum.to_le_bytes());
    }

    fn header(&self) -> (u8, u8, u16) {
        match self {
            Self::Object(o) | Self::SummedObject(o, _) => {
                let expiry = if o.expiry.is_some() { FLAG_EXPIRY } else { 0 };
                let replaces = if o.replaces.is_some() { FLAG_REPLACES } else { 0 };
                let counter = if o.counter { FLAG_COUNTER } else { 0 };
                (OBJECT, expiry | replaces | counter, o.key.len() as u16)
            }
            Self::Tombstone(t) => (TOMBSTONE, 0, t.key.len() as u16),
            // Fits, because `MAX_RPC_WINDOW` does.
            Self::Completion(c) => (COMPLETION, 0, (c.rpc.0 - c.ack.0) as u16),
            Self::SafeVersion(_) => (SAFE_VERSION, 0, 0),
            Self::SegmentHeader(_) => (SEGMENT_HEADER, 0, 0),
            Self::Digest(_) => (DIGEST, 0, 0),
            Self::Active(_) => (ACTIVE, 0, 0),
            Self::Verbatim(_) => (0, 0, 0),
        }
    }

    #[inline]
    fn write_body(&self, writer: &mut FieldWriter<'_>) {
        match self {
            Self::Object(o) | Self::SummedObject(o, _) => {
                writer.u32(o.table.0);
                writer.u64(o.version.0);
                if let Some(expiry) = o.expiry {
                    writer.u64(expiry.0);
                }
                if let Some(segment) = o.replaces {
                    writer.u64(segment.0);
                }
                writer.put(o.key);
                writer.put(o.value);
            }
            Self::Tombstone(t) => {
                writer.u32(t.table.0);
                writer.u64(t.version.0);
                writer.u64(t.segment.0);
                writer.put(t.key);
            }
            Self::Completion(c) => {
                writer.u64(c.client.0);
                writer.u64(c.rpc.0);
                writer.u32(c.table.0);
                writer.u64(c.hash.0);
                writer.u64(c.version.0);
                if let Some(counter) = c.counter {
                    writer.put(&counter.to_le_bytes());
                }
            }
            Self::SafeVersion(version) => writer.u64(version.0),
            Self::SegmentHeader(h) => write_segment_header(writer, h),
            Self::Digest(items) => write_digest(writer, items),
            Self::Active(previous) => writer.u64(previous.0),
            Self::Verbatim(_) => {}
        }
    }
}

fn write_segment_header(writer: &mut FieldWriter<'_>, header: &SegmentHeader) {
    writer.u16(SEGMENT_FORMAT);
    writer.u8(header.kind as u8);
    writer.u8(0);
    writer.put(&header.cluster.0);
    writer.u64(header.master.0);
    writer.u64(header.segment.0);
    writer.u32(header.size);
}

fn write_digest(writer: &mut FieldWriter<'_>, items: &[DigestItem]) {
    writer.u32(items.len() as u32);
    for item in items {
        writer.u64(item.segment.0);
        writer.u32(item.length);
        item.certificate.write(writer);
    }
}
