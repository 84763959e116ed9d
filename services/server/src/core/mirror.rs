//! The server's *mirror*, a copy of the coordinators' journal, and its file. If most coordinators are lost, a
//! rescue rebuilds their state from the mirrors (`docs/design/rescue.md`).
//!
//! The file has these fields, each after its offset:
//!
//! ```text
//!  0 "RKMIRROR"   8 era:u32   12 slot:u64   20 crc32c:u32   24 the journal, as the leader has sent it
//! ```
//!
//! `era` and `slot` name the last *published* decision: the last one on which this server may have acted. The
//! checksum covers only the header. The journal needs none, because its reader verifies each record, and
//! stops at a torn record.
//!
//! # Invariants
//! 1. A mirror is replaced only by a complete mirror. So a rescue during the transfer finds the old mirror.
//! 2. A mirror is never replaced by the mirror of a rescued group that lacks a published decision (rule
//!    `lost-decision-bars-server`).

use ramkeep_wire::bytes::Reader;
use ramkeep_wire::checksum::crc32c;
use ramkeep_wire::mirror::{
    DecisionId, MAX_MIRROR, MAX_MIRROR_PART, MirrorId, MirrorPart, MirrorProgress,
};

const MAGIC: &[u8; 8] = b"RKMIRROR";
const HEADER: usize = 24;

/// A change of the mirror's file. The caller syncs it, and then reports the result.
#[derive(Debug)]
pub struct MirrorWrite {
    /// Whether the pieces make a new file, which replaces the old one atomically.
    pub is_new: bool,
    /// The bytes to write, each with their offset.
    pub pieces: [(usize, Vec<u8>); 2],
    /// The last decision that the file has then.
    through: DecisionId,
}

/// The leader descends from a rescue that has lost a decision on which this server has acted.
#[derive(Debug)]
pub(super) struct Diverged;

#[derive(Debug, Default)]
pub(super) struct Mirror {
    bytes: Vec<u8>,
    /// The id of `bytes`. `None` if they are from the file, and are not continued.
    id: Option<MirrorId>,
    /// The last decision in `bytes`, if they have an id.
    through: DecisionId,
    /// The beginning of a later mirror.
    incoming: Option<(MirrorId, Vec<u8>)>,
    published: DecisionId,
    /// How many of the bytes the file has, or is getting. `None` if it must be written anew.
    written: Option<usize>,
    /// Whether the file lacks a change.
    is_dirty: bool,
    saved: DecisionId,
}

impl Mirror {
    /// The mirror in the contents of a file.
    pub(super) fn from_file(file: &[u8]) -> Self {
        let Some((header, bytes)) = file.split_at_checked(HEADER) else {
            return Self::default();
        };
        let published = read_header(header).unwrap_or_default();
        Self { bytes: bytes.to_vec(), published, ..Self::default() }
    }

    /// The last decision on which this server, or an earlier owner of its directory, may have acted.
    pub(super) fn published(&self) -> DecisionId {
        self.published
    }

    /// The page of the mirror at `offset`.
    pub(super) fn page(&self, offset: u64) -> &[u8] {
        let rest = usize::try_from(offset).ok().and_then(|offset| self.bytes.get(offset..));
        let rest = rest.unwrap_or_default();
        &rest[..rest.len().min(MAX_MIRROR_PART)]
    }

    /// Takes a part from the leader. Parts may be repeated or late.
    pub(super) fn handle_part(&mut self, part: &MirrorPart) -> Result<MirrorProgress, Diverged> {
        let has_diverged = part.lineage.has_lost(self.published);
        planted::hook!(FOLLOW_ANY_LINEAGE => let has_diverged = false);
        if has_diverged {
            return Err(Diverged);
        }
        let era = part.lineage.era;
        let published = DecisionId { era, slot: part.published };
        // A new leader sends 0 until it has published something.
        if part.published > 0 && published > self.published {
            self.published = published;
            self.is_dirty = true;
        }
        let received = self.extend(part);
        if let Some(slot) = part.through
            && received >= part.offset.saturating_add(part.bytes.len() as u64)
        {
            self.complete(part.id, DecisionId { era, slot });
        }
        Ok(MirrorProgress { received, saved: self.saved })
    }

    /// Appends what is new in a part. Returns how many bytes of its mirror are here.
    fn extend(&mut self, part: &MirrorPart) -> u64 {
        let latest = self.incoming.as_ref().map(|(id, _)| *id).or(self.id);
        if Some(part.id) > latest {
            self.incoming = Some((part.id, Vec::new()));
        }
        let bytes = match &mut self.incoming {
            Some((id, bytes)) if *id == part.id => bytes,
            _ if self.id == Some(part.id) => &mut self.bytes,
            _ => return 0,
        };
        // A repeated part overlaps, and only its rest is new. A part after a gap adds nothing.
        let known = (bytes.len() as u64).checked_sub(part.offset);
        let new = known.and_then(|known| part.bytes.get(known as usize..));
        if let Some(new) = new.filter(|new| bytes.len() + new.len() <= MAX_MIRROR) {
            bytes.extend_from_slice(new);
        }
        bytes.len() as u64
    }

    /// Notes that the mirror `id` has every decision up to `through`.
    fn complete(&mut self, id: MirrorId, through: DecisionId) {
        if let Some((_, bytes)) = self.incoming.take_if(|(incoming, _)| *incoming == id) {
            assert!(Some(id) > self.id, "only a later mirror replaces one");
            self.bytes = bytes;
            self.id = Some(id);
            self.written = None;
            self.is_dirty = true;
        }
        if self.id == Some(id) && through > self.through {
            self.through = through;
            self.is_dirty = true;
        }
    }

    /// Whether [`Self::take_write`] has work.
    pub(super) fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    /// The next change of the file. Call [`Self::handle_written`] before asking again.
    pub(super) fn take_write(&mut self) -> Option<MirrorWrite> {
        if !std::mem::take(&mut self.is_dirty) {
            return None;
        }
        let written = self.written.replace(self.bytes.len());
        let start = written.unwrap_or(0);
        Some(MirrorWrite {
            is_new: written.is_none(),
            pieces: [(0, header(self.published)), (HEADER + start, self.bytes[start..].to_vec())],
            through: self.through,
        })
    }

    /// Counts the mirror as saved, for a server without a directory. Returns its last decision.
    pub(super) fn skip_file(&mut self) -> DecisionId {
        self.is_dirty = false;
        self.saved = self.through;
        self.saved
    }

    /// Takes the result of a write. A failed one counts as saved too: the cluster must not wait for a
    /// broken disk, and the mirror can still be read from memory.
    pub(super) fn handle_written(&mut self, write: &MirrorWrite, is_ok: bool) {
        assert!(write.through <= self.through, "the file is not ahead of the mirror");
        self.saved = write.through;
        // The file's contents are unknown, so the next write replaces all of it.
        if !is_ok {
            self.written = None;
        }
    }
}

fn header(published: DecisionId) -> Vec<u8> {
    let mut header =
        [&MAGIC[..], &published.era.to_le_bytes(), &published.slot.to_le_bytes()].concat();
    header.extend(crc32c(&header).to_le_bytes());
    header
}

fn read_header(bytes: &[u8]) -> Option<DecisionId> {
    let mut reader = Reader(bytes.strip_prefix(MAGIC)?);
    let published = DecisionId { era: reader.u32().ok()?, slot: reader.u64().ok()? };
    (header(published) == bytes).then_some(published)
}

impl MirrorWrite {
    /// Changes a file that is in memory.
    pub fn apply_to(&self, file: &mut Vec<u8>) {
        if self.is_new {
            file.clear();
        }
        for (offset, bytes) in &self.pieces {
            let end = offset + bytes.len();
            file.resize(file.len().max(end), 0);
            file[*offset..end].copy_from_slice(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::mirror::Lineage;

    use super::*;

    /// A part of the mirror that begins with slot `first`.
    fn part(first: u64, offset: u64, bytes: &[u8], through: Option<u64>) -> MirrorPart {
        MirrorPart {
            id: MirrorId { slot: first, ..MirrorId::default() },
            offset,
            bytes: bytes.to_vec(),
            through,
            published: first,
            lineage: Lineage::default(),
        }
    }

    fn save(mirror: &mut Mirror, file: &mut Vec<u8>) {
        let write = mirror.take_write().unwrap();
        write.apply_to(file);
        mirror.handle_written(&write, true);
    }

    #[test]
    fn repeated_late_and_early_parts_add_nothing_wrong() {
        let mut mirror = Mirror::default();
        let mut received = |part| mirror.handle_part(&part).unwrap().received;
        assert_eq!(received(part(5, 0, b"abc", None)), 3);
        assert_eq!(received(part(5, 1, b"bcde", Some(6))), 5);
        assert_eq!(received(part(5, 0, b"abc", None)), 5);
        assert_eq!(received(part(5, 7, b"h", Some(9))), 5, "behind a gap");
        assert_eq!(received(part(2, 0, b"old", Some(3))), 0);
        assert_eq!((mirror.page(0), mirror.through.slot), (&b"abcde"[..], 6));
    }

    #[test]
    fn a_mirror_stays_in_memory_and_in_its_file_until_the_next_is_complete() {
        let mut mirror = Mirror::default();
        let mut file = Vec::new();
        assert_eq!(mirror.handle_part(&part(5, 0, b"abc", Some(5))).unwrap().saved.slot, 0);
        save(&mut mirror, &mut file);
        assert_eq!(mirror.handle_part(&part(5, 3, b"de", Some(6))).unwrap().saved.slot, 5);
        save(&mut mirror, &mut file);

        let mut mirror = Mirror::from_file(&file);
        assert_eq!((mirror.page(0), mirror.published().slot), (&b"abcde"[..], 5));
        mirror.handle_part(&part(8, 0, b"x", None)).unwrap();
        save(&mut mirror, &mut file);
        assert_eq!((mirror.page(0), &file[HEADER..]), (&b"abcde"[..], &b"abcde"[..]));
        mirror.handle_part(&part(8, 1, b"y", Some(8))).unwrap();
        save(&mut mirror, &mut file);
        assert_eq!((mirror.page(0), &file[HEADER..]), (&b"xy"[..], &b"xy"[..]));
    }

    #[test]
    fn after_a_failed_write_the_file_is_written_anew() {
        let mut mirror = Mirror::default();
        mirror.handle_part(&part(5, 0, b"abc", Some(5))).unwrap();
        let failed = mirror.take_write().unwrap();
        mirror.handle_written(&failed, false);
        assert_eq!(mirror.handle_part(&part(5, 3, b"d", Some(6))).unwrap().saved.slot, 5);
        let mut file = b"whatever the failure has left of the file".to_vec();
        save(&mut mirror, &mut file);
        assert_eq!(&file[HEADER..], b"abcd");
    }

    #[test]
    fn the_header_is_pinned_and_a_damaged_one_keeps_the_bytes() {
        let mut file = header(DecisionId { era: 1, slot: 2 });
        assert_eq!(file[..20], *b"RKMIRROR\x01\0\0\0\x02\0\0\0\0\0\0\0");
        file.extend(b"abc");
        file[12] ^= 1;
        let mirror = Mirror::from_file(&file);
        assert_eq!((mirror.page(0), mirror.published()), (&b"abc"[..], DecisionId::default()));
    }
}
