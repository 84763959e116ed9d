//! Tracks which frames are in RAM. A worker never reads a replica from the disk: it requests a
//! load, and the fetch is retried.
//!
//! # Invariants
//! 1. Only immutable, synced replicas are evicted, in FIFO order, while too many frames are in RAM. With
//!    `--replica-memory`, they are also evicted after [`EVICTION_DELAY`].
//! 2. A loaded replica stays until its last byte was fetched, or no fetch came for
//!    [`FETCH_RETENTION`].
//! 3. Loading and evicting change no byte. So either may still run when the frame is reused.
//! 4. A replica that is lent to a standby is *pinned*, and stays, as far as the server has room. After a takeover it is
//!    always pinned, because clients read it.
//! 5. A server adopts one log at a time, and needs its RAM for that. So meanwhile, the replicas of living masters are
//!    lent only if they are in RAM, and the server has plenty of it.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ramkeep_wire::Micros;

use crate::frames::FrameId;

/// How long a replica stays in RAM for the next part of a fetch.
const FETCH_RETENTION: Duration = Duration::from_secs(1);
/// How long a synced replica stays within `--replica-memory`. A standby borrows it within this time. Under
/// overwrites its frame is often free again by then, and the next replica needs no new pages.
const EVICTION_DELAY: Duration = Duration::from_secs(3);
/// The latest synced replicas stay even if the server has no room for them. A standby is about to borrow some of
/// them, and would have to read those from the disk again.
const RECENT_FRAMES: usize = 12;
/// The interval between two searches for loans that have ended.
const LOAN_REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// Where the contents of a frame are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameLocation {
    /// On the disk only, or unknown.
    Disk,
    /// A load is queued or running.
    Loading,
    /// The last load failed.
    Unreadable,
    /// In RAM, at least until this time.
    Memory(Micros),
}

/// Who has borrowed a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Borrower {
    Nobody,
    /// The standby of a master that lives.
    Follower,
    /// The standby of a master that has crashed.
    Adopter,
}

/// The locations of all frames, and the eviction queue.
#[derive(Clone, Debug)]
pub(crate) struct Residency {
    locations: Vec<FrameLocation>,
    /// Number of resident frames, including free ones.
    pub(super) count: usize,
    /// The frames that fit into `--replica-memory`.
    pub(crate) max_resident: Option<usize>,
    /// The frames that fit into the RAM which the rest of the server leaves at present.
    pub(super) room: Option<usize>,
    /// Whether replicas of a crashed master are lent.
    pub(super) is_adopting: bool,
    /// The eviction queue, keyed by position. Each frame is due at its time.
    evictable: BTreeMap<u64, (FrameId, Micros)>,
    /// Each frame's position in `evictable`.
    queue_positions: BTreeMap<FrameId, u64>,
    /// The frames to load for fetches, and the pinned ones that have left RAM.
    wanted: VecDeque<FrameId>,
    /// The frames to load for new loans. That can be a whole log, which must not hold up a recovery.
    wanted_later: VecDeque<FrameId>,
    /// The lent frames that do not wait for eviction.
    pinned: BTreeSet<FrameId>,
    next_loan_review: Micros,
}

impl Residency {
    pub(super) fn new(frames: usize) -> Self {
        Self {
            locations: vec![FrameLocation::Disk; frames],
            count: 0,
            max_resident: None,
            room: None,
            is_adopting: false,
            evictable: BTreeMap::new(),
            queue_positions: BTreeMap::new(),
            wanted: VecDeque::new(),
            wanted_later: VecDeque::new(),
            pinned: BTreeSet::new(),
            next_loan_review: Micros(0),
        }
    }

    pub(crate) fn is_resident(&self, frame: FrameId) -> bool {
        matches!(self.locations[frame.index()], FrameLocation::Memory(_))
    }

    fn set(&mut self, frame: FrameId, location: FrameLocation) {
        self.count -= usize::from(self.is_resident(frame));
        self.locations[frame.index()] = location;
        self.count += usize::from(self.is_resident(frame));
    }

    /// Marks a frame as resident after it was prepared or taken.
    pub(super) fn mark_resident(&mut self, frame: FrameId) {
        self.set(frame, FrameLocation::Memory(Micros(0)));
    }

    /// Marks a free frame as no longer resident.
    pub(crate) fn mark_evicted(&mut self, frame: FrameId) {
        self.set(frame, FrameLocation::Disk);
    }

    /// Queues a frame for eviction. Its replica must be immutable and synced.
    pub(super) fn mark_evictable(&mut self, now: Micros, frame: FrameId) {
        if self.is_resident(frame)
            && !self.queue_positions.contains_key(&frame)
            && !self.pinned.contains(&frame)
        {
            let position = self.evictable.last_key_value().map_or(0, |(last, _)| last + 1);
            self.evictable.insert(position, (frame, now + EVICTION_DELAY));
            self.queue_positions.insert(frame, position);
        }
    }

    fn remove_evictable(&mut self, frame: FrameId) {
        if let Some(position) = self.queue_positions.remove(&frame) {
            self.evictable.remove(&position);
        }
    }

    /// Pins a frame for a loan if there is room. Returns whether the frame may be lent. If a new loan's frame is not in
    /// RAM, queues a load.
    pub(super) fn keep_for_loan(&mut self, frame: FrameId, is_renewal: bool) -> bool {
        match self.locations[frame.index()] {
            FrameLocation::Memory(_) => {
                planted::hook!(EVICT_LENT_FRAME => return true);
                let has_room = self.pins_against_room().is_lt();
                if has_room {
                    self.pin(frame);
                }
                has_room || is_renewal || !self.is_adopting
            }
            FrameLocation::Disk if !is_renewal && !self.is_adopting => {
                self.wanted_later.push_back(frame);
                self.set(frame, FrameLocation::Loading);
                false
            }
            FrameLocation::Disk | FrameLocation::Loading | FrameLocation::Unreadable => is_renewal,
        }
    }

    /// Compares the frames that cannot leave RAM with the room that they may take for the sake of followers.
    fn pins_against_room(&self) -> Ordering {
        planted::hook!(PIN_BEYOND_ROOM => return Ordering::Less);
        let Some(room) = self.room else { return Ordering::Less };
        let staying = self.count - self.evictable.len() + RECENT_FRAMES;
        staying.cmp(&if self.is_adopting { room / 2 } else { room })
    }

    fn pin(&mut self, frame: FrameId) {
        self.remove_evictable(frame);
        self.pinned.insert(frame);
    }

    /// Pins or unpins an immutable, synced replica, as the present room allows.
    pub(super) fn review_pin(&mut self, now: Micros, frame: FrameId, borrower: Borrower) {
        match (borrower, self.pins_against_room()) {
            (Borrower::Adopter, _) | (Borrower::Follower, Ordering::Less) => self.pin(frame),
            (Borrower::Follower, Ordering::Greater) => {
                self.pinned.remove(&frame);
                self.mark_evictable(now, frame);
            }
            (Borrower::Follower, Ordering::Equal) | (Borrower::Nobody, _) => {}
        }
    }

    /// Corrects the location of an immutable, synced replica by what the kernel has in RAM. Returns whether the replica
    /// is pinned, but needs a [load](Self::load_again).
    pub(super) fn correct(&mut self, now: Micros, frame: FrameId, is_in_ram: bool) -> bool {
        if self.locations[frame.index()] == FrameLocation::Loading {
            return false;
        }
        if is_in_ram && !self.is_resident(frame) {
            self.mark_resident(frame);
            self.mark_evictable(now, frame);
        } else if !is_in_ram && self.is_resident(frame) {
            self.remove_evictable(frame);
            self.set(frame, FrameLocation::Disk);
        }
        planted::hook!(TRUST_LENT_PAGES => return false);
        !is_in_ram && self.pinned.contains(&frame)
    }

    pub(super) fn load_again(&mut self, frame: FrameId) {
        self.wanted.push_back(frame);
        self.set(frame, FrameLocation::Loading);
    }

    pub(crate) fn pinned(&self) -> &BTreeSet<FrameId> {
        &self.pinned
    }

    /// Returns the frames whose loans have ended, if it is time to look for them.
    pub(super) fn take_returned(
        &mut self,
        now: Micros,
        is_lent: impl Fn(FrameId) -> bool,
    ) -> Vec<FrameId> {
        if now < self.next_loan_review {
            return Vec::new();
        }
        self.next_loan_review = now + LOAN_REVIEW_INTERVAL;
        self.pinned.extract_if(.., |frame| !is_lent(*frame)).collect()
    }

    /// Cancels a freed frame's eviction or load. It stays resident, because it is reused next.
    pub(super) fn freed(&mut self, frame: FrameId) {
        self.remove_evictable(frame);
        self.pinned.remove(&frame);
        if !self.is_resident(frame) {
            self.wanted.retain(|other| *other != frame);
            self.wanted_later.retain(|other| *other != frame);
            self.set(frame, FrameLocation::Disk);
        }
    }

    /// Records a fetch and returns the frame's location. Queues a load if needed.
    pub(super) fn fetch(&mut self, now: Micros, frame: FrameId, is_last: bool) -> FrameLocation {
        let location = self.locations[frame.index()];
        let next = match location {
            FrameLocation::Memory(_) if is_last => FrameLocation::Memory(now),
            FrameLocation::Memory(_) => FrameLocation::Memory(now + FETCH_RETENTION),
            // The error may be transient, and this may be the last copy.
            FrameLocation::Unreadable => FrameLocation::Disk,
            FrameLocation::Loading => {
                let place = self.wanted_later.iter().position(|other| *other == frame);
                self.wanted.extend(place.and_then(|place| self.wanted_later.remove(place)));
                FrameLocation::Loading
            }
            FrameLocation::Disk => {
                self.wanted.push_back(frame);
                FrameLocation::Loading
            }
        };
        self.set(frame, next);
        location
    }

    pub(crate) fn poll_load(&mut self) -> Option<FrameId> {
        // A loaded frame stays for a while, so the loads of a whole log would exceed the room.
        let may_wait = self.is_over_limit();
        self.wanted.pop_front().or_else(|| self.wanted_later.pop_front_if(|_| !may_wait))
    }

    pub(crate) fn loaded(&mut self, now: Micros, frame: FrameId, was_read: bool) {
        if self.locations[frame.index()] != FrameLocation::Loading {
            return;
        }
        let location = if was_read {
            FrameLocation::Memory(now + FETCH_RETENTION)
        } else {
            FrameLocation::Unreadable
        };
        self.set(frame, location);
        self.mark_evictable(now, frame);
    }

    /// Whether too many frames are resident, and some are evictable.
    pub(crate) fn is_over_limit(&self) -> bool {
        let exceeds = |limit: Option<usize>| limit.is_some_and(|limit| self.count > limit);
        (exceeds(self.max_resident) && !self.evictable.is_empty())
            || (exceeds(self.room) && self.evictable.len() > RECENT_FRAMES)
    }

    /// Whether the frames take nearly all RAM that the server leaves them.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.room.is_some_and(|room| self.count + RECENT_FRAMES + room / 8 >= room)
    }

    /// Whether a frame will be evicted in time, or when its loan has ended.
    pub(crate) fn has_evictions(&self) -> bool {
        let is_timed = self.max_resident.is_some();
        (is_timed && !(self.evictable.is_empty() && self.pinned.is_empty())) || self.is_over_limit()
    }

    pub(super) fn poll_evict(&mut self, now: Micros) -> Option<FrameId> {
        let is_urgent = self.is_over_limit();
        let is_due = |due: Micros| is_urgent || (self.max_resident.is_some() && due <= now);
        let due = self.evictable.values().take_while(|(_, due)| is_due(*due));
        let is_unused = |frame: &FrameId| matches!(self.locations[frame.index()], FrameLocation::Memory(until) if until <= now);
        let frame = due.map(|(frame, _)| *frame).find(is_unused)?;
        self.remove_evictable(frame);
        self.set(frame, FrameLocation::Disk);
        Some(frame)
    }

    pub(super) fn check_invariants(&self) {
        let resident = self.locations.iter().filter(|at| matches!(at, FrameLocation::Memory(_)));
        assert_eq!(self.count, resident.count(), "resident frames are counted");
        assert_eq!(self.evictable.len(), self.queue_positions.len(), "a frame is queued once");
        for (frame, _) in self.evictable.values() {
            assert!(self.is_resident(*frame), "only a resident frame waits for eviction");
            assert!(!self.pinned.contains(frame), "a pinned frame stays");
        }
    }
}
