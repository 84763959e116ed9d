//! Scans: pages of a table in the order of (spot, key). A page is built a few buckets at a time, so
//! a sparse table blocks no other request. It ends after a fixed number of buckets, full or not, so
//! the client sees progress.
//!
//! # Invariants
//! 1. A bucket is read atomically, and growth only subdivides its range of spots. The scan
//!    continues after that range, so an object that exists throughout is returned exactly once.
//! 2. A page is shown when the newest object on it, and the newest removal that it may have seen,
//!    is durable.
//! 3. A scan removes an overdue object before it leaves the object out (rule `expire-by-tombstone`).
//! 4. A page is shown only if its ranges are still owned after its last bucket (rule `check-owner-after-lookup`).
//! 5. A page ends before the first key that was locked for a change when the page began
//!    (rule `locked-keys-stay-unchanged`).

use std::cell::LazyCell;
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::RangeInclusive;

use ramkeep_memory::Guard;
use ramkeep_wire::data::{
    Attributes, Item, Op, RESPONSE_ITEM_LEN, ScanBounds, ScanCursor, ScanObject, Status,
};
use ramkeep_wire::entry::Object;
use ramkeep_wire::envelope::Header;
use ramkeep_wire::limits::{MAX_KEY, MAX_PAYLOAD, MAX_SCAN_PAGE, MAX_VALUE};
use ramkeep_wire::redis_keys::{TYPE_LEN, is_part};
use ramkeep_wire::{KeyHash, LogPosition, Spot, TableId};

use super::TurnReport;
use super::peer::DataPeer;
use super::replies::{ReplySink, response};
use crate::index::Reference;
use crate::log::Visibility;
use crate::state::{Entries, LocatedObject, OccupiedSpots, RefusedOp, SLICE_WORK, WallClock};
use crate::store::engine::{Store, copy_for_scan};
use crate::store::expiry;

/// Maximum concurrent scans per connection.
pub const MAX_SCANS: usize = 16;
/// Buckets of the index scanned in one step.
const BUCKETS_PER_STEP: usize = 32;
const BUCKETS_PER_PAGE: usize = 8_192;
/// A page ends early after this many pauses, so that its client sees progress.
const MAX_PAUSES: u32 = 16;
/// A page of this size ends at its next pause, because sending a whole one takes longer than a slice.
const PAUSED_PAGE_BYTES: usize = 32 << 10;

/// Bytes of a page before its first object.
const PAGE_HEADER: usize = 8;

const _: () = assert!(MAX_VALUE + MAX_KEY + 64 + RESPONSE_ITEM_LEN <= MAX_PAYLOAD);

/// A page that is being built.
#[derive(Debug)]
struct OpenPage {
    header: Header,
    id: u32,
    table: TableId,
    hashes: Vec<RangeInclusive<KeyHash>>,
    bounds: ScanBounds,
    /// The next spot to scan.
    at: Spot,
    /// At the spot `at`, only keys after this one are shown (empty: all).
    after: Vec<u8>,
    /// The page's bytes. They begin with the last spot that the page covers.
    page: Vec<u8>,
    /// Number of objects on the page.
    objects: u32,
    /// Buckets that this page may still visit.
    buckets: usize,
    /// The log must be durable up to here before the page is shown.
    wait: LogPosition,
    /// The spot of the page's last object.
    last: Spot,
    /// The last spot that the page may cover. `None` until the locks are checked.
    end: Option<Spot>,
    /// The spot up to which adopted objects were copied into the log for this page.
    copied_until: Option<Spot>,
    pauses: u32,
    /// The spots that this step must visit. `None` once the table is known to have no list of them.
    occupied: Option<OccupiedSpots>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PageProgress {
    /// More buckets remain.
    Building,
    /// The bucket lost an overdue object or gained adopted ones, and must be rescanned. Holds the
    /// work done.
    Changed(u64),
    /// The page is complete up to this spot. More keys may follow at the last object's spot.
    Until(Spot),
    /// An object waits for its memory to be repaired, or is overdue and can't be removed now.
    Refused(Status),
}

/// The scans of one connection. They run one at a time.
#[derive(Debug, Default)]
pub(super) struct Scans {
    queue: VecDeque<OpenPage>,
    scratch: ScanScratch,

    is_paused: bool,
}

/// Buffers that are reused to save allocations.
#[derive(Debug, Default)]
struct ScanScratch {
    bucket: Vec<Reference>,
    wanted: Vec<(Spot, Reference, Attributes)>,
}

impl Scans {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    #[inline]
    pub(super) fn pause(&mut self, is_paused: bool) {
        let was_paused = std::mem::replace(&mut self.is_paused, is_paused);
        if let Some(scan) = self.queue.front_mut().filter(|_| is_paused && !was_paused) {
            scan.pauses += 1;
            if scan.pauses >= MAX_PAUSES || scan.page.len() >= PAUSED_PAGE_BYTES {
                scan.buckets = 1;
            }
        }
    }

    /// Queues a scan, or returns the status that refuses it.
    pub(super) fn add(&mut self, header: &Header, item: &Item<'_>) -> Result<(), Status> {
        let (bounds, cursor) = ScanBounds::read(item.value).map_err(|_| Status::Invalid)?;
        let bounds = bounds.unwrap_or(ScanBounds::WIDEST);
        let cursor = ScanCursor::read(cursor).map_err(|_| Status::Invalid)?;
        if bounds.end < cursor.at {
            return Err(Status::Invalid);
        }
        if self.queue.len() >= MAX_SCANS {
            return Err(Status::RetryLater);
        }
        self.queue.push_back(OpenPage {
            header: *header,
            id: item.id,
            table: item.table,
            hashes: cursor.hashes,
            bounds,
            at: cursor.at,
            after: cursor.after.to_vec(),
            page: vec![0; PAGE_HEADER],
            objects: 0,
            buckets: BUCKETS_PER_PAGE,
            wait: LogPosition::ZERO,
            last: Spot(0),
            end: None,
            copied_until: None,
            pauses: 0,
            occupied: Some(OccupiedSpots::default()),
        });
        Ok(())
    }

    /// Answers all scans with `WrongServer`.
    pub(super) fn refuse(&mut self, output: &mut ReplySink<'_>) {
        for scan in self.queue.drain(..) {
            output.refuse(&scan.header, scan.id, Status::WrongServer);
        }
    }

    /// Does one bounded step of the first scan.
    pub(super) fn step(
        &mut self,
        store: &Store,
        peer: &DataPeer,
        guard: &Guard,
        wall: WallClock<'_>,
        output: &mut ReplySink<'_>,
        turn: &mut TurnReport,
    ) {
        let Some(scan) = self.queue.front_mut().filter(|_| !self.is_paused) else {
            return;
        };
        turn.has_scanned = true;
        // Check at every step: the table may be dropped, or the right to read it revoked.
        let refusal = if !peer.may(Op::Scan, scan.table) {
            Some(Status::Denied)
        } else if !scan.is_owned(store) {
            Some(Status::WrongServer)
        } else if !scan.find_end(store, wall) {
            Some(Status::RetryLater)
        } else {
            None
        };
        if let Some(status) = refusal {
            output.refuse(&scan.header, scan.id, status);
            self.queue.pop_front();
            return;
        }
        scan.find_occupied(store);
        // At most one reading of the clock for the whole step.
        let now = LazyCell::new(|| wall.now());
        let wall = WallClock(&|| *now);
        let mut progress = PageProgress::Building;
        let max_work = turn.work + SLICE_WORK;
        for _ in 0..BUCKETS_PER_STEP {
            progress = scan.bucket(store, guard, wall, &mut self.scratch);
            match progress {
                PageProgress::Building => {}
                PageProgress::Changed(work) => {
                    turn.needs_replication = true;
                    turn.work += work;
                    if turn.work >= max_work {
                        return;
                    }
                }
                PageProgress::Until(_) | PageProgress::Refused(_) => break,
            }
        }
        // If the range has left during this step, the sweep may have taken objects that the page
        // should have.
        let was_dropped = matches!(progress, PageProgress::Until(_)) && !scan.is_owned(store);
        planted::hook!(PAGE_IGNORES_DROP => let was_dropped = false);
        if was_dropped {
            progress = PageProgress::Refused(Status::WrongServer);
        }
        match progress {
            PageProgress::Building | PageProgress::Changed(_) => return,
            PageProgress::Until(spot) => scan.answer(store, spot, output),
            PageProgress::Refused(status) => output.refuse(&scan.header, scan.id, status),
        }
        self.queue.pop_front();
    }
}

impl OpenPage {
    /// Answers with the page, which covers the spots up to `until`.
    fn answer(&mut self, store: &Store, until: Spot, output: &mut ReplySink<'_>) {
        self.page[..PAGE_HEADER].copy_from_slice(&until.0.to_le_bytes());
        // A key that the page lacks may have just been removed.
        let durability = store.durability();
        let visibility = match durability.miss() {
            Visibility::Now(_) => durability.visibility(self.wait),
            Visibility::After(removal) => Visibility::After(removal.max(self.wait)),
        };
        output.put(visibility, false, &self.header, &response(self.id, Status::Ok, &self.page));
    }

    fn is_owned(&self, store: &Store) -> bool {
        let tablets = store.tablets();
        let is_owned = |range: &RangeInclusive<KeyHash>| {
            tablets.owns_range(self.table, *range.start(), *range.end())
        };
        self.hashes.iter().all(is_owned)
    }

    /// Looks up the spots that this step visits, if the table is small. Adopted objects are not listed.
    fn find_occupied(&mut self, store: &Store) {
        if self.occupied.is_some() {
            let writer = store.writer();
            let spots = writer.small_tables().next_spots(self.table, self.at, BUCKETS_PER_STEP);
            self.occupied = spots.filter(|_| !writer.adoptions.is_active());
        }
    }

    /// Limits the page by the locks, on the first call. Returns false if its first spot is locked.
    fn find_end(&mut self, store: &Store, wall: WallClock<'_>) -> bool {
        if self.end.is_none() {
            let has_locks = store.locks.has_any();
            planted::hook!(SCAN_IGNORES_LOCKS => let has_locks = false);
            let locked = has_locks.then(|| self.first_locked(store, wall));
            self.end = match locked.flatten() {
                Some(spot) => (spot > self.at).then(|| Spot(spot.0 - 1)),
                None => Some(self.bounds.end),
            };
        }
        self.end.is_some()
    }

    #[cold]
    fn first_locked(&self, store: &Store, wall: WallClock<'_>) -> Option<Spot> {
        let mut writer = store.writer();
        let locks = writer.transactions.records.changing(self.table);
        let wanted = locks.filter(|lock| self.has(lock.hash));
        let spots = wanted.map(|lock| lock.hash.spot());
        let first = spots.filter(|spot| (self.at..=self.bounds.end).contains(spot)).min();
        let is_refused = first == Some(self.at);
        writer.transactions.record_page(self.table, KeyHash(self.at.0), is_refused, wall);
        first
    }

    /// Puts the objects of the next bucket on the page.
    fn bucket(
        &mut self,
        store: &Store,
        guard: &Guard,
        wall: WallClock<'_>,
        scratch: &mut ScanScratch,
    ) -> PageProgress {
        // This is read before the bucket. Otherwise the adoption could end in between, and its last
        // copies be missed.
        let is_adopting = store.tablets().is_adopting;
        let spots = store.index().bucket_at(self.at, &mut scratch.bucket);
        if is_adopting && self.copied_until < Some(*spots.end()) {
            return self.copy_adopted_objects(store, guard);
        }
        let entries = store.entries(guard);
        scratch.bucket.iter().for_each(|reference| entries.prefetch(*reference));
        scratch.wanted.clear();
        for &reference in &scratch.bucket {
            let Some(object) = entries.object(reference) else {
                store.mark_corrupt(store.durability().segment_in(reference.slot()));
                return PageProgress::Refused(Status::RetryLater);
            };
            if object.table != self.table || (self.bounds.keys > 0 && is_part(object.key)) {
                continue;
            }
            let hash = store.hasher().hash(object.table, object.key);
            if !self.wants(&object, hash) {
                continue;
            }
            match wall.attributes(&object) {
                Some(attributes) => scratch.wanted.push((hash.spot(), reference, attributes)),
                None => return remove_overdue(store, guard, &object, reference, wall),
            }
        }
        sort(entries, &mut scratch.wanted);
        for &(spot, reference, attributes) in &scratch.wanted {
            let object = entries.object(reference);
            let found = object.map(|object| LocatedObject { object, reference });
            if found.is_some_and(|found| !self.put(store, &found, attributes)) {
                return PageProgress::Until(self.last);
            }
            self.last = spot;
        }
        self.after.clear();
        self.buckets -= 1;
        let end = self.end.unwrap_or(self.bounds.end);
        let done = *spots.end();
        let next = self.occupied.as_ref().map_or(done.next(), |occupied| occupied.after(done));
        match next.filter(|next| *next <= end) {
            Some(next) if self.buckets > 0 => {
                self.at = next;
                PageProgress::Building
            }
            Some(_) => PageProgress::Until(done),
            None => PageProgress::Until(end),
        }
    }

    /// Copies the next adopted objects into the log, where the scan finds them.
    #[cold]
    fn copy_adopted_objects(&mut self, store: &Store, guard: &Guard) -> PageProgress {
        let from = self.copied_until.and_then(Spot::next).unwrap_or(self.at);
        match copy_for_scan(store, guard, self.table, from) {
            Ok((last, work)) => {
                self.copied_until = Some(last);
                PageProgress::Changed(work)
            }
            Err(RefusedOp(status)) => PageProgress::Refused(status),
        }
    }

    /// Whether an object with this key hash belongs on the page.
    fn wants(&self, object: &Object<'_>, hash: KeyHash) -> bool {
        let spot = hash.spot();
        let follows = spot > self.at
            || (spot == self.at && (self.after.is_empty() || object.key > &self.after[..]));
        follows && self.end.is_none_or(|end| spot <= end) && self.has(hash)
    }

    fn has(&self, hash: KeyHash) -> bool {
        let range = self.hashes.partition_point(|range| *range.end() < hash);
        self.hashes.get(range).is_some_and(|range| range.contains(&hash))
    }

    /// Adds an object to the page if it fits. The first object always fits.
    fn put(&mut self, store: &Store, found: &LocatedObject<'_>, attributes: Attributes) -> bool {
        let Object { version, key, mut value, .. } = found.object;
        if self.bounds.keys > 0 {
            value = &value[..value.len().min(TYPE_LEN)];
        }
        let len = Object { value, ..found.object }.entry_len();
        let limit = MAX_SCAN_PAGE.min(self.bounds.bytes as usize);
        if self.objects > 0 && (self.page.len() + len > limit || self.objects == self.bounds.keys) {
            return false;
        }
        self.objects += 1;
        ScanObject { version, key, value, attributes }.write(&mut self.page);
        if let Visibility::After(position) =
            store.durability().entry(found.reference.slot(), found.end())
        {
            self.wait = self.wait.max(position);
        }
        true
    }
}

#[cold]
fn remove_overdue(
    store: &Store,
    guard: &Guard,
    object: &Object<'_>,
    reference: Reference,
    wall: WallClock<'_>,
) -> PageProgress {
    let Some(owned) = store.tablets().owned(object.table, object.key) else {
        return PageProgress::Refused(Status::WrongServer);
    };
    let mut writer = store.writer();
    let before = writer.work();
    // A corrupt key is not found again, so the scan would meet its object for ever.
    if !writer.has_valid_checksum(guard, reference) {
        let segment = store.durability().segment_in(reference.slot());
        writer.log_mut().mark_corrupt(segment);
        return PageProgress::Refused(Status::RetryLater);
    }
    match expiry::expire_for_reader(&mut writer, store, guard, owned, wall) {
        Ok(()) => PageProgress::Changed(writer.work() - before),
        Err(RefusedOp(status)) => PageProgress::Refused(status),
    }
}

/// Orders by spot, then by key.
fn sort(entries: Entries<'_>, wanted: &mut [(Spot, Reference, Attributes)]) {
    let key = |reference| entries.object(reference).map(|object| object.key);
    wanted.sort_unstable_by(|(spot_a, a, _), (spot_b, b, _)| match spot_a.cmp(spot_b) {
        Ordering::Equal => key(*a).cmp(&key(*b)),
        unequal => unequal,
    });
}
