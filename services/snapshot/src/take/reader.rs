//! Finds the live objects in the segments of one master's cut, in two passes and without a cluster.
//!
//! A log also holds overwritten and removed objects, and the cleaner moves entries. So only the
//! whole log shows whether an entry is live. [`Survey`] finds the newest entry of each key, and
//! [`LiveObjects`] then reads only those:
//!
//! ```text
//!  segment 1    a, version 3    b, version 4
//!  segment 65   a, version 5    tombstone of b, version 4
//!  live         a in 65
//! ```
//!
//! # Invariants
//! 1. An entry counts only if the master owned its tablet, and it follows the takeover
//!    (rule `ignore-entries-before-takeover`).
//! 2. Of a key's entries the highest version wins, and a tombstone wins a tie. So the order of the
//!    segments does not matter.
//! 3. Memory grows with the keys in the log, not with the values.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::coordinator::Tablet;
use ramkeep_wire::entry::{self, Entry, Object};
use ramkeep_wire::limits::SEGMENT_SIZE;
use ramkeep_wire::segment::{SegmentError, entries};
use ramkeep_wire::transaction::{Participant, RecordKind};
use ramkeep_wire::{KeyHash, KeyHasher, LogPosition, SegmentId, ServerId, TableId, Version};

use super::cut::{Cut, MasterCut, SegmentName};
use super::records::{LocatedEntry, SavedRecord};

/// Why segments cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The bytes are too few or too many.
    #[error("segment {segment} has {found} bytes instead of {expected}")]
    Length {
        segment: SegmentId,
        /// The length in its name.
        expected: u32,
        /// The length of the bytes.
        found: usize,
    },
    /// An entry is damaged, or the bytes are another segment's.
    #[error("segment {0}: {1}")]
    Damaged(SegmentId, SegmentError),
    /// The segment is not in the master's cut, or was read before.
    #[error("segment {0} is not among the segments that are left to read")]
    Unexpected(SegmentId),
    /// The first pass has left out a segment.
    #[error("segment {0} was not read")]
    Missing(SegmentId),
}

/// Checks that `bytes` are the named segment of `master`, and that all entries match their checksums.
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
    Err(ReadError::Length { segment: name.segment, expected: name.length, found: bytes.len() })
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
    for result in all {
        let (offset, entry) = result.map_err(damaged)?;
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

/// The version and the value of a record. A tombstone has no value.
type NewestRecord = (Version, Option<Vec<u8>>);

/// The bytes of an object's key and value, and those that a master's account charges for it.
fn sizes(key_len: usize, value_len: usize, has_deadline: bool) -> [u64; 2] {
    let entry_len =
        entry::object_len(key_len, value_len) + usize::from(has_deadline) * entry::OPTIONAL_LEN;
    [key_len + value_len, entry_len.max(entry::tombstone_len(key_len))].map(|bytes| bytes as u64)
}

/// The first pass: sees every segment of one master once, in any order.
#[derive(Debug)]
pub struct Survey {
    master: ServerId,
    hasher: KeyHasher,
    /// The master's tablets, by table and hash.
    tablets: Vec<Tablet>,
    wanted: BTreeSet<TableId>,
    /// The locks and commit records of all tables.
    records: BTreeMap<(Participant, RecordKind), NewestRecord>,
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
        let own = all.filter(|tablet| tablet.owner == master.master);
        let mut tablets: Vec<Tablet> = own.copied().collect();
        tablets.sort_by_key(|tablet| (tablet.table, tablet.first));
        Self {
            master: master.master,
            hasher: KeyHasher::new(cut.hash_seed),
            wanted: tablets
                .iter()
                .map(|tablet| tablet.table)
                .filter(|table| wanted(*table))
                .collect(),
            tablets,
            records: BTreeMap::new(),
            left: master.segments.iter().copied().collect(),
            seen: BTreeMap::new(),
            keys: BTreeMap::new(),
            safe_version: Version(1),
        }
    }

    /// Whether the master has a tablet of a wanted table. If not, its segments are needed only to settle
    /// the transactions of others.
    #[must_use]
    pub fn has_tablets(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// Reads one segment.
    ///
    /// # Errors
    /// If the segment is damaged, not in the cut, or read before. The survey is of no use then.
    pub fn read(&mut self, name: &SegmentName, bytes: &[u8]) -> Result<(), ReadError> {
        if !self.left.contains(name) {
            return Err(ReadError::Unexpected(name.segment));
        }
        visit(self.master, name, bytes, |offset, entry| {
            // A segment is shorter than 16 MiB.
            self.record(LogPosition::new(name.segment, offset as u32), &entry);
        })?;
        self.left.remove(name);
        self.seen.insert(name.segment, *name);
        Ok(())
    }

    fn record(&mut self, position: LogPosition, entry: &Entry<'_>) {
        planted::hook!(READER_IGNORES_TOMBSTONES if matches!(entry, Entry::Tombstone(_)) => return);
        let (table, key, version, object) = match entry {
            Entry::Object(object) => (object.table, object.key, object.version, Some(object)),
            Entry::Tombstone(removal) => (removal.table, removal.key, removal.version, None),
            Entry::SafeVersion(version) => {
                return self.safe_version = self.safe_version.max(*version);
            }
            Entry::Completion(_)
            | Entry::SegmentHeader(_)
            | Entry::Digest(_)
            | Entry::Active(_) => return,
        };
        // Before any entry is skipped, because removed and moved keys have used versions too.
        let above = Version(version.0.saturating_add(1));
        self.safe_version = self.safe_version.max(above);
        let hash = self.hasher.hash(table, key);
        let Some(tablet) = self.tablet_of(table.base(), hash) else {
            return;
        };
        // The master may have owned the tablet once before. Entries of that time are stale.
        let is_stale = position < tablet.takeover;
        planted::hook!(READER_IGNORES_TAKEOVER => let is_stale = false);
        if is_stale {
            return;
        }
        // Kept for unwanted tables too, because a transaction can span tables.
        if table.is_shadow()
            && let Some(id) = Participant::of_key(table, key)
        {
            let known = self.records.entry(id).or_default();
            if version > known.0 || (version == known.0 && object.is_none()) {
                *known = (version, object.map(|object| object.value.to_vec()));
            }
        }
        if !self.wanted.contains(&table) {
            return;
        }
        let found = NewestEntry {
            version,
            at: object.map(|_| position),
            // A value has at most 1 MiB.
            value_len: object.map_or(0, |object| object.value.len() as u32),
            has_deadline: object.is_some_and(|object| object.expiry.is_some()),
        };
        let known = self.keys.entry((hash, table, key.into())).or_insert(found);
        if version > known.version || (version == known.version && object.is_none()) {
            *known = found;
        }
    }

    fn tablet_of(&self, table: TableId, hash: KeyHash) -> Option<&Tablet> {
        let at = self.tablets.partition_point(|tablet| (tablet.table, tablet.last) < (table, hash));
        self.tablets.get(at).filter(|tablet| tablet.table == table && tablet.first <= hash)
    }

    /// Ends the pass, and forgets the keys.
    ///
    /// # Errors
    /// If a segment was not read.
    pub fn finish(self) -> Result<LiveObjects, ReadError> {
        if let Some(missing) = self.left.first() {
            return Err(ReadError::Missing(missing.segment));
        }
        let mut live = LiveObjects {
            offsets: BTreeMap::new(),
            sizes: [0; 2],
            safe_version: self.safe_version,
            records: self
                .records
                .iter()
                .filter_map(|(&(participant, kind), newest)| self.saved(participant, kind, newest))
                .collect(),
            committed: Vec::new(),
        };
        for ((.., key), newest) in &self.keys {
            if let Some(object) = self.located(key, newest) {
                live.sizes = [0, 1].map(|at| live.sizes[at] + object.sizes[at]);
                let offsets = live.offsets.entry(object.segment).or_default();
                offsets.push(object.offset);
            }
        }
        live.offsets.values_mut().for_each(|positions| positions.sort_unstable());
        Ok(live)
    }

    fn located(&self, key: &[u8], newest: &NewestEntry) -> Option<LocatedEntry> {
        newest.at.map(|at| LocatedEntry {
            version: newest.version,
            segment: self.seen[&at.segment()],
            offset: at.offset(),
            sizes: sizes(key.len(), newest.value_len as usize, newest.has_deadline),
        })
    }

    fn saved(
        &self,
        participant: Participant,
        kind: RecordKind,
        newest: &NewestRecord,
    ) -> Option<SavedRecord> {
        let (version, value) = newest;
        let mut record = SavedRecord {
            participant,
            kind,
            version: *version,
            value: value.clone()?,
            is_wanted: self.wanted.contains(&participant.table),
            object: None,
        };
        record.object = record.lock().and_then(|lock| {
            let newest = self.keys.get(&(participant.hash, participant.table, lock.key.into()))?;
            self.located(lock.key, newest)
        });
        Some(record)
    }
}

/// The second pass: where the live objects are. Objects that are past their deadline count as live.
#[derive(Clone, Debug)]
pub struct LiveObjects {
    offsets: BTreeMap<SegmentName, Vec<u32>>,
    /// The sums of [`sizes`].
    sizes: [u64; 2],
    safe_version: Version,
    /// The transaction records that are not settled yet.
    pub(super) records: Vec<SavedRecord>,
    /// The locks whose commits write an object.
    committed: Vec<SavedRecord>,
}

impl LiveObjects {
    /// The segments that have live objects.
    pub fn segments(&self) -> impl Iterator<Item = &SegmentName> {
        self.offsets.keys()
    }

    /// The number of live objects.
    #[must_use]
    pub fn count(&self) -> u64 {
        (self.offsets.values().map(Vec::len).sum::<usize>() + self.committed.len()) as u64
    }

    /// The objects that are in no segment, because [`settle`](super::settle) has committed them.
    pub fn committed(&self) -> impl Iterator<Item = Object<'_>> {
        self.committed.iter().filter_map(SavedRecord::written)
    }

    /// Applies the change of a lock.
    pub(super) fn commit(&mut self, lock: SavedRecord) {
        if let Some(old) = lock.object {
            self.sizes = [0, 1].map(|at| self.sizes[at] - old.sizes[at]);
            let offsets = self.offsets.entry(old.segment).or_default();
            offsets.retain(|offset| *offset != old.offset);
        }
        if let Some(new) = lock.written() {
            let more = sizes(new.key.len(), new.value.len(), new.expiry.is_some());
            self.sizes = [0, 1].map(|at| self.sizes[at] + more[at]);
            self.safe_version = self.safe_version.max(new.version.next());
            self.committed.push(lock);
        }
    }

    /// Bytes of their keys and values.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.sizes[0]
    }

    /// Bytes that a master's account charges for them.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.sizes[1]
    }

    /// A version above all that the master had used, also for removed objects and other tables.
    #[must_use]
    pub fn safe_version(&self) -> Version {
        self.safe_version
    }

    /// The live objects of one segment, in the order written.
    ///
    /// # Errors
    /// If an entry does not match its checksum, or the bytes are not those of the first pass.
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
