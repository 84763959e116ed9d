//! The log: every byte this master owns, in write order.
//!
//! The log consists of *segments* of a fixed size. Writes go to the newest segment, the *head*. When the head
//! is full, the log *rolls over* to a new head. The old head is then *sealed*: it takes no more appends, and
//! its *certificate*, a keyed hash of its bytes, is final. It is *closed* once all its backups know that.
//!
//! After a crash, only the copies on backups are left, and they are scattered over many servers. A recovery
//! must tell from them alone which segments the log had, and which was the last. So each head lists all
//! segments in a *digest*, and gets an *active mark* once its predecessor is closed. Each head also records
//! the *safe version*, the lowest version that a new key may get.
//!
//! ```text
//!  segment 1, closed   | header | digest: 1    | safe version | active | objects ...           |
//!  segment 65, head    | header | digest: 1 65 | safe version | objects | active | objects ...
//! ```
//!
//! Say that a write of 300 bytes finds 100 bytes left in head 1:
//!
//! 1. [`Log::roll`] seals segment 1 and opens head 65. The ids 2 to 64 are reserved for the cleaner's
//!    survivors. The write goes into 65 at once, and only its reply waits.
//! 2. Replication opens 65 on backups, and only then closes the replicas of 1. In that order, some head is
//!    open on backups at every moment. So a recovery that finds none knows that the end is missing.
//! 3. [`Log::predecessor_closed`] appends the active mark. When the backups have the mark, the master sends
//!    the reply.
//!
//! A recovery that finds both heads open, and no mark in 65, can end the log in 1: no client was told of
//! anything in 65.
//!
//! # Files
//! ```text
//!  mod.rs          appends, rolls over, and writes digests
//!  segment.rs      one segment: its memory and its running hash
//!  durability.rs   how much of the log the backups have, and so what clients may see
//!  usage.rs        the live bytes of each segment
//!  leaving.rs      chooses segments for the cleaner, and frees them afterwards
//!  frames.rs       stops the log's growth while backups lack frames
//!  export.rs       keeps the segments that a snapshot still needs
//!  adopted.rs      names a crashed master's segments in the digests after a takeover
//!  config.rs       the sizes, and the cleaner's reserve
//! ```
//!
//! # Invariants
//! 1. Exactly one segment takes appends: the head. It begins with its header, a digest that names
//!    every segment of the log, and the safe version. The cleaner appends further digests that omit
//!    cleaned segments (`leaving.rs`). The last digest counts.
//! 2. Only the previous head can be sealed without being closed on all its backups. Its certificate is in the
//!    new head's digest. Until it is closed, no third head opens (rule `open-new-head-first`).
//! 3. The head gets its active mark when its predecessor is closed on all its backups. Until then, the head
//!    reserves space for the mark.
//! 4. A group of entries lands in one segment, or not at all.
//! 5. Segment ids grow in creation order; heads leave room between theirs for survivors.
//!
//! Replication decides which positions are durable. A master without backups has no key for certificates. Its
//! log hashes nothing, and appended entries are durable at once.

mod adopted;
mod config;
mod durability;
mod export;
mod frames;
mod leaving;
mod segment;
mod usage;

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;

use foldhash::fast::FixedState;
use parking_lot::Mutex;
use ramkeep_memory::{Guard, SegmentMemory, Slot};
use ramkeep_wire::certificate::{Certifier, Claim};
use ramkeep_wire::entry::{DigestItem, NewEntry};
use ramkeep_wire::limits::SEGMENT_SIZE;
use ramkeep_wire::ram::{DIGEST_ITEM_LEN, segment_limit};
use ramkeep_wire::{Certificate, LogPosition, ReplicationEpoch, SegmentId, SegmentKind, Version};

use crate::index::Reference;
use export::Export;
use leaving::{CleaningState, SURVIVOR_IDS};
use segment::ClosedSegment;
use usage::Usage;

pub use config::LogConfig;
pub(crate) use config::{CLEANER_RESERVE, MIN_SEGMENTS};
pub use durability::{Durability, Durable, Visibility};
pub(crate) use export::ExportedBytes;
pub(crate) use frames::FrameBudget;
pub(crate) use leaving::CleanableSegment;
pub use leaving::CleanerSteps;
pub(crate) use segment::OpenSegment;
pub use segment::SegmentInfo;

/// Maximum entries in a group: an object, its predecessor's tombstone, and a completion.
pub(crate) const MAX_GROUP_ENTRIES: usize = 3;

/// Where a group was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Where the group's last entry is.
    pub(crate) last: Reference,
    /// Bytes of the group.
    pub(crate) len: usize,
    /// The group's end. The group is durable once the durable position reaches it.
    pub end: LogPosition,
}

/// Why a group was not appended. The log is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// A new head is needed, and there is no memory for one.
    #[error("the log has no memory for another segment")]
    Full,
    /// A new head is needed, but the previous roll over has not finished.
    #[error("the previous head is not closed on its backups yet")]
    Rolling,
    /// No segment can hold the group.
    #[error("the entry group is larger than a segment can hold")]
    TooLarge,
    /// The group fits a head only while the log has fewer segments.
    #[error("the digest leaves no room for the entry group")]
    DigestTooLong,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// The segment size is out of range or differs from the memory's slot size.
    #[error("a log can't have segments of {segment_size} bytes in slots of {slot_size}")]
    Size { segment_size: u32, slot_size: usize },
    /// There is no memory for the first segment.
    #[error("the log has no memory for its first segment")]
    NoMemory,
}

/// The upper bound of the safe version. It leaves more versions above it than all masters will ever use. Only
/// a forged log can claim a higher version, and the bound keeps that log from exhausting the versions of
/// other keys.
const MAX_SAFE_VERSION: Version = Version(1 << 63);

/// The log. Owned by the writer.
#[derive(Debug)]
pub struct Log {
    config: LogConfig,
    memory: SegmentMemory,
    durability: Arc<Durability>,
    head: OpenSegment,
    previous: Option<OpenSegment>,
    closed: BTreeMap<SegmentId, ClosedSegment>,
    /// The memory slot of each segment, including the open survivor. It is a hash map because each overwrite
    /// does a lookup here.
    slots: HashMap<SegmentId, Slot, FixedState>,
    /// The adopted segments of a crashed master, which each digest names too (`adopted.rs`).
    adopted: Vec<DigestItem>,
    safe_version: Version,
    /// A safe version that new heads must record, although new keys do not get it yet. It comes from replays
    /// whose tablets are not served yet.
    recorded_version: Version,
    pub(crate) usage: Usage,
    leaving: CleaningState,
    export: Export,
    pub(crate) frames: FrameBudget,
}

impl Log {
    /// A log whose first segment has id `first`.
    ///
    /// # Errors
    /// If the segment size is invalid, or there is no memory for the first segment.
    pub fn new(
        config: LogConfig,
        memory: SegmentMemory,
        first: SegmentId,
    ) -> Result<Self, LogError> {
        let size = config.segment_size as usize;
        if size != memory.slot_size() || size > SEGMENT_SIZE || size < fixed_len(1) * 2 {
            let segment_size = config.segment_size;
            let slot_size = memory.slot_size();
            return Err(LogError::Size { segment_size, slot_size });
        }
        let slots = memory.slots();
        let durability = Arc::new(Durability::new(slots));
        let appender = memory.claim().ok_or(LogError::NoMemory)?;
        durability.opened(appender.slot(), first);
        let key = config.key.as_ref();
        let max_segments = config.max_segments.min(segment_limit(size)).min(slots);
        let mut log = Self {
            config: LogConfig { max_segments, ..config },
            memory,
            durability,
            slots: HashMap::from_iter([(first, appender.slot())]),
            head: OpenSegment::new(first, SegmentKind::Head, appender, key),
            previous: None,
            closed: BTreeMap::new(),
            adopted: Vec::new(),
            safe_version: Version(1),
            recorded_version: Version(1),
            // The extra slot stands for all adopted segments (`adopted.rs`).
            usage: Usage::new(slots + 1, size),
            leaving: CleaningState::new(first),
            export: Export::default(),
            frames: FrameBudget::default(),
        };
        log.begin_head();
        log.append_active(SegmentId(0));
        Ok(log)
    }

    /// Appends a group of 1 to `MAX_GROUP_ENTRIES` entries to the head, completely or not at all. Opens a new
    /// head if necessary, provided that the log then has at most `budget` segments. The group is not durable
    /// yet when this returns.
    ///
    /// # Errors
    /// If the group fits in no segment, or needs a new head that cannot open yet.
    ///
    /// # Panics
    /// If the group is empty or has too many entries.
    #[inline]
    pub fn append(
        &mut self,
        group: &[NewEntry<'_>],
        budget: usize,
    ) -> Result<Appended, AppendError> {
        assert!((1..=MAX_GROUP_ENTRIES).contains(&group.len()));
        let len: usize = group.iter().map(NewEntry::encoded_len).sum();
        if len > self.left_in_head() {
            self.roll(len, budget)?;
        }
        let slot = self.head.slot();
        let last = self.head.append(group, len);
        // Without backups there is no acknowledgement to wait for, so the entries count as durable at once.
        if !self.is_replicated() {
            self.durability.set_head_durable(slot, self.head.length());
        }
        Ok(Appended {
            last: Reference::new(slot, last as usize),
            len,
            end: self.appended_position(),
        })
    }

    /// The segment that takes appends.
    pub fn head(&self) -> SegmentId {
        self.head.id
    }

    #[inline]
    pub(crate) fn head_slot(&self) -> Slot {
        self.head.slot()
    }

    /// The previous head, if it is sealed but not durably closed yet.
    pub fn previous_head(&self) -> Option<SegmentId> {
        self.previous.as_ref().map(|previous| previous.id)
    }

    /// All segments that are closed, sealed or the head; not the survivor that is being filled.
    pub fn segments(&self) -> impl Iterator<Item = SegmentId> + '_ {
        self.closed.keys().copied().chain(self.previous_head()).chain([self.head.id])
    }

    /// How many segments the log has, with the survivor that is being filled.
    pub fn segment_count(&self) -> usize {
        self.client_segment_count() + usize::from(self.leaving.is_filling())
    }

    /// How many segments the log has, without the survivor that is being filled.
    #[inline]
    pub(crate) fn client_segment_count(&self) -> usize {
        self.closed.len() + usize::from(self.previous.is_some()) + 1
    }

    /// Describes a segment, if it is in the log.
    #[must_use]
    #[inline]
    pub fn info(&self, id: SegmentId) -> Option<SegmentInfo> {
        match self.open_head(id) {
            Some(head) => Some(head.info()),
            None => self.closed.get(&id).map(ClosedSegment::info),
        }
    }

    /// The bytes `range` of a segment, if the log has them.
    #[must_use]
    pub fn bytes<'g>(
        &'g self,
        guard: &'g Guard,
        id: SegmentId,
        range: Range<u32>,
    ) -> Option<&'g [u8]> {
        let slot = self.info(id)?.slot;
        self.memory.slice(guard, slot, range.start as usize..range.end as usize)
    }

    /// Returns the current length of one of the two heads, and its certificate under `epoch`. A log
    /// without a key returns no certificate.
    ///
    /// # Panics
    /// If `id` is not one of the heads.
    pub fn certify(&mut self, id: SegmentId, epoch: ReplicationEpoch) -> (u32, Certificate) {
        let LogConfig { cluster, master, .. } = self.config;
        let head = match &mut self.previous {
            Some(previous) if previous.id == id => previous,
            _ => &mut self.head,
        };
        assert_eq!(head.id, id, "only heads are certified again");
        let certificate = head.certify(&self.memory, |length| Claim {
            cluster,
            master,
            segment: id,
            kind: SegmentKind::Head,
            epoch,
            length,
            closed: false,
        });
        (head.length(), certificate)
    }

    /// The running hash of the head. The caller must lock it before it releases the writer's lock. Otherwise
    /// a roll over could hash bytes beyond the length that the caller wants to certify.
    pub(crate) fn head_certifier(&self) -> Option<Arc<Mutex<Certifier>>> {
        self.head.certifier.clone()
    }

    /// Records that the first `length` bytes of a head are on all its backups, which makes all
    /// earlier positions durable. Ignores closed segments.
    pub fn set_durable(&mut self, id: SegmentId, length: u32) {
        if let Some(head) = self.open_head(id) {
            assert!(length <= head.length(), "what was not appended can't be durable");
            self.durability.set_head_durable(head.slot(), length);
        }
    }

    /// Records that the previous head is closed on all its backups, and appends the active mark.
    /// Idempotent.
    pub fn predecessor_closed(&mut self, id: SegmentId) {
        let Some(previous) = self.previous.take_if(|previous| previous.id == id) else {
            return;
        };
        // `set_durable` ignores closed segments. So the segment's last bytes must be marked as durable here,
        // or readers would never see them.
        self.durability.set_head_durable(previous.slot(), previous.length());
        let (id, closed) = previous.close();
        self.closed.insert(id, closed);
        self.append_active(id);
    }

    /// Where a head's active mark ends, once it is appended.
    #[must_use]
    pub fn active_end(&self, id: SegmentId) -> Option<u32> {
        self.open_head(id)?.active_end
    }

    /// The current end of the log.
    #[inline]
    pub fn appended_position(&self) -> LogPosition {
        LogPosition::new(self.head.id, self.head.length())
    }

    /// Whether a new head may use the frames that backups reserve for cleaning.
    pub fn opens_for_cleaner(&self) -> bool {
        self.frames.are_scarce()
    }

    /// The durable position, shared with readers.
    pub fn durability(&self) -> &Arc<Durability> {
        &self.durability
    }

    pub fn memory(&self) -> &SegmentMemory {
        &self.memory
    }

    /// Whether there are backups to wait for.
    #[inline]
    pub fn is_replicated(&self) -> bool {
        self.config.key.is_some()
    }

    /// The lower bound for a new key's version.
    #[inline]
    pub fn safe_version(&self) -> Version {
        self.safe_version
    }

    /// Raises the safe version to at least `version`. Each later head records it. For the current
    /// head, the caller must append an entry that implies it.
    #[inline]
    pub(crate) fn raise_safe_version(&mut self, version: Version) {
        self.safe_version = self.safe_version.max(version.min(MAX_SAFE_VERSION));
    }

    /// Makes later heads record at least `version`, without assigning it to keys yet. Returns the
    /// version to record.
    pub(crate) fn record_safe_version(&mut self, version: Version) -> Version {
        self.recorded_version = self.recorded_version.max(version.min(MAX_SAFE_VERSION));
        self.recorded_version.max(self.safe_version)
    }

    /// Bytes that can be appended to the head.
    #[inline]
    pub(crate) fn left_in_head(&self) -> usize {
        // Space is reserved for the active mark. If writers filled the head first, the mark would not fit,
        // and none of their replies could be sent.
        let kept = if self.head.active_end.is_none() { ACTIVE_LEN } else { 0 };
        self.head.left().saturating_sub(kept)
    }

    /// Bytes available for groups in a new head, when the log has at most `segments` segments.
    #[must_use]
    #[inline]
    pub(crate) fn new_head_capacity(&self, segments: usize) -> usize {
        (self.config.segment_size as usize).saturating_sub(fixed_len(segments + self.adopted.len()))
    }

    #[inline]
    pub fn segment_size(&self) -> usize {
        self.config.segment_size as usize
    }

    #[inline]
    pub(crate) fn max_segments(&self) -> usize {
        match self.adopted.len() {
            0 => self.config.max_segments,
            // Adopted segments take no memory here, but they take places in the digest.
            adopted => self.config.max_segments.min(segment_limit(self.segment_size()) - adopted),
        }
    }

    /// The segment that holds the entry at `reference`.
    #[must_use]
    #[inline]
    pub(crate) fn segment_of(&self, reference: Reference) -> SegmentId {
        self.durability.segment_in(reference.slot())
    }

    /// Bytes that may be unused at the ends of the segments that hold `objects` bytes of objects.
    pub(crate) fn unused_ends(&self, objects: u64) -> u64 {
        // The unused ends take further segments, which have unused ends too. So repeat until the number of
        // segments stops growing. It does stop, because an unused end is shorter than the object that did not
        // fit in it.
        let segments_for = |bytes: u64| (bytes as usize / self.segment_size()) + 1;
        let mut segments = segments_for(objects);
        loop {
            let ends = self.usage.waste(segments);
            if segments_for(objects + ends) <= segments {
                return ends;
            }
            segments = segments_for(objects + ends);
        }
    }

    #[must_use]
    pub fn live_bytes(&self, id: SegmentId) -> Option<u64> {
        self.info(id).map(|info| self.usage.live(info.slot))
    }

    pub(crate) fn config(&self) -> &LogConfig {
        &self.config
    }

    /// Checks the heads, the slots, the cleaner's queue and the counts of tombstones. It reads no
    /// entry, so it also holds while memory is corrupt.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check_invariants(&self) {
        let head = self.head.id;
        let previous = self.previous_head();
        let is_active = self.head.active_end.is_some();
        assert_eq!(is_active, previous.is_none(), "the active mark of {head:?} after {previous:?}");
        let durable = self.durability.position();
        let end = self.appended_position();
        assert!(durable <= end, "the log is durable up to {durable:?}, but ends at {end:?}");
        for id in self.segments() {
            let info = self.info(id).expect("the log describes each of its segments");
            assert!(id <= head, "{id:?} is above the head, {head:?}");
            assert_eq!(info.sealed.is_some(), id != head, "the seal of {id:?}, with head {head:?}");
            assert_eq!(self.slot_of(id), Some(info.slot), "{id:?} is mapped to another slot");
            assert_eq!(self.durability.segment_in(info.slot), id, "{:?} is reused", info.slot);
        }
        let adopted = usize::from(self.slots.contains_key(&SegmentId::ADOPTED));
        assert_eq!(self.slots.len(), self.segment_count() + adopted, "a slot has no segment");
        for (id, _) in self.exported(SegmentId(0)) {
            assert!(self.exported_bytes(id).is_some(), "{id:?} was freed before its export");
        }
        self.leaving.check_invariants(&self.closed);
        self.usage.check_invariants();
    }

    #[inline]
    fn open_head(&self, id: SegmentId) -> Option<&OpenSegment> {
        [Some(&self.head), self.previous.as_ref()].into_iter().flatten().find(|head| head.id == id)
    }

    /// Seals the head, and opens a new one for a group of `len` bytes.
    #[cold]
    pub(crate) fn roll(&mut self, len: usize, budget: usize) -> Result<(), AppendError> {
        let segments = self.segment_count() + 1;
        // The permanent errors are checked first, so that no client retries a group that can never fit.
        if len + fixed_len(SEGMENTS_OF_A_ROLL) > self.segment_size() {
            return Err(AppendError::TooLarge);
        }
        if len > self.new_head_capacity(segments) {
            return Err(AppendError::DigestTooLong);
        }
        // With three open heads, a recovery could not tell a stale replica from the end of the log.
        if self.previous.is_some() {
            return Err(AppendError::Rolling);
        }
        if segments > budget.min(self.max_segments()) {
            return Err(AppendError::Full);
        }
        // This is the last step that can fail. A sealed head takes no appends, so sealing comes
        // after it.
        let appender = self.memory.claim().ok_or(AppendError::Full)?;
        self.head.seal(&self.config, &self.memory);
        let id = SegmentId(self.head.id.0 + SURVIVOR_IDS + 1);
        // Ids run out after 2^33 heads. Recovery then moves the data to younger logs.
        assert!(
            id < SegmentId::ADOPTED,
            "the log has run out of segment ids; other masters will recover its data"
        );
        self.opened(appender.slot(), id);
        let key = self.config.key.as_ref();
        let head = OpenSegment::new(id, SegmentKind::Head, appender, key);
        let sealed = std::mem::replace(&mut self.head, head);
        let sealed_id = sealed.id;
        self.leaving.rolled(sealed_id);
        // The new head's digest must name the sealed one, with its certificate.
        self.previous = Some(sealed);
        self.begin_head();
        if !self.is_replicated() {
            self.predecessor_closed(sealed_id);
        }
        Ok(())
    }

    /// Resets the durable length and live bytes of a slot for a new segment.
    fn opened(&mut self, slot: Slot, id: SegmentId) {
        self.durability.opened(slot, id);
        self.usage.opened(slot);
        self.slots.insert(id, slot);
    }

    /// Appends a new head's header, digest and safe version.
    fn begin_head(&mut self) {
        let header = self.header(self.head.id, SegmentKind::Head);
        let items = self.digest();
        let entries = [
            header,
            NewEntry::Digest(&items),
            // The cleaner drops tombstones, and with them the last version of a removed key. Without this
            // entry, that key could get the same version again after a crash.
            NewEntry::SafeVersion(self.safe_version.max(self.recorded_version)),
        ];
        self.append_own(&entries);
        self.record_digest();
    }

    /// The contents of the next digest: all segments, except survivors that are not replicated yet and
    /// sources that are ready to leave.
    fn digest(&self) -> Vec<DigestItem> {
        let left_out = self.leaving.ready();
        let named = self.closed.iter();
        let named = named.filter(|(id, _)| self.leaving.names(**id, left_out));
        let mut items = Vec::from_iter(named.map(|(id, segment)| segment.digest_item(*id)));
        planted::hook!(DIGEST_FORGETS_SURVIVOR => items.retain(|it| self.closed[&it.segment].kind == SegmentKind::Head));
        let mut previous = self.previous.as_ref().map(|head| DigestItem {
            segment: head.id,
            length: head.length(),
            certificate: head.sealed.expect("sealed before the next head's digest is written"),
        });
        planted::hook!(DIGEST_FORGETS_SEGMENT => previous = None);
        // The head still grows, so its length and its certificate come from its replicas.
        let own = DigestItem { segment: self.head.id, length: 0, certificate: Certificate::NONE };
        items.extend(previous.into_iter().chain([own]).chain(self.adopted.iter().copied()));
        items
    }

    fn append_active(&mut self, previous: SegmentId) {
        debug_assert!(self.head.active_end.is_none(), "a head gets one active mark");
        debug_assert!(previous < self.head.id, "the ids of heads grow");
        self.append_own(&[NewEntry::Active(previous)]);
        self.head.active_end = Some(self.head.length());
    }

    /// Appends the log's own metadata, for which there is always room.
    fn append_own(&mut self, entries: &[NewEntry<'_>]) {
        let len = entries.iter().map(NewEntry::encoded_len).sum();
        self.head.append(entries, len);
        if !self.is_replicated() {
            self.durability.set_head_durable(self.head.slot(), self.head.length());
        }
    }
}

const ACTIVE_LEN: usize = ramkeep_wire::entry::HEADER_LEN + 8;

/// The digest of a new head names at least that head and the one before it.
const SEGMENTS_OF_A_ROLL: usize = 2;

/// Bytes of a digest that names `segments` segments.
fn digest_len(segments: usize) -> usize {
    ramkeep_wire::entry::HEADER_LEN + 4 + segments * DIGEST_ITEM_LEN
}

/// Bytes at the front of a head in a log of `segments` segments, its active mark included.
fn fixed_len(segments: usize) -> usize {
    const SEGMENT_HEADER_LEN: usize = ramkeep_wire::entry::HEADER_LEN + 40;
    const SAFE_VERSION_LEN: usize = ramkeep_wire::entry::HEADER_LEN + 8;
    SEGMENT_HEADER_LEN + digest_len(segments) + SAFE_VERSION_LEN + ACTIVE_LEN
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::{ClusterId, ServerId};

    use super::*;

    #[test]
    #[should_panic(expected = "is cleaned, but is not closed")]
    fn cleaning_the_head_violates_the_invariants() {
        let config = LogConfig {
            cluster: ClusterId::default(),
            master: ServerId(1),
            key: None,
            segment_size: 1 << 16,
            max_segments: 2,
        };
        let memory = SegmentMemory::new(2, 1 << 16).unwrap();
        let mut log = Log::new(config, memory, SegmentId(1)).unwrap();
        log.begin_source(log.head());
        log.check_invariants();
    }
}
