//! Choosing the end of a dead master's log from what backups hold: the safety rules for the end of the log as a pure
//! function, written down independently of any role so that it can check them.
//!
//! # Invariants
//! 1. A replica counts only if its certificate, header and entries are valid.
//! 2. An open replica counts only at an epoch that is at least the recorded one, and not below the
//!    floor.
//! 3. An open replica from before a reboot of its machine never counts: old pages may have come
//!    back.
//! 4. Among equally valid replicas the shortest is taken: if it is enough, every choice is. If a
//!    replica may have been rolled back, the longest is taken, open or closed, as in a real
//!    recovery.
//! 5. The adopted segments of a digest count only while the coordinators have that adoption. They are
//!    verified under the name and key of the master that wrote them (rule `adopted-keeps-its-origin`).

use std::collections::BTreeMap;

use ramkeep_wire::backup::ReplicaInfo;
use ramkeep_wire::certificate::Claim;
use ramkeep_wire::entry::{DigestItem, Entry};
use ramkeep_wire::segment::{UnverifiedSegment, VerifiedSegment};
use ramkeep_wire::standby::AdoptedLog;
use ramkeep_wire::{CertificateKey, ClusterId, ReplicationEpoch, SegmentId, SegmentKind, ServerId};

/// What the coordinator has recorded of a master.
#[derive(Clone, Debug)]
pub struct MasterRecord {
    pub cluster: ClusterId,
    pub master: ServerId,
    pub key: CertificateKey,
    /// Below this no open replica counts (rule `ignore-heads-below-floor`).
    pub floor: Option<(SegmentId, ReplicationEpoch)>,
    /// Replication epochs recorded for its heads.
    pub epochs: BTreeMap<SegmentId, ReplicationEpoch>,
    /// The log whose segments it has adopted.
    pub adopted: Option<AdoptedLog>,
}

/// Which replica of the last head is the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndChoice {
    /// The shortest open replica: the worst case.
    Shortest,
    /// The longest replica, open or closed.
    Longest,
}

/// A replica as found on a backup.
#[derive(Clone, Copy, Debug)]
pub struct FoundReplica<'a> {
    /// The backup that holds the replica.
    pub backup: ServerId,
    /// The metadata that the backup reports.
    pub info: ReplicaInfo,
    /// Its machine has booted since it was written (rule `distrust-frames-after-reboot`).
    pub before_reboot: bool,
    /// The bytes of the replica.
    pub contents: &'a [u8],
}

/// Why the log cannot be recovered from these replicas.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unrecoverable {
    /// No open head counts.
    #[error("no valid replica of an open head was found")]
    NoHead,
    /// The head has no digest.
    #[error("{0:?} has no digest")]
    NoDigest(SegmentId),
    /// The digest names a segment that has no valid closed replica.
    #[error("{segment:?}, which the digest of {head:?} names with length {length}, was not found")]
    Missing {
        /// The head that holds the digest.
        head: SegmentId,
        segment: SegmentId,
        /// How long it was.
        length: u32,
    },
}

/// The log up to its end, oldest segment first; the last is the head.
#[derive(Clone, Debug)]
pub struct VerifiedLog<'a> {
    pub segments: Vec<VerifiedSegment<'a>>,
    /// The segments that it has adopted, under their original ids.
    pub adopted: Vec<VerifiedSegment<'a>>,
    /// The replicas that a certificate, header or entry proved wrong.
    pub bad: Vec<(ServerId, SegmentId)>,
}

struct Head<'a> {
    segment: VerifiedSegment<'a>,
    active: bool,
    digest: Option<Vec<DigestItem>>,
}

/// Finds the log's end and collects the segments that its digest names.
pub fn log_end<'a>(
    record: &MasterRecord,
    found: &[FoundReplica<'a>],
    choice: EndChoice,
) -> Result<VerifiedLog<'a>, Unrecoverable> {
    let mut bad = Vec::new();
    let mut heads: BTreeMap<SegmentId, Head<'a>> = BTreeMap::new();
    let is_head = |f: &&FoundReplica<'_>| !f.before_reboot && record.accepts_head(&f.info);
    for replica in found.iter().filter(is_head) {
        let Some(segment) = verified(record, replica) else {
            bad.push((replica.backup, replica.info.segment));
            continue;
        };
        keep(&mut heads, segment, choice);
    }
    let end = heads
        .iter()
        .rev()
        .find(|(_, head)| head.active)
        .or_else(|| heads.iter().next())
        .map(|(id, _)| *id)
        .ok_or(Unrecoverable::NoHead)?;
    // A head that was closed shows that all open replicas before it are stale.
    let closed = found.iter().filter(|f| {
        f.info.segment > end
            && is_closed(record, f, f.info.segment)
            && verified(record, f).is_some()
    });
    let end = closed
        .filter_map(|f| heads.range(f.info.segment..).next())
        .map(|(id, _)| *id)
        .max()
        .unwrap_or(end);
    if choice == EndChoice::Longest {
        for replica in found.iter().filter(|f| is_closed(record, f, end)) {
            match verified(record, replica) {
                Some(segment) => keep(&mut heads, segment, choice),
                None => bad.push((replica.backup, end)),
            }
        }
    }
    let head = heads.remove(&end).ok_or(Unrecoverable::NoHead)?;
    let digest = head.digest.ok_or(Unrecoverable::NoDigest(end))?;
    let mut segments = Vec::new();
    let mut adopted = Vec::new();
    let earlier = record.adopted.as_ref().map(|log| MasterRecord {
        master: log.master,
        key: log.key,
        ..record.clone()
    });
    for item in digest.iter().filter(|item| ![end, SegmentId::ADOPTED].contains(&item.segment)) {
        if !item.segment.is_adopted() {
            segments.push(closed_segment(record, found, end, item, &mut bad)?);
        } else if let Some(earlier) = &earlier {
            let item = DigestItem { segment: item.segment.original(), ..*item };
            adopted.push(closed_segment(earlier, found, end, &item, &mut bad)?);
        }
    }
    segments.push(head.segment);
    Ok(VerifiedLog { segments, adopted, bad })
}

impl MasterRecord {
    /// Whether a replica is an open head of this master, with an epoch that is not outdated.
    pub(crate) fn accepts_head(&self, info: &ReplicaInfo) -> bool {
        let recorded = self.epochs.get(&info.segment).copied();
        info.master == self.master
            && info.kind == SegmentKind::Head
            && !info.closed
            && info.epoch >= recorded.unwrap_or_default()
            && self.floor.is_none_or(|floor| (info.segment, info.epoch) >= floor)
    }
}

fn verified<'a>(record: &MasterRecord, replica: &FoundReplica<'a>) -> Option<VerifiedSegment<'a>> {
    let info = &replica.info;
    let claim = if info.closed {
        Claim::closed(record.cluster, record.master, info.segment, info.kind, info.length)
    } else {
        Claim {
            cluster: record.cluster,
            master: record.master,
            segment: info.segment,
            kind: info.kind,
            epoch: info.epoch,
            length: info.length,
            closed: false,
        }
    };
    let contents = replica.contents.get(..info.length as usize)?;
    UnverifiedSegment::new(claim, info.certificate, contents).verify(&record.key).ok()
}

fn is_closed(record: &MasterRecord, replica: &FoundReplica<'_>, segment: SegmentId) -> bool {
    let info = &replica.info;
    info.master == record.master
        && info.segment == segment
        && info.kind == SegmentKind::Head
        && info.closed
}

/// Keeps the better replica of a head. One with the active mark wins; among equals, `choice`
/// decides.
fn keep<'a>(
    heads: &mut BTreeMap<SegmentId, Head<'a>>,
    segment: VerifiedSegment<'a>,
    choice: EndChoice,
) {
    let new = read_head(segment);
    let id = segment.claim().segment;
    let rank = |head: &Head<'_>| {
        let length = head.segment.claim().length;
        let rank = match choice {
            EndChoice::Shortest => u32::MAX - length,
            EndChoice::Longest => length,
        };
        (head.active, rank)
    };
    if heads.get(&id).is_none_or(|held| rank(&new) > rank(held)) {
        heads.insert(id, new);
    }
}

fn read_head(segment: VerifiedSegment<'_>) -> Head<'_> {
    let mut head = Head { segment, active: false, digest: None };
    for (_, entry) in segment.entries() {
        match entry {
            Entry::Digest(digest) => head.digest = Some(digest.iter().collect()),
            // Entries written during the roll over precede the active mark.
            Entry::Active(_) => head.active = true,
            Entry::Object(_)
            | Entry::Tombstone(_)
            | Entry::Completion(_)
            | Entry::SafeVersion(_)
            | Entry::SegmentHeader(_) => {}
        }
    }
    head
}

fn closed_segment<'a>(
    record: &MasterRecord,
    found: &[FoundReplica<'a>],
    head: SegmentId,
    item: &DigestItem,
    bad: &mut Vec<(ServerId, SegmentId)>,
) -> Result<VerifiedSegment<'a>, Unrecoverable> {
    for replica in found {
        let info = &replica.info;
        let fits = info.master == record.master
            && info.segment == item.segment
            && info.closed
            && info.length == item.length
            && info.certificate == item.certificate;
        if !fits {
            continue;
        }
        match verified(record, replica) {
            Some(segment) => return Ok(segment),
            None => bad.push((replica.backup, info.segment)),
        }
    }
    Err(Unrecoverable::Missing { head, segment: item.segment, length: item.length })
}
