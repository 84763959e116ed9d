//! The manifest: all of a snapshot but the bytes of its segments. `docs/format.md` describes it.
//!
//! A segment file holds entries of many tables, and some are stale. The manifest says which files
//! form each log, and which log holds each tablet from which position on. It has two lines:
//!
//! ```text
//!  {"blake3":"<hash of the second line>"}
//!  {"format":...,"tables":[...],"logs":[...]}
//! ```
//!
//! # Invariants
//! 1. The first line is the hash of the rest, and the rest is a JSON object with a `format`. This
//!    holds for every format, so a manifest that is too new is not taken for a damaged one.
//! 2. These types are the stored format, and none of them is a type of the protocol. Every later
//!    release reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use ramkeep_wire::access::{Access, Holder, Rights};
use ramkeep_wire::coordinator::{MappedTable, Tablet, TabletState};
use ramkeep_wire::eviction::EvictionPolicy;
use ramkeep_wire::indexes::{BY_KEY, Indexes, SortedBy};
use ramkeep_wire::limits::SEGMENT_SIZE;
use ramkeep_wire::{ClusterId, HashSeed, KeyHash, LogPosition, SegmentId, ServerId, TableId};
use serde::{Deserialize, Serialize};

use super::Error;
use super::FORMAT;
use super::layout::writer_of;
use super::staging::is_staging;
use crate::take::{Cut, LogId, MasterCut, SegmentName};

/// Maximum size of a manifest, in bytes: enough for four million segments.
pub(super) const MAX_MANIFEST: u64 = 1 << 30;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    format: u64,
    /// The cluster from which the snapshot was taken.
    pub cluster: Hex<16>,
    /// The instant, by the clock of the machine that took it. RFC 3339.
    pub time: String,
    hash_seed: Hex<16>,
    /// The grants on all tables.
    pub grants: Vec<Grant>,
    /// The blocked names of clients and operators.
    pub blocked_users: Vec<String>,
    /// The blocked names of servers.
    pub blocked_servers: Vec<String>,
    /// The tables, by id.
    pub tables: Vec<SavedTable>,
    /// The staging tables of unfinished restores. They are not restored, but a transaction on other
    /// tables may have its decision in one of them (rule `snapshot-whole-transactions`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    left_out: Vec<SavedTable>,
    /// The logs of the tablets' owners.
    pub logs: Vec<SavedLog>,
}

/// The rights of one client, or of all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The client; `None`: every client.
    pub user: Option<String>,
    /// The rights, stored as text such as `read,write`.
    #[serde(with = "words")]
    pub rights: Rights,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedTable {
    /// The id by which log entries name the table.
    pub id: u32,
    pub name: String,
    /// The bytes of keys and values that it may hold.
    pub quota: Option<u64>,
    #[serde(default, skip_serializing_if = "EvictionPolicy::is_none")]
    pub eviction: EvictionPolicy,
    /// The grants on this table alone.
    pub grants: Vec<Grant>,
    #[serde(default)]
    pub ordered: bool,
    #[serde(default)]
    pub indexes: Vec<SavedIndex>,
    /// Whether it is kept on one master with the other such tables.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub together: bool,
    /// Whether it is spread on request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spread: bool,
    tablets: Vec<SavedTablet>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedIndex {
    pub name: String,
    /// The field that it sorts by.
    pub field: String,
    /// Whether a string that holds a number counts as that number.
    pub numeric: bool,
}

impl SavedIndex {
    fn of(name: &str, by: &SortedBy) -> Option<Self> {
        match by {
            SortedBy::Key => None,
            SortedBy::Field { name: field, is_numeric } => {
                Some(Self { name: name.to_owned(), field: field.clone(), numeric: *is_numeric })
            }
        }
    }
}

/// A range of hashes, and the part of a log that has its objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SavedTablet {
    first: u64,
    last: u64,
    master: u64,
    takeover: u64,
}

/// A master's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedLog {
    master: u64,
    segments: Vec<SavedSegment>,
}

/// A segment and its file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct SavedSegment {
    pub(super) file: String,
    pub(super) bytes: u64,
    pub(super) blake3: Hex<32>,
    log: Hex<16>,
    id: u64,
}

/// Bytes that are stored as hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Hex<const N: usize>(pub [u8; N]);

impl Manifest {
    /// Builds the manifest of a cut. `files` must have every segment of it.
    pub(super) fn new(
        cut: &Cut,
        time: SystemTime,
        files: &BTreeMap<SegmentName, SavedSegment>,
    ) -> Self {
        let mut grants = BTreeMap::<_, Vec<_>>::new();
        for (scope, rights) in cut.access.iter() {
            let user = scope.user.clone();
            let of_table = grants.entry(scope.table).or_default();
            of_table.push(Grant { user, rights });
        }
        let mut blocked_users = Vec::new();
        let mut blocked_servers = Vec::new();
        for who in cut.access.blocked().iter().cloned() {
            match who {
                Holder::User(name) => blocked_users.push(name),
                Holder::Server(name) => blocked_servers.push(name),
            }
        }
        let tablet = |tablet: &Tablet| SavedTablet {
            first: tablet.first.0,
            last: tablet.last.0,
            master: tablet.owner.0,
            takeover: tablet.takeover.0,
        };
        let table = |table: &MappedTable| SavedTable {
            id: table.table.0,
            name: table.name.clone(),
            quota: cut.access.quota(table.table),
            eviction: cut.access.eviction(table.table),
            grants: grants.remove(&Some(table.table)).unwrap_or_default(),
            ordered: cut.indexes.get(table.table, BY_KEY).is_some(),
            indexes: cut
                .indexes
                .of(table.table)
                .filter_map(|(name, by)| SavedIndex::of(name, by))
                .collect(),
            together: cut.together.contains(&table.name),
            spread: cut.spread.contains(&table.table),
            tablets: table.tablets.iter().map(tablet).collect(),
        };
        let log = |log: &MasterCut| SavedLog {
            master: log.master.0,
            segments: Vec::from_iter(log.segments.iter().map(|name| files[name].clone())),
        };
        let tables = cut.tables.iter().map(table);
        let (left_out, tables) = tables.partition(|table| is_staging(&table.name));
        Self {
            format: FORMAT,
            cluster: Hex(cut.cluster.0),
            time: ramkeep_time_text::format_rfc3339_millis(time),
            hash_seed: Hex(cut.hash_seed.0),
            tables,
            left_out,
            logs: cut.masters.iter().map(log).collect(),
            grants: grants.remove(&None).unwrap_or_default(),
            blocked_users,
            blocked_servers,
        }
    }

    /// The cut, as far as the reader of its objects needs it: without rights, quotas and indexes.
    pub(super) fn cut(&self) -> Cut {
        let table = |table: &SavedTable| MappedTable {
            table: TableId(table.id),
            name: table.name.clone(),
            tablets: Vec::from_iter(table.tablets.iter().map(|tablet| Tablet {
                table: TableId(table.id),
                first: KeyHash(tablet.first),
                last: KeyHash(tablet.last),
                owner: ServerId(tablet.master),
                takeover: LogPosition(tablet.takeover),
                state: TabletState::Normal,
            })),
        };
        let log = |log: &SavedLog| MasterCut {
            master: ServerId(log.master),
            segments: log.segments.iter().map(SavedSegment::name).collect(),
        };
        // The reader needs the tables that are left out too, for the records of transactions.
        let mut tables = Vec::from_iter(self.tables.iter().chain(&self.left_out).map(table));
        tables.sort_by_key(|table| table.table);
        Cut {
            cluster: ClusterId(self.cluster.0),
            hash_seed: HashSeed(self.hash_seed.0),
            tables,
            access: Access::default(),
            indexes: Indexes::default(),
            together: BTreeSet::new(),
            spread: BTreeSet::new(),
            masters: self.logs.iter().map(log).collect(),
        }
    }

    /// The tables that a restore of all tables makes. A stored manifest may list unfinished ones too.
    pub fn finished_tables(&self) -> impl Iterator<Item = &SavedTable> {
        self.tables.iter().filter(|table| !is_staging(&table.name))
    }

    #[must_use]
    pub fn has_table(&self, name: &str) -> bool {
        self.tables.iter().any(|table| table.name == name)
    }

    pub(super) fn segments(&self) -> impl Iterator<Item = &SavedSegment> {
        self.logs.iter().flat_map(|log| &log.segments)
    }

    /// The bytes of its segments, shared ones included.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.segments().map(|segment| segment.bytes).sum()
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut rest = serde_json::to_vec(self).expect("a manifest has no type that JSON refuses");
        rest.push(b'\n');
        [first_line(&rest).as_bytes(), &rest].concat()
    }

    /// Verifies and parses a manifest. `file` names it in errors.
    pub(super) fn decode(bytes: &[u8], file: &str) -> Result<Self, Error> {
        #[derive(Deserialize)]
        struct AnyFormat {
            format: u64,
        }
        let parts = bytes.split_at_checked(first_line(b"").len());
        let parts = parts.filter(|(first, rest)| *first == first_line(rest).as_bytes());
        let (_, rest) = parts.ok_or_else(|| Error::damaged(file, "does not match its hash"))?;
        let unreadable = |why| Error::damaged(file, format_args!("is not a manifest: {why}"));
        // The format is read alone first, because a newer manifest may not parse as `Self`
        // (invariant 1).
        let AnyFormat { format } = serde_json::from_slice(rest).map_err(unreadable)?;
        if format > FORMAT {
            let file = file.to_owned();
            return Err(Error::TooNew { file, format });
        }
        let manifest: Self = serde_json::from_slice(rest).map_err(unreadable)?;
        // Anyone can compute the hash, so it does not vouch for the contents. A manifest must not
        // lead a reader to other paths, or to a file of any size.
        let is_segment = |saved: &SavedSegment| {
            writer_of(&saved.file).is_some() && saved.bytes <= SEGMENT_SIZE as u64
        };
        if !manifest.segments().all(is_segment) {
            return Err(Error::damaged(file, "names a file that is not a segment"));
        }
        Ok(manifest)
    }
}

fn first_line(rest: &[u8]) -> String {
    format!("{{\"blake3\":\"{}\"}}\n", blake3::hash(rest))
}

impl SavedSegment {
    pub(super) fn new(name: SegmentName, file: String, hash: blake3::Hash) -> Self {
        Self {
            file,
            bytes: name.length.into(),
            blake3: Hex(hash.into()),
            log: Hex(name.log.0),
            id: name.segment.0,
        }
    }

    pub(super) fn name(&self) -> SegmentName {
        SegmentName {
            log: LogId(self.log.0),
            segment: SegmentId(self.id),
            // At most `SEGMENT_SIZE`.
            length: self.bytes as u32,
        }
    }
}

impl<const N: usize> std::fmt::Display for Hex<N> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl<const N: usize> From<Hex<N>> for String {
    fn from(hex: Hex<N>) -> Self {
        hex.to_string()
    }
}

impl<const N: usize> TryFrom<String> for Hex<N> {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let byte = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
        let bytes: Option<Vec<u8>> = (0..text.len()).step_by(2).map(byte).collect();
        let bytes = bytes.and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or_else(|| format!("expected {N} bytes in hexadecimal"))
    }
}

mod words {
    use ramkeep_wire::access::Rights;
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(rights: &Rights, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(rights)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Rights, D::Error> {
        String::deserialize(from)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::layout::{RunId, segment_path};

    fn manifest(file: String) -> Manifest {
        let log = LogId([3; 16]);
        let segment = SegmentId(4);
        let length = 5;
        let name = SegmentName { log, segment, length };
        let table = |(id, name): (u32, &str)| MappedTable {
            table: TableId(id),
            name: name.to_owned(),
            tablets: Vec::new(),
        };
        let cut = Cut {
            cluster: ClusterId([1; 16]),
            hash_seed: HashSeed([2; 16]),
            tables: [(1, ".restoring-000000010000-t"), (2, "t")].map(table).into(),
            access: Access::default(),
            indexes: Indexes::default(),
            together: BTreeSet::new(),
            spread: BTreeSet::new(),
            masters: vec![MasterCut { master: ServerId(1), segments: vec![name] }],
        };
        let files = [(name, SavedSegment::new(name, file, blake3::hash(b"")))];
        let manifest = Manifest::new(&cut, SystemTime::UNIX_EPOCH, &files.into());
        assert_eq!(manifest.cut(), cut);
        manifest
    }

    fn is_damaged(bytes: &[u8]) -> bool {
        matches!(Manifest::decode(bytes, "m"), Err(Error::Damaged { .. }))
    }

    #[test]
    fn every_changed_bit_and_every_other_length_is_damage() {
        let manifest = manifest(segment_path(&RunId::after(None).unwrap(), 1, 4));
        let bytes = manifest.encode();
        assert_eq!(Manifest::decode(&bytes, "m"), Ok(manifest));
        for bit in 0..8 * bytes.len() {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(is_damaged(&changed), "bit {bit}");
        }
        assert!((0..bytes.len()).all(|length| is_damaged(&bytes[..length])));
        assert!(is_damaged(&[&bytes[..], b"\n"].concat()));
    }

    #[test]
    fn the_tables_of_a_restore_are_left_out() {
        let manifest = manifest(segment_path(&RunId::after(None).unwrap(), 1, 4));
        let names = Vec::from_iter(manifest.tables.iter().map(|table| &table.name));
        assert_eq!(names, ["t"]);
    }

    #[test]
    fn a_later_format_is_too_new_whatever_else_it_has() {
        let rest = br#"{"logs":7,"format":2}"#;
        let decoded = Manifest::decode(&[first_line(rest).as_bytes(), rest].concat(), "m");
        assert!(matches!(decoded, Err(Error::TooNew { format: 2, .. })));
    }

    #[test]
    fn a_manifest_names_no_file_outside_its_place() {
        assert!(is_damaged(&manifest("segments/../../x".into()).encode()));
    }
}
