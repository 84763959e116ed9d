//! Finds the live objects in the segments of one master's cut, in two passes and without a cluster.
//!
//! # Invariants
//! 1. An entry counts only if the master owned its tablet, and it follows the takeover (SAFETY 20).
//! 2. Of a key's entries the highest version wins, and a tombstone wins a tie. So the order of the
//!    segments does not matter.
//! 3. Memory grows with the keys in the log, not with the values.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::coordinator::Tablet;
use ramkeep_wire::entry::{self, Entry, Object};
use ramkeep_wire::limits::SEGMENT_SIZE;
use ramkeep_wire::segment::{SegmentError, entries};
use ramkeep_wire::{KeyHash, KeyHasher, LogPosition, SegmentId, ServerId, TableId, Version};

use super::cut::{Cut, MasterCut, SegmentName};
use crate::mutants;

/// Why segments cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The bytes are too few or too many.
    #[error("{segment:?} has {found} bytes instead of {expected}")]
    Length {
        /// The segment.
        segment: SegmentId,
        /// The length in its name.
        expected: u32,
        /// The length of the bytes.
        found: usize,
    },
    /// An entry is damaged, or the bytes are another segment's.
    #[error("{0:?}: {1}")]
    Damaged(SegmentId, SegmentError),
    /// The segment is not in the master's cut, or was read before.
    #[error("{0:?} is not among the segments that are left to read")]
    Unexpected(SegmentId),
    /// The first pass has left out a segment.
    #[error("{0:?} was not read")]
    Missing(SegmentId),
}

/// Checks that `bytes` are the named segment of `master`, and that all entries fit their checksums.
///
/// # Errors
/// If they are not.
pub fn check_segment(master: ServerId, name: &SegmentName, bytes: &[u8]) -> Result<(), ReadError> {
    visit(master, name, bytes, |_, _| {})
}

fn check_length(name: &SegmentName, bytes: &[u8]) -> Result<(), ReadError> {
    if bytes.len() == name.length as usize {
        return Ok(());
    }
    Err(ReadError::Length {
        segment: name.segment,
        expected: name.length,
        found: bytes.len(),
    })
}

fn visit<'a>(
    master: ServerId,
    name: &SegmentName,
    bytes: &'a [u8],
    mut visitor: impl FnMut(usize, Entry<'a>),
) -> Result<(), ReadError> {
    check_length(name, bytes)?;
    let damaged = |error| ReadError::Damaged(name.segment, error);
    let mut all = entries(bytes);
    let first = all.next().transpose().map_err(damaged)?;
    let is_own = matches!(first, Some((_, Entry::SegmentHeader(header)))
        if header.master == master && header.segment == name.segment);
    if !is_own || name.segment >= SegmentId::END || bytes.len() > SEGMENT_SIZE {
        return Err(damaged(SegmentError::Header));
    }
    for one in all {
        let (offset, entry) = one.map_err(damaged)?;
        visitor(offset, entry);
    }
    Ok(())
}

/// The newest entry of a key.
#[derive(Clone, Copy, Debug)]
struct NewestEntry {
    version: Version,
    /// Where the object is; `None` for a tombstone.
    at: Option<LogPosition>,
    /// Bytes of the value.
    value_len: u32,
    has_deadline: bool,
}

/// The first pass: sees every segment of one master once, in any order.
#[derive(Debug)]
pub struct Survey {
    master: ServerId,
    hasher: KeyHasher,
    /// The wanted tablets, by table and hash.
    tablets: Vec<Tablet>,
    left: BTreeSet<SegmentName>,
    seen: BTreeMap<SegmentId, SegmentName>,
    /// The hash comes first, so that few comparisons read a key.
    keys: BTreeMap<(KeyHash, TableId, Box<[u8]>), NewestEntry>,
    safe_version: Version,
}

impl Survey {
    /// Looks for the objects of `master` in the tables that are `wanted`.
    #[must_use]
    pub fn new(cut: &Cut, master: &MasterCut, wanted: impl Fn(TableId) -> bool) -> Self {
        let all = cut.tables.iter().flat_map(|table| &table.tablets);
        let own = all.filter(|tablet| tablet.owner == master.master && wanted(tablet.table));
        let mut tablets: Vec<Tablet> = own.copied().collect();
        tablets.sort_by_key(|tablet| (tablet.table, tablet.first));
        Self {
            master: master.master,
            hasher: KeyHasher::new(cut.hash_seed),
            tablets,
            left: master.segments.iter().copied().collect(),
            seen: BTreeMap::new(),
            keys: BTreeMap::new(),
            safe_version: Version(1),
        }
    }

    /// Whether the master has a tablet of a wanted table. If not, its segments need not be read.
    #[must_use]
    pub fn has_tablets(&self) -> bool {
        !self.tablets.is_empty()
    }

    /// Reads one segment.
    ///
    /// # Errors
    /// If the segment is damaged or not due. The survey is of no use then.
    pub fn read(&mut self, name: &SegmentName, bytes: &[u8]) -> Result<(), ReadError> {
        if !self.left.contains(name) {
            return Err(ReadError::Unexpected(name.segment));
        }
        visit(self.master, name, bytes, |offset, entry| {
            // A segment is shorter than 16 MiB.
            self.note(LogPosition::new(name.segment, offset as u32), &entry);
        })?;
        self.left.remove(name);
        self.seen.insert(name.segment, *name);
        Ok(())
    }

    fn note(&mut self, position: LogPosition, entry: &Entry<'_>) {
        let (table, key, version, object) = match entry {
            Entry::Object(one) => (one.table, one.key, one.version, Some(one)),
            Entry::Tombstone(_) if mutants::READER_IGNORES_TOMBSTONES.is_planted() => return,
            Entry::Tombstone(one) => (one.table, one.key, one.version, None),
            Entry::SafeVersion(version) => {
                return self.safe_version = self.safe_version.max(*version);
            }
            Entry::Completion(_)
            | Entry::SegmentHeader(_)
            | Entry::Digest(_)
            | Entry::Active(_) => return,
        };
        let above = Version(version.0.saturating_add(1));
        self.safe_version = self.safe_version.max(above);
        let hash = self.hasher.hash(table, key);
        let Some(tablet) = self.tablet_of(table, hash) else {
            return;
        };
        if position < tablet.takeover && !mutants::READER_IGNORES_TAKEOVER.is_planted() {
            return;
        }
        let found = NewestEntry {
            version,
            at: object.map(|_| position),
            // A value has at most 1 MiB.
            value_len: object.map_or(0, |one| one.value.len() as u32),
            has_deadline: object.is_some_and(|one| one.expiry.is_some()),
        };
        let known = self.keys.entry((hash, table, key.into())).or_insert(found);
        if version > known.version || (version == known.version && object.is_none()) {
            *known = found;
        }
    }

    fn tablet_of(&self, table: TableId, hash: KeyHash) -> Option<&Tablet> {
        let at = (self.tablets).partition_point(|one| (one.table, one.last) < (table, hash));
        (self.tablets.get(at)).filter(|one| one.table == table && one.first <= hash)
    }

    /// Ends the pass, and forgets the keys.
    ///
    /// # Errors
    /// If a segment was not read.
    pub fn finish(self) -> Result<LiveObjects, ReadError> {
        if let Some(missing) = self.left.first() {
            return Err(ReadError::Missing(missing.segment));
        }
        let mut offsets: BTreeMap<SegmentName, Vec<u32>> = BTreeMap::new();
        let (mut bytes, mut log_bytes) = (0, 0);
        for ((.., key), newest) in self.keys {
            let Some(at) = newest.at else { continue };
            let value_len = newest.value_len as usize;
            let deadline = usize::from(newest.has_deadline) * entry::OPTIONAL_LEN;
            let entry_len = entry::object_len(key.len(), value_len) + deadline;
            bytes += (key.len() + value_len) as u64;
            log_bytes += entry_len.max(entry::tombstone_len(key.len())) as u64;
            let name = self.seen[&at.segment()];
            offsets.entry(name).or_default().push(at.offset());
        }
        offsets.values_mut().for_each(|some| some.sort_unstable());
        Ok(LiveObjects {
            offsets,
            bytes,
            log_bytes,
            safe_version: self.safe_version,
        })
    }
}

/// The second pass: where the live objects are. Objects that are past their deadline count as live.
#[derive(Clone, Debug)]
pub struct LiveObjects {
    offsets: BTreeMap<SegmentName, Vec<u32>>,
    bytes: u64,
    log_bytes: u64,
    safe_version: Version,
}

impl LiveObjects {
    /// The segments that have live objects.
    pub fn segments(&self) -> impl Iterator<Item = &SegmentName> {
        self.offsets.keys()
    }

    /// The number of live objects.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.offsets.values().map(|some| some.len() as u64).sum()
    }

    /// Bytes of their keys and values.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Bytes that a master's account charges for them.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.log_bytes
    }

    /// A version above all that the master had used, also for removed objects and other tables.
    #[must_use]
    pub fn safe_version(&self) -> Version {
        self.safe_version
    }

    /// The live objects of one segment, in the order written.
    ///
    /// # Errors
    /// If an entry does not fit its checksum, or the bytes are not those of the first pass.
    pub fn read<'a>(
        &self,
        name: &SegmentName,
        bytes: &'a [u8],
    ) -> Result<Vec<Object<'a>>, ReadError> {
        check_length(name, bytes)?;
        let object = |offset: &u32| {
            let offset = *offset as usize;
            let error = match entry::read(&bytes[offset..]) {
                Ok((Entry::Object(object), _)) => return Ok(object),
                Ok(_) => SegmentError::Header,
                Err(error) => SegmentError::Entry { offset, error },
            };
            Err(ReadError::Damaged(name.segment, error))
        };
        let offsets = self.offsets.get(name).map_or(&[][..], Vec::as_slice);
        offsets.iter().map(object).collect()
    }
}
