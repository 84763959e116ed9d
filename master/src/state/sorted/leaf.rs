//! A leaf of a sorted set: a slotted page of byte strings.
//!
//! A new string is appended, and only its 16-bit offset is sorted into place. A removed string stays as
//! garbage until the leaf is compacted. After inserting "pear", "fig" and "lime", and removing "fig":
//!
//! ```text
//!   0       5      9
//!   | 4pear | 3fig | 4lime | 9 | 0 |
//!     strings, each after    offsets, in the
//!     its length             order of their strings
//! ```
//!
//! # Invariants
//! 1. The live bytes are at most [`MAX_LEAF`], unless the leaf has only one string.
//! 2. The garbage is at most `1 / GARBAGE_DIVISOR` of the live bytes.

use std::cmp::Ordering;

use ramkeep_memory::{PageBuffer, prefetch_start};
use ramkeep_wire::limits::MAX_KEY;

use super::sort_key::MAX_PREFIX;

/// Maximum live bytes of a leaf that has more than one string. A leaf spans many pages, so that the unused
/// end of its last page hardly counts.
pub(super) const MAX_LEAF: usize = 56 << 10;
const GARBAGE_DIVISOR: usize = 8;
const SEARCH_PARTS: usize = 8;
/// Escape value of the length byte: the real length follows as a u32.
const LONG: u8 = u8::MAX;

type Offset = [u8; 2];
const OFFSET_LEN: usize = size_of::<Offset>();

const _: () = assert!(MAX_LEAF + MAX_LEAF / GARBAGE_DIVISOR <= u16::MAX as usize);
const _: () = assert!(live_len(MAX_PREFIX + MAX_KEY) <= PageBuffer::MAX_LEN);

/// The live bytes that a string of this length adds to a leaf.
pub(super) const fn live_len(len: usize) -> usize {
    len + OFFSET_LEN + if len < LONG as usize { 1 } else { 1 + size_of::<u32>() }
}

/// Writes a string after its length at `start`. Returns its offset.
fn write_string(buffer: &mut [u8], start: usize, string: &[u8]) -> Offset {
    let header_len = live_len(string.len()) - OFFSET_LEN - string.len();
    let (header, rest) = buffer[start..].split_at_mut(header_len);
    header[0] = string.len().min(LONG.into()) as u8;
    if header[0] == LONG {
        header[1..].copy_from_slice(&(string.len() as u32).to_le_bytes());
    }
    rest[..string.len()].copy_from_slice(string);
    u16::try_from(start).expect("invariants 1 and 2").to_le_bytes()
}

/// The buffer of a leaf with these sorted strings, and without garbage.
fn pack(strings: &[&[u8]]) -> Vec<u8> {
    let mut packed = vec![0; strings.iter().map(|string| live_len(string.len())).sum()];
    let strings_end = packed.len() - strings.len() * OFFSET_LEN;
    let (stored, offsets) = packed.split_at_mut(strings_end);
    let mut start = 0;
    for (string, offset) in strings.iter().zip(offsets.as_chunks_mut().0) {
        *offset = write_string(stored, start, string);
        start += live_len(string.len()) - OFFSET_LEN;
    }
    packed
}

/// Distinct byte strings in order. A string's *rank* is its place in that order.
#[derive(Debug, Default)]
pub(super) struct Leaf {
    buffer: PageBuffer,
    /// The number of strings.
    count: usize,
    /// The bytes of removed strings.
    garbage: usize,
}

impl Leaf {
    /// A leaf with these sorted strings, which must satisfy invariant 1.
    pub(super) fn new(strings: &[&[u8]]) -> Self {
        let mut leaf = Self { count: strings.len(), ..Self::default() };
        leaf.replace_buffer(&pack(strings));
        leaf
    }

    fn replace_buffer(&mut self, packed: &[u8]) {
        self.buffer.resize(packed.len());
        self.buffer.copy_from_slice(packed);
        self.garbage = 0;
    }

    /// The bytes of the strings, with their lengths and offsets.
    pub(super) fn live_bytes(&self) -> usize {
        self.buffer.len() - self.garbage
    }

    /// The most bytes that the buffer can have with these strings. So a removal frees memory in the
    /// account at once, and replacing a string by an equally long one needs none.
    pub(super) fn charged_bytes(&self) -> usize {
        self.live_bytes() + self.live_bytes() / GARBAGE_DIVISOR
    }

    /// The position in the buffer of the offset with this rank.
    fn position(&self, rank: usize) -> usize {
        self.buffer.len() - (self.count - rank) * OFFSET_LEN
    }

    fn offsets(&self) -> &[Offset] {
        self.buffer[self.position(0)..].as_chunks().0
    }

    #[inline]
    fn bytes_from(&self, offset: Offset) -> &[u8] {
        &self.buffer[u16::from_le_bytes(offset).into()..]
    }

    #[inline]
    fn string(&self, offset: Offset) -> &[u8] {
        match self.bytes_from(offset) {
            [LONG, rest @ ..] => {
                let (len, rest) = rest.split_first_chunk().expect("`write_string` wrote it");
                &rest[..u32::from_le_bytes(*len) as usize]
            }
            stored => &stored[1..][..stored[0].into()],
        }
    }

    /// Returns the rank of a string, or as the error the rank that it would get.
    ///
    /// Each probe of a binary search would wait for the cache miss of the one before. So a round divides
    /// the candidates into [`SEARCH_PARTS`] parts, and fetches the first strings of these together.
    pub(super) fn search(&self, string: &[u8]) -> Result<usize, usize> {
        let mut candidates = self.offsets();
        let mut first = 0;
        while candidates.len() > 1 {
            let step = candidates.len().div_ceil(SEARCH_PARTS);
            let pivots = candidates[step..].iter().step_by(step);
            pivots.clone().for_each(|pivot| prefetch_start(self.bytes_from(*pivot)));
            let skipped = step * pivots.take_while(|pivot| self.string(**pivot) <= string).count();
            candidates = &candidates[skipped..candidates.len().min(skipped + step)];
            first += skipped;
        }
        match candidates.first().map(|offset| self.string(*offset).cmp(string)) {
            Some(Ordering::Equal) => Ok(first),
            Some(Ordering::Less) => Err(first + 1),
            Some(Ordering::Greater) | None => Err(first),
        }
    }

    /// The strings from `first` on and below `end`, which must not be lower.
    pub(super) fn between<'a>(
        &'a self,
        first: &[u8],
        end: Option<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = &'a [u8]> + use<'a> {
        let rank = |string| self.search(string).unwrap_or_else(|rank| rank);
        let ranks = rank(first)..end.map_or(self.count, rank);
        self.offsets()[ranks].iter().map(|offset| self.string(*offset))
    }

    pub(super) fn strings(&self) -> impl Iterator<Item = &[u8]> {
        self.offsets().iter().map(|offset| self.string(*offset))
    }

    /// Inserts a string at its rank. The caller upholds invariant 1.
    pub(super) fn insert(&mut self, rank: usize, string: &[u8]) {
        let strings_end = self.position(0);
        let at = self.position(rank);
        let end = self.buffer.len();
        let growth = live_len(string.len());
        self.buffer.resize(end + growth);
        self.buffer.copy_within(at..end, at + growth);
        self.buffer.copy_within(strings_end..at, strings_end + growth - OFFSET_LEN);
        self.count += 1;
        let offset = write_string(&mut self.buffer, strings_end, string);
        let at = self.position(rank);
        self.buffer[at..][..OFFSET_LEN].copy_from_slice(&offset);
    }

    /// Removes the string with this rank.
    pub(super) fn remove(&mut self, rank: usize) {
        self.garbage += live_len(self.string(self.offsets()[rank]).len()) - OFFSET_LEN;
        let at = self.position(rank);
        self.buffer.copy_within(at + OFFSET_LEN.., at);
        self.buffer.resize(self.buffer.len() - OFFSET_LEN);
        self.count -= 1;
        if self.buffer.len() > self.charged_bytes() {
            let packed = pack(&Vec::from_iter(self.strings()));
            self.replace_buffer(&packed);
        }
    }
}
