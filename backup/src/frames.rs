//! Frames: taking, filling, certifying and freeing them, and finding them again.
//!
//! The process may be killed between any two stores, and a frame must still hold a whole state. So
//! each frame has two certificate slots, which take turns. A replica grows from 100 to 160 bytes:
//!
//! ```text
//!                         slot 0              slot 1              a restart finds
//! 1. put bytes 100..160   no. 7, length 100   no. 6, length 40    length 100
//! 2. write slot 1         no. 7, length 100   wrong checksum      length 100
//! 3. store its number     no. 7, length 100   no. 8, length 160   length 160
//! ```
//!
//! # Invariants
//! 1. Bytes are written first, then the inactive certificate slot, then its sequence number. The
//!    backup acknowledges only after [`Frames::certify`] has returned (rule `alternate-certificate-slots`).
//! 2. Bytes under the newest certificate are never written again while it holds.
//! 3. A free frame has no valid slot. Freeing clears the older slot first, so that a kill in
//!    between can't bring back an older state of the replica.
//! 4. Some free frames are allocated in the file system before they are needed. So the backup
//!    notices a full file system while it still has frames for cleaning. Where that takes RAM, they
//!    may be only a share of the frames in use. No byte is written, or read through the mapping,
//!    before it is allocated.
//! 5. A frame that is freed while its contents are lent is *pinned*. It has no valid slot, but it
//!    becomes free only after the last loan has ended.

use ramkeep_wire::{
    BootId, Certificate, ClusterId, ReplicationEpoch, SegmentId, SegmentKind, ServerId,
};

use crate::checkpoint::{self, CHECKPOINT, STAMP};
use crate::free_frames::{FrameMemory, FreeFrames, FreePosition};
use crate::layout::{
    CERTIFICATE_SLOT, CertificateSlot, FrameHeader, Geometry, HEADER, LayoutError, MAX_SEQUENCE,
    SLOT_SEQUENCE, SUPERBLOCK_SEQUENCE, SUPERBLOCK_SLOT, Superblock,
};
use crate::store::{Area, FrameStore};

/// One frame in this many is preallocated, within the two bounds below, and never more than a
/// quarter of all frames.
const PREALLOCATION_DIVISOR: usize = 16;
const MIN_PREALLOCATED: usize = 16;
const MAX_PREALLOCATED: usize = 64;
/// Minimum preallocation when it follows the frames in use. Evenly loaded masters open their heads
/// together, and cleaning needs frames for heads and for survivors.
const MIN_PREALLOCATED_BY_USE: usize = 4;

/// Frames are allocated incrementally only while fewer than this many are in use. Such a frame may
/// fail to grow, and its master then loses the replica.
const MAX_GROWING: usize = 8;

/// Maximum allocation attempts per call, when the file system is full.
const MAX_ALLOCATION_ATTEMPTS: usize = 16;

/// Why frames can't be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FramesError {
    /// The superblock is missing or damaged.
    #[error("superblock: {0}")]
    Superblock(#[from] LayoutError),
    /// The file has frames of another size, or more frames than requested.
    #[error(
        "found {} frames of {} bytes, expected {} of {}: frames can be added, not removed or resized",
        found.frames(), found.segment_size(), wanted.frames(), wanted.segment_size()
    )]
    Geometry {
        /// The geometry in the superblock.
        found: Geometry,
        /// The requested geometry.
        wanted: Geometry,
    },
    /// The cluster's segments have another size than the frames.
    #[error(
        "the frames are for segments of {found} bytes, and those of the cluster have {wanted}: use another \
         directory, with --segment-size {wanted}"
    )]
    SegmentSize {
        /// The segment size in the superblock.
        found: u32,
        /// The cluster's segment size.
        wanted: u32,
    },
    /// The frames hold replicas of another cluster.
    #[error("the frames belong to cluster {found}, not to {wanted}")]
    OtherCluster {
        /// The cluster in the superblock.
        found: ClusterId,
        /// The cluster that the server is joining.
        wanted: ClusterId,
    },
    /// Syncing the superblock failed, so the owner of the frames after a reboot is unknown.
    #[error("the superblock could not be written to disk: {0}")]
    Sync(std::io::ErrorKind),
    /// Reading a frame's header failed, so it is unknown whether the frame holds a replica.
    #[error("the header of a frame could not be read: {0}")]
    Read(std::io::ErrorKind),
}

/// Index of a frame in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FrameId(pub(crate) u32);

impl FrameId {
    #[inline]
    pub(crate) fn index(self) -> usize {
        self.0 as usize
    }
}

/// The state of a replica, as written to a certificate slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Certified {
    /// The replica's epoch.
    pub epoch: ReplicationEpoch,
    /// Bytes under the certificate.
    pub length: u32,
    /// Whether the segment is closed.
    pub closed: bool,
    /// The certificate of the first `length` bytes.
    pub certificate: Certificate,
}

/// A replica's name and kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaIdentity {
    /// The master that owns the segment.
    pub master: ServerId,
    pub segment: SegmentId,
    pub kind: SegmentKind,
}

impl CertificateSlot {
    pub(crate) fn identity(&self) -> ReplicaIdentity {
        ReplicaIdentity { master: self.master, segment: self.segment, kind: self.kind }
    }

    pub(crate) fn certified(&self) -> Certified {
        Certified {
            epoch: self.epoch,
            length: self.length,
            closed: self.closed,
            certificate: self.certificate,
        }
    }
}

/// The contents of the store when it was opened.
#[derive(Debug)]
pub struct InheritedFrames {
    /// The superblock as it was.
    pub superblock: Superblock,
    /// Complete replicas, in order of their frames.
    pub replicas: Vec<(FrameId, CertificateSlot)>,
    /// Frames with a slot that was torn by a kill or is damaged.
    pub damaged: u32,
}

/// All frames of one store.
#[derive(Clone, Debug)]
pub struct Frames<S> {
    pub(crate) store: S,
    boot: BootId,
    superblock: Superblock,
    superblock_slot: usize,
    /// No certificate slot in the store has a higher sequence number.
    sequence: u64,
    /// Per frame, the slot that holds its state.
    active: Vec<u8>,
    /// Per frame, the slot that holds its newest checkpoint.
    checkpointed: Vec<u8>,
    pub(crate) free: FreeFrames,
    /// How many free frames are missing from `free`, because a thread prepares them.
    pub(crate) preparing: usize,
    /// How many frames this process has taken.
    pub(crate) taken: u64,
    /// Whether only the thread that prepares frames allocates them in advance. A frame that it has
    /// not prepared is allocated when it is needed.
    pub(crate) allocates_by_use: bool,
    /// The frames that become free when their loans end.
    pub(crate) pinned: Vec<u32>,
    /// The last allocation failed: the file system is full.
    is_full: bool,
    /// How many frames do not fit the file system. An estimate: other programs may use it too.
    lacking: usize,
}

impl<S: FrameStore> Frames<S> {
    /// Writes the first superblock of an empty store.
    ///
    /// # Errors
    /// [`LayoutError`] if the store is not empty.
    pub fn format(store: &mut S, boot: BootId) -> Result<(), FramesError> {
        match read_superblock(store) {
            Err(LayoutError::Empty) => {}
            Ok(_) => return Err(LayoutError::Impossible("superblock in a new file").into()),
            Err(error) => return Err(error.into()),
        }
        let first = Superblock {
            sequence: 1,
            cluster: ClusterId::default(),
            server: ServerId(0),
            boot,
            lease_us: 0,
            geometry: store.geometry(),
        };
        write_superblock(store, 0, &first);
        Ok(())
    }

    /// Takes over a store that has been formatted, on a machine in its boot `boot`. A store with
    /// more frames than its superblock says has grown.
    ///
    /// # Errors
    /// [`FramesError`] if the superblock is invalid or does not match the store's geometry.
    pub fn open(store: S, boot: BootId) -> Result<(Self, InheritedFrames), FramesError> {
        let (superblock, superblock_slot) = read_superblock(&store)?;
        let wanted = store.geometry();
        check_growth(superblock.geometry, wanted)?;
        let mut frames = Self {
            store,
            boot,
            superblock,
            superblock_slot,
            sequence: 0,
            active: vec![1; wanted.frames() as usize],
            checkpointed: vec![1; wanted.frames() as usize],
            free: FreeFrames::new(wanted.frames() as usize),
            preparing: 0,
            taken: 0,
            allocates_by_use: false,
            pinned: Vec::new(),
            is_full: false,
            lacking: 0,
        };
        let found = frames.find().map_err(|error| FramesError::Read(error.kind()))?;
        frames.measure_space();
        if wanted != superblock.geometry {
            frames.rewrite(Superblock { geometry: wanted, ..superblock });
        }
        Ok((frames, found))
    }

    /// Reads every header page; frames without a state are free.
    fn find(&mut self) -> std::io::Result<InheritedFrames> {
        let mut found =
            InheritedFrames { superblock: self.superblock, replicas: Vec::new(), damaged: 0 };
        let geometry = self.geometry();
        let page = &mut [0; HEADER];
        for index in (0..geometry.frames()).rev() {
            self.store.read_header(index, page)?;
            let header = FrameHeader::read(page, geometry.segment_size());
            found.damaged += u32::from(header.damaged);
            if let Some((_, active)) = header.state {
                self.active[index as usize] = active as u8;
            }
            let synced = checkpoint::newest(page, geometry.segment_size());
            if let Some((slot, active)) = synced {
                self.checkpointed[index as usize] = active as u8;
                self.sequence = self.sequence.max(slot.sequence);
            }
            match checkpoint::replica_in(page, &header, synced.map(|newest| newest.0), self.boot) {
                Some(slot) => found.replicas.push((FrameId(index), slot)),
                None if self.store.is_lent(index) => self.pinned.push(index),
                None => self.add_free(index, FreePosition::Unallocated),
            }
            // An invalid slot may hold a sequence number that must not be used again.
            self.sequence = self.sequence.max(torn_sequence(page));
        }
        found.replicas.reverse();
        Ok(found)
    }

    /// The number and size of the frames.
    #[must_use]
    pub fn geometry(&self) -> Geometry {
        self.store.geometry()
    }

    /// The boot of the machine.
    #[must_use]
    pub fn boot(&self) -> BootId {
        self.boot
    }

    /// The current superblock, which names the owner of the frames.
    #[must_use]
    pub fn superblock(&self) -> &Superblock {
        &self.superblock
    }

    /// The number of free frames that fit the file system.
    #[must_use]
    pub fn free_count(&self) -> usize {
        let fitting = (self.free.len() + self.preparing).saturating_sub(self.lacking);
        // `lacking` is an estimate, but a frame that is allocated certainly fits.
        fitting.max(self.free.allocated())
    }

    /// The number of frames, free or used, that fit the file system.
    #[must_use]
    pub fn count(&self) -> usize {
        self.geometry().frames() as usize - self.lacking
    }

    /// Updates the estimate of how many frames do not fit the file system.
    fn measure_space(&mut self) {
        let all = self.geometry().frames() as usize;
        self.lacking = all - self.store.max_frames();
    }

    /// The number of frames that are not free.
    pub(crate) fn in_use(&self) -> usize {
        self.geometry().frames() as usize - self.free.len() - self.preparing
    }

    /// Whether the file system is far from full.
    pub(crate) fn has_ample_space(&self) -> bool {
        !self.is_full && (self.lacking == 0 || self.free_count() >= MAX_PREALLOCATED)
    }

    /// How many free frames should be preallocated.
    #[must_use]
    pub fn preallocation(&self) -> usize {
        if self.allocates_by_use { self.preallocation_by_use() } else { self.max_preallocation() }
    }

    /// The preallocation target as a share of the frames in use.
    pub(crate) fn preallocation_by_use(&self) -> usize {
        (self.in_use() / PREALLOCATION_DIVISOR)
            .max(MIN_PREALLOCATED_BY_USE)
            .min(self.max_preallocation())
    }

    /// The preallocation target as a share of all frames.
    pub(crate) fn max_preallocation(&self) -> usize {
        let frames = self.count();
        let part = (frames / PREALLOCATION_DIVISOR).clamp(MIN_PREALLOCATED, MAX_PREALLOCATED);
        part.min(frames.div_ceil(4))
    }

    /// Whether the file system has no space for another frame.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// Returns the store in the state that a process kill would leave.
    #[must_use]
    pub fn into_store(self) -> S {
        self.store
    }

    /// Records the new owner of the frames, and syncs the superblock.
    ///
    /// # Errors
    /// [`FramesError::OtherCluster`] if they hold another cluster's replicas, [`FramesError::Sync`]
    /// if the disk fails.
    pub fn assign(
        &mut self,
        cluster: ClusterId,
        server: ServerId,
        lease_us: u32,
    ) -> Result<(), FramesError> {
        let found = self.superblock.cluster;
        if found != ClusterId::default() && found != cluster {
            return Err(FramesError::OtherCluster { found, wanted: cluster });
        }
        self.rewrite(Superblock { cluster, server, lease_us, boot: self.boot, ..self.superblock });
        self.store.sync(Area::Superblock).map_err(|error| FramesError::Sync(error.kind()))
    }

    fn rewrite(&mut self, superblock: Superblock) {
        self.superblock = Superblock { sequence: self.superblock.sequence + 1, ..superblock };
        // The current slot stays valid, in case a kill tears the new one.
        self.superblock_slot = 1 - self.superblock_slot;
        write_superblock(&mut self.store, self.superblock_slot, &self.superblock);
    }

    /// Allocates file system space for the next free frames, a few in each call.
    pub fn preallocate(&mut self) {
        self.reap();
        // The frame that is about to be taken, and one more.
        let mut wanted = 2;
        for _ in 0..MAX_ALLOCATION_ATTEMPTS {
            let next = self.free.first_unallocated();
            let is_short = !self.allocates_by_use && self.free.allocated() <= self.preallocation();
            let is_wanted = wanted > 0 && (self.is_full || is_short);
            let Some(next) = next.filter(|_| is_wanted) else {
                break;
            };
            let reserved = self.store.reserve(Area::Frame(next));
            self.free.remove(next);
            self.is_full = reserved.is_err();
            if self.is_full {
                // Try another frame: one that was in use before a restart may be allocated already.
                self.add_free(next, FreePosition::Last);
            } else {
                self.add_free(next, FreePosition::LastAllocated);
                wanted -= 1;
            }
        }
        self.measure_space();
    }

    /// Takes a free frame; `None` if there is none, or [`Frames::preallocate`] found no room for
    /// one.
    pub fn take(&mut self) -> Option<FrameId> {
        let index = self.free.first()?;
        match self.free.allocated() {
            0 if self.allocates_by_use && !self.is_full => self.allocate_late(index)?,
            0 => return None,
            _ => {}
        }
        self.free.remove(index);
        self.taken += 1;
        // A kill or damage may have left a slot behind; the new replica must not inherit it.
        self.clear(index);
        Some(FrameId(index))
    }

    /// Allocates a frame on demand. With ample space, the first frames are allocated incrementally,
    /// so that the heads of empty logs take little RAM.
    fn allocate_late(&mut self, index: u32) -> Option<()> {
        let allocated = if self.has_ample_space() && self.in_use() < MAX_GROWING {
            self.store.reserve_start(index, 0)
        } else {
            self.store.reserve(Area::Frame(index))
        };
        self.is_full = allocated.is_err();
        allocated.ok()
    }

    /// Allocates a frame's contents up to `length`. Returns false if the file system is full.
    #[inline]
    pub(crate) fn allocate_up_to(&mut self, frame: FrameId, length: u32) -> bool {
        let is_allocated = self.store.reserve_start(frame.0, length as usize).is_ok();
        self.is_full |= !is_allocated;
        is_allocated
    }

    /// Copies bytes to `offset` of a frame's contents, which must be the end of its replica.
    #[inline]
    pub fn put(&mut self, frame: FrameId, offset: u32, bytes: &[u8]) {
        self.store.append(frame.0, HEADER + offset as usize, bytes);
    }

    /// Makes `certified` the state of a frame whose bytes have been put.
    #[inline]
    pub fn certify(&mut self, frame: FrameId, identity: &ReplicaIdentity, certified: &Certified) {
        planted::hook!(ACK_BEFORE_CERTIFICATE => return);
        let active = &mut self.active[frame.index()];
        *active = 1 - *active;
        planted::hook!(CERTIFICATE_IN_PLACE => *active = 1 - *active);
        let at = usize::from(*active) * CERTIFICATE_SLOT;
        self.write_slot(frame, at, identity, certified, self.boot);
    }

    /// Records in a new frame that its replica gets checkpoints.
    pub(crate) fn stamp(&mut self, frame: FrameId, identity: &ReplicaIdentity) {
        let stamp = checkpoint::stamp(identity.master, identity.segment);
        for slot in [0, CERTIFICATE_SLOT] {
            self.store.write(Area::Frame(frame.0), slot + STAMP, &stamp);
        }
    }

    /// Whether the replica in a frame got checkpoints from its start.
    pub(crate) fn is_stamped(&self, frame: FrameId, replica: &CertificateSlot) -> bool {
        checkpoint::is_stamped(&self.header_of(frame), replica)
    }

    /// Writes the checkpoint of a state whose bytes are synced. The last one must be synced too.
    pub(crate) fn checkpoint(
        &mut self,
        frame: FrameId,
        identity: &ReplicaIdentity,
        certified: &Certified,
        mark: BootId,
    ) {
        let active = &mut self.checkpointed[frame.index()];
        *active = 1 - *active;
        let at = usize::from(*active) * CERTIFICATE_SLOT + CHECKPOINT;
        self.write_slot(frame, at, identity, certified, mark);
    }

    /// Writes the header and the unsynced bytes of an inherited replica again. When a sync fails, ext4 marks
    /// its pages as clean. The next process would read them from the cache, and its sync would skip them.
    pub(crate) fn write_again(&mut self, frame: FrameId, replica: &CertificateSlot) {
        let own = self.checkpoint_of(frame).filter(|found| found.identity() == replica.identity());
        let synced = own.map_or(0, |found| found.length.min(replica.length));
        let area = Area::Frame(frame.0);
        let ranges = [0..HEADER, HEADER + synced as usize..HEADER + replica.length as usize];
        for range in ranges.into_iter().filter(|range| !range.is_empty()) {
            let bytes = self.store.bytes(area)[range.clone()].to_vec();
            self.store.write(area, range.start, &bytes);
        }
    }

    /// The newest checkpoint of a frame.
    pub(crate) fn checkpoint_of(&self, frame: FrameId) -> Option<CertificateSlot> {
        Some(checkpoint::newest(&self.header_of(frame), self.geometry().segment_size())?.0)
    }

    /// A copy of a header page, which cannot fail between the checksum of a slot and its fields.
    fn header_of(&self, frame: FrameId) -> Vec<u8> {
        self.store.bytes(Area::Frame(frame.0))[..HEADER].to_vec()
    }

    #[inline]
    fn write_slot(
        &mut self,
        frame: FrameId,
        at: usize,
        identity: &ReplicaIdentity,
        certified: &Certified,
        boot: BootId,
    ) {
        const BODY: usize = SLOT_SEQUENCE + 8;
        self.sequence += 1;
        let slot = CertificateSlot {
            sequence: self.sequence,
            master: identity.master,
            segment: identity.segment,
            epoch: certified.epoch,
            length: certified.length,
            boot,
            kind: identity.kind,
            closed: certified.closed,
            certificate: certified.certificate,
        };
        let area = Area::Frame(frame.0);
        self.store.write(area, at + BODY, &slot.to_bytes()[BODY..]);
        // The checksum covers the number, so this one atomic store makes the slot valid.
        self.store.store_release(area, at + SLOT_SEQUENCE, self.sequence);
    }

    /// A frame's contents, as long as a segment. The replica knows how many bytes are valid.
    #[inline]
    #[must_use]
    pub fn contents(&self, frame: FrameId) -> &[u8] {
        &self.store.bytes(Area::Frame(frame.0))[HEADER..]
    }

    /// Frees a frame. It is the next to be taken.
    pub fn free(&mut self, frame: FrameId) {
        self.free_at(frame, FreePosition::First);
    }

    /// Frees a frame that is not in RAM. It is taken after those that may be.
    pub(crate) fn free_evicted(&mut self, frame: FrameId) {
        self.free_at(frame, FreePosition::LastAllocated);
    }

    /// Frees the pinned frames whose loans have ended.
    pub(crate) fn reap(&mut self) {
        let mut at = 0;
        while let Some(&index) = self.pinned.get(at) {
            if self.store.is_lent(index) {
                at += 1;
            } else {
                self.pinned.swap_remove(at);
                self.free(FrameId(index));
            }
        }
    }

    fn free_at(&mut self, frame: FrameId, position: FreePosition) {
        self.clear(frame.0);
        // A borrower reads only the contents. So the slots are cleared at once, but reuse waits.
        let is_lent = self.store.is_lent(frame.0);
        planted::hook!(REUSE_LENT_FRAME => let is_lent = false);
        if is_lent {
            return self.pinned.push(frame.0);
        }
        // The frame is allocated, unless it was to grow, or is inherited and the file was truncated.
        match self.store.reserve(Area::Frame(frame.0)) {
            Ok(()) => self.add_free(frame.0, position),
            Err(_) => self.add_free(frame.0, FreePosition::Last),
        }
    }

    fn add_free(&mut self, index: u32, position: FreePosition) {
        let memory = if self.store.is_prepared(index) {
            FrameMemory::Prepared
        } else {
            FrameMemory::Unknown
        };
        self.free.insert(index, position, memory);
    }

    /// Invalidates all slots, of each pair the newer one last (invariant 3).
    fn clear(&mut self, index: u32) {
        let at = index as usize;
        for (first, active) in [(CHECKPOINT, self.checkpointed[at]), (0, self.active[at])] {
            for slot in [1 - active, active] {
                let slot = first + usize::from(slot) * CERTIFICATE_SLOT;
                // A needless store would dirty the page, and cost a write to the disk.
                if slot_sequence(self.store.bytes(Area::Frame(index)), slot) != 0 {
                    self.store.store_release(Area::Frame(index), slot + SLOT_SEQUENCE, 0);
                }
            }
        }
    }

    /// Checks that each frame is exactly one of: `used`, pinned, free, or being prepared.
    pub(crate) fn check_invariants(&self, mut used: Vec<FrameId>) {
        used.extend(self.pinned.iter().copied().map(FrameId));
        used.sort_unstable();
        assert!(used.is_sorted_by(|a, b| a < b), "a frame has one use");
        assert!(!used.iter().any(|frame| self.free.contains(frame.0)), "a used frame is not free");
        assert_eq!(used.len(), self.in_use(), "no frame is lost");
    }
}

/// The highest sequence number in a header page's slots that may once have been valid.
fn torn_sequence(page: &[u8]) -> u64 {
    let numbers = [0, CERTIFICATE_SLOT].map(|slot| slot_sequence(page, slot));
    let possible = numbers.into_iter().filter(|number| *number < MAX_SEQUENCE);
    possible.max().unwrap_or(0)
}

/// The sequence number of the slot that starts at `slot` of a header page.
fn slot_sequence(page: &[u8], slot: usize) -> u64 {
    page[slot + SLOT_SEQUENCE..].first_chunk().map_or(0, |chunk| u64::from_le_bytes(*chunk))
}

/// Whether a file of `found` can be used as one of `wanted`: it may only grow.
pub(crate) fn check_growth(found: Geometry, wanted: Geometry) -> Result<(), FramesError> {
    if found.segment_size() == wanted.segment_size() && found.frames() <= wanted.frames() {
        Ok(())
    } else {
        Err(FramesError::Geometry { found, wanted })
    }
}

/// The newest superblock and its slot. The pages are copied first, because they may fail between a
/// checksum and its fields.
fn read_superblock<S: FrameStore>(store: &S) -> Result<(Superblock, usize), LayoutError> {
    let copy = store.bytes(Area::Superblock).to_vec();
    Superblock::choose(&copy)
}

fn write_superblock<S: FrameStore>(store: &mut S, slot: usize, superblock: &Superblock) {
    let at = slot * SUPERBLOCK_SLOT;
    let bytes = superblock.to_bytes();
    const AFTER: usize = SUPERBLOCK_SEQUENCE + 8;
    let area = Area::Superblock;
    store.write(area, at, &bytes[..SUPERBLOCK_SEQUENCE]);
    store.write(area, at + AFTER, &bytes[AFTER..]);
    store.store_release(area, at + SUPERBLOCK_SEQUENCE, superblock.sequence);
}
