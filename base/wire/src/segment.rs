//! Segments from another process or a file. They can be iterated once their certificate is
//! verified.
//!
//! # Invariants
//! 1. The entries of a [`VerifiedSegment`] are as the master wrote them.
//! 2. Only [`UnverifiedSegment::verify`] makes one, or a [`OwnedSegment`] that passed it. An
//!    [extract](crate::extract) counts as verified by the source of the move that sent it.
//! 3. An entry that is too new, under a valid certificate, is never reported as damage.

use crate::certificate::{Certificate, CertificateKey, Claim, verify};
use crate::entry::{self, Entry, EntryError};
use crate::extract::ORIGIN_LEN;
use crate::ids::{SegmentId, ServerId};

/// Bytes that claim to be a segment's, from a backup or a file.
#[derive(Clone, Copy, Debug)]
pub struct UnverifiedSegment<'a> {
    claim: Claim,
    certificate: Certificate,
    contents: &'a [u8],
}

/// A segment's bytes, verified against its certificate and every entry's checksum.
#[derive(Clone, Copy, Debug)]
pub struct VerifiedSegment<'a> {
    claim: Claim,
    /// Bytes before each entry. Only an extract has some.
    gap: usize,
    contents: &'a [u8],
}

/// A verified segment that owns its bytes.
#[derive(Clone, Debug)]
pub struct OwnedSegment {
    claim: Claim,
    gap: usize,
    contents: Vec<u8>,
}

/// The keys that verify the segments of one log.
#[derive(Clone, Copy, Debug)]
pub struct LogKeys {
    /// The key of the log's master.
    pub own: CertificateKey,
    /// The master whose segments the log has adopted, and its key.
    pub adopted: Option<(ServerId, CertificateKey)>,
}

impl From<CertificateKey> for LogKeys {
    fn from(own: CertificateKey) -> Self {
        Self { own, adopted: None }
    }
}

impl LogKeys {
    /// Whether a segment that a digest names belongs to the log. The segments of an adoption that
    /// the coordinators have not decided, or have ended, do not (rule `adopted-keeps-its-origin`). Neither
    /// does an item with the bare id [`SegmentId::ADOPTED`], with which releases up to 0.1.6 mark a takeover
    /// in their digests.
    #[must_use]
    pub fn has(&self, segment: SegmentId) -> bool {
        let has_adopted = self.adopted.is_some();
        planted::hook!(UNDECIDED_ADOPTION_COUNTS => let has_adopted = true);
        !segment.is_adopted() || (has_adopted && segment != SegmentId::ADOPTED)
    }

    /// The master whose segments the log has adopted.
    #[must_use]
    pub fn adopted_master(&self) -> Option<ServerId> {
        self.adopted.map(|(master, _)| master)
    }

    /// The claim that the writer of a segment has certified, and the writer's key.
    fn original(&self, claim: Claim) -> (Claim, CertificateKey) {
        planted::hook!(ADOPTED_UNDER_OWN_KEY => return (claim, self.own));
        match self.adopted {
            Some((master, key)) if claim.segment.is_adopted() => {
                (Claim { master, segment: claim.segment.original(), ..claim }, key)
            }
            _ => (claim, self.own),
        }
    }
}

/// Why a segment failed verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SegmentError {
    /// The certificate does not match the claim and the contents.
    #[error("the segment's contents do not match its certificate")]
    Certificate,
    /// An entry is damaged.
    #[error("entry at offset {offset}: {error}")]
    Entry {
        /// The entry's offset.
        offset: usize,
        /// The damage.
        error: EntryError,
    },
    /// The first entry is not the header, or it names something else than was claimed.
    #[error("the segment's header is missing or names another segment")]
    Header,
    /// The segment is intact, and this build cannot read it.
    #[error(transparent)]
    TooNew(#[from] TooNew),
}

/// A segment with a valid certificate, and an entry that only a newer version reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("segment {segment} is intact, but a newer version of ramkeep wrote it ({unknown})")]
pub struct TooNew {
    pub segment: SegmentId,
    /// The type, flag or format that this build does not know.
    pub unknown: EntryError,
}

impl<'a> UnverifiedSegment<'a> {
    /// Wraps bytes with their claim and certificate.
    #[must_use]
    pub fn new(claim: Claim, certificate: Certificate, contents: &'a [u8]) -> Self {
        Self { claim, certificate, contents }
    }

    /// Verifies the certificate, the header, and every entry.
    pub fn verify(self, key: &CertificateKey) -> Result<VerifiedSegment<'a>, SegmentError> {
        // The certificate comes first: only under it is an unknown entry new, and not damaged.
        if !verify(key, &self.claim, self.contents, &self.certificate) {
            return Err(SegmentError::Certificate);
        }
        let mut offset = 0;
        while offset < self.contents.len() {
            let len = entry::verify(&self.contents[offset..]);
            let error = |error| self.under_certificate(SegmentError::Entry { offset, error });
            let len = len.map_err(error)?;
            if offset == 0 && !self.has_own_header() {
                return Err(SegmentError::Header);
            }
            offset += len;
        }
        Ok(VerifiedSegment { claim: self.claim, gap: 0, contents: self.contents })
    }

    /// As [`Self::verify`], for a segment that may be adopted. It keeps the id that was claimed.
    pub fn verify_in(self, log: &LogKeys) -> Result<VerifiedSegment<'a>, SegmentError> {
        let (claim, key) = log.original(self.claim);
        let verified = Self { claim, ..self }.verify(&key)?;
        Ok(VerifiedSegment { claim: self.claim, ..verified })
    }

    /// Classifies an error under a valid certificate: an unknown entry is too new, not damaged.
    fn under_certificate(&self, error: SegmentError) -> SegmentError {
        planted::hook!(TOO_NEW_IS_DAMAGE => return error);
        match error {
            SegmentError::Entry { error: unknown, .. } if unknown.is_too_new() => {
                let segment = self.claim.segment;
                TooNew { segment, unknown }.into()
            }
            error => error,
        }
    }

    fn has_own_header(&self) -> bool {
        matches!(entry::read_unchecked(self.contents), Ok((Entry::SegmentHeader(header), _))
            if header.segment == self.claim.segment
                && header.master == self.claim.master
                && header.cluster == self.claim.cluster
                && header.kind == self.claim.kind)
    }
}

impl<'a> VerifiedSegment<'a> {
    #[must_use]
    pub fn claim(&self) -> &Claim {
        &self.claim
    }

    /// The bytes.
    #[must_use]
    pub fn contents(&self) -> &'a [u8] {
        self.contents
    }

    /// The offset that the entry at `offset` of these bytes has in the master's segment.
    #[must_use]
    #[inline]
    pub fn origin(&self, offset: usize) -> u32 {
        if self.gap == 0 {
            // A segment is shorter than 16 MiB.
            return offset as u32;
        }
        let before = self.contents.get(..offset).and_then(<[u8]>::last_chunk);
        before.map_or(0, |origin| u32::from_le_bytes(*origin))
    }

    /// The entries with their offsets, in the order written.
    pub fn entries(&self) -> impl Iterator<Item = (usize, Entry<'a>)> + use<'a> {
        self.entries_from(0)
    }

    /// The entries from the one at `offset` on. None if no entry begins there.
    pub fn entries_from(
        &self,
        offset: usize,
    ) -> impl Iterator<Item = (usize, Entry<'a>)> + use<'a> {
        VerifiedEntries { contents: self.contents, gap: self.gap, at: offset.max(self.gap) }
    }
}

struct VerifiedEntries<'a> {
    contents: &'a [u8],
    gap: usize,
    at: usize,
}

impl<'a> Iterator for VerifiedEntries<'a> {
    type Item = (usize, Entry<'a>);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let (entry, len) = entry::read_unchecked(self.contents.get(self.at..)?).ok()?;
        let begin = self.at;
        self.at += len + self.gap;
        Some((begin, entry))
    }
}

impl OwnedSegment {
    /// Verifies bytes as [`UnverifiedSegment::verify_in`] does.
    pub fn verify(
        claim: Claim,
        certificate: Certificate,
        contents: Vec<u8>,
        log: &LogKeys,
    ) -> Result<Self, SegmentError> {
        let mut error = UnverifiedSegment::new(claim, certificate, &contents).verify_in(log).err();
        planted::hook!(NOT_PROVED => error.take_if(|it| matches!(it, SegmentError::Certificate)));
        error.map_or(Ok(Self { claim, gap: 0, contents }), Err)
    }

    /// Takes an extract from the source of a move. Checks each entry's checksum: a replay copies
    /// entries as they are, and a bad one would corrupt its new segment.
    pub fn from_extract(claim: Claim, contents: Vec<u8>) -> Result<Self, SegmentError> {
        let gap = ORIGIN_LEN;
        let mut offset = 0;
        while offset < contents.len() {
            let len = entry::verify(contents.get(offset + gap..).unwrap_or_default());
            let len = len.map_err(|error| SegmentError::Entry { offset, error })?;
            offset += gap + len;
        }
        Ok(Self { claim, gap, contents })
    }

    /// Returns the buffer for reuse.
    #[must_use]
    pub fn into_contents(self) -> Vec<u8> {
        self.contents
    }

    #[must_use]
    pub fn segment(&self) -> VerifiedSegment<'_> {
        VerifiedSegment { claim: self.claim, gap: self.gap, contents: &self.contents }
    }
}

/// The entries of `contents` with their offsets; ends after the first error.
pub fn entries(
    contents: &[u8],
) -> impl Iterator<Item = Result<(usize, Entry<'_>), SegmentError>> + '_ {
    let mut offset = 0;
    let mut failed = false;
    std::iter::from_fn(move || {
        if failed || offset >= contents.len() {
            return None;
        }
        match entry::read(&contents[offset..]) {
            Ok((entry, len)) => {
                let at = offset;
                offset += len;
                Some(Ok((at, entry)))
            }
            Err(error) => {
                failed = true;
                Some(Err(SegmentError::Entry { offset, error }))
            }
        }
    })
}
