//! Divides a scan into lanes, so that several pages are in flight.
//!
//! A page begins where the last one ended, so one cursor brings one page in a round trip. A *lane*
//! is a part of the scan with a cursor of its own. Each master's hashes are a lane. While the window
//! has room for more, a lane is split at a spot.
//!
//! # Invariants
//! 1. Each object that the scan has not returned is in exactly one lane.
//! 2. At most [`MAX_PAGES`] pages are in flight.

use std::collections::VecDeque;

use ramkeep_wire::limits::MAX_SCAN_PAGE;
use ramkeep_wire::{Micros, TransferPace};

use crate::position::ScanPosition;
use crate::types::Page;

/// Maximum number of pages of one scan that are requested and not yet given to the caller.
const MAX_PAGES: usize = 32;
/// A lane is split only if it seems to have more pages left than this.
const PAGES_TO_SPLIT: u64 = 2;

#[derive(Debug)]
struct ScanLane {
    from: ScanPosition,
    /// The spots that its last page covered.
    stride: Option<u64>,
}

/// A lane whose next page is in flight.
#[derive(Debug)]
pub(crate) struct PageRequest {
    lane: ScanLane,
    sent: Micros,
    /// The bytes that the request occupies in the window.
    bytes: usize,
    /// The bytes in flight when it was sent.
    in_flight: usize,
}

impl PageRequest {
    pub(crate) fn position(&self) -> &ScanPosition {
        &self.lane.from
    }
}

/// The remaining lanes of a scan. The caller must report each request as answered or failed.
#[derive(Debug)]
pub(crate) struct ScanLanes {
    /// The lanes that have no page in flight.
    idle: VecDeque<ScanLane>,
    pace: TransferPace,
    pages: usize,
    in_flight: usize,
    /// The size of the last page, if that was larger than a page was asked to be.
    oversize: Option<usize>,
}

impl ScanLanes {
    pub(crate) fn new(from: ScanPosition) -> Self {
        Self {
            idle: from.into_groups().map(|from| ScanLane { from, stride: None }).collect(),
            pace: TransferPace::new(MAX_SCAN_PAGE, MAX_PAGES * MAX_SCAN_PAGE, 1),
            pages: 0,
            in_flight: 0,
            oversize: None,
        }
    }

    /// The positions of the lanes that have no page in flight.
    pub(crate) fn idle_positions(&self) -> impl Iterator<Item = &ScanPosition> {
        self.idle.iter().map(|lane| &lane.from)
    }

    /// The next page to ask for, if the window has room and a lane is idle.
    pub(crate) fn poll_request(&mut self, now: Micros) -> Option<PageRequest> {
        if !self.has_capacity() {
            return None;
        }
        let mut lane = self.idle.pop_front()?;
        let bytes = self.oversize.unwrap_or(self.pace.piece());
        self.pages += 1;
        self.in_flight += bytes;
        lane.from.limit_page(self.pace.piece());
        if self.idle.is_empty()
            && self.has_capacity()
            && let Some(stride) = lane.stride
            && let Some(from) = lane.from.split_off(stride.saturating_mul(PAGES_TO_SPLIT))
        {
            self.idle.push_back(ScanLane { from, stride: lane.stride });
        }
        Some(PageRequest { lane, sent: now, bytes, in_flight: self.in_flight })
    }

    /// Advances a lane past its page. Takes `page.next`, and leaves the objects to the caller.
    pub(crate) fn handle_page(&mut self, now: Micros, request: PageRequest, page: &mut Page) {
        let sizes = page.objects.iter().map(|(key, object)| key.len() + object.value.len());
        let size: usize = sizes.sum();
        // A page has at least one object, however large that is.
        let ignores_limit = page.objects.len() == 1;
        self.oversize = (ignores_limit && size > self.pace.piece()).then_some(size);
        self.pace.answered(request.bytes, request.in_flight, now.since(request.sent));
        let began = self.end(request).from.spot();
        for from in page.next.take().into_iter().flat_map(ScanPosition::into_groups) {
            match from.spot().0 - began.0 {
                // These hashes have another owner.
                0 => self.idle.push_back(ScanLane { from, stride: None }),
                spots => self.idle.push_front(ScanLane { from, stride: Some(spots) }),
            }
        }
    }

    /// Returns the lane of a failed request to the queue, so that its page is retried.
    pub(crate) fn handle_failed(&mut self, request: PageRequest) {
        let lane = self.end(request);
        self.idle.push_front(lane);
    }

    fn end(&mut self, request: PageRequest) -> ScanLane {
        self.pages -= 1;
        self.in_flight -= request.bytes;
        request.lane
    }

    fn has_capacity(&self) -> bool {
        self.pages < MAX_PAGES && self.in_flight < self.pace.limit()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ramkeep_wire::data::{Attributes, ScanBounds, ScanCursor, ScanObject};
    use ramkeep_wire::{KeyHash, KeyHasher, Spot, TableId, Version};

    use super::*;

    const TABLE: TableId = TableId(1);
    const OBJECTS: u32 = 20_000;
    const VALUE: &[u8] = &[0; 1_000];

    /// Answers as the owner of the position's first hash does. Two masters meet at `border`.
    fn answer(keys: &BTreeMap<Spot, [u8; 4]>, mut from: ScanPosition, border: u64) -> Page {
        from.divide(|hashes| {
            let first = *hashes[0].start();
            let last = *hashes[0].end();
            if (first.0..last.0).contains(&border) {
                [vec![first..=KeyHash(border)], vec![KeyHash(border + 1)..=last]]
            } else {
                [hashes.to_vec(), Vec::new()]
            }
        });
        let request = from.request();
        let (bounds, cursor) = ScanBounds::read(&request).unwrap();
        let bounds = bounds.unwrap_or(ScanBounds::WIDEST);
        let cursor = ScanCursor::read(cursor).unwrap();
        let hasher = KeyHasher::default();
        let mut page = bounds.end.0.to_le_bytes().to_vec();
        for (spot, key) in keys.range(cursor.at..=bounds.end) {
            if key[..] == *cursor.after || !cursor.hashes[0].contains(&hasher.hash(TABLE, key)) {
                continue;
            }
            ScanObject { version: Version(1), key, value: VALUE, attributes: Attributes::NONE }
                .write(&mut page);
            if page.len() + VALUE.len() > bounds.bytes as usize {
                page[..8].copy_from_slice(&spot.0.to_le_bytes());
                break;
            }
        }
        from.read_page(&hasher, TABLE, &page).unwrap()
    }

    /// Scans over a long link, and checks that each object comes once. With `has_faults`, tablets
    /// move and requests fail. Returns the numbers of round trips and of pages.
    fn scan(has_faults: bool) -> (u64, u64) {
        let all = Vec::from_iter((0..OBJECTS).map(u32::to_be_bytes));
        let placed = |key: &[u8; 4]| (KeyHasher::default().hash(TABLE, key).spot(), *key);
        let keys = BTreeMap::from_iter(all.iter().map(placed));
        let mut lanes = ScanLanes::new(ScanPosition::default());
        let mut flying = Vec::from_iter(lanes.poll_request(Micros(0)));
        let mut found = Vec::new();
        let mut trips = 0_u64;
        let mut answers = 0_u64;
        while !flying.is_empty() {
            assert!(flying.len() <= MAX_PAGES);
            trips += 1;
            let now = Micros(trips * 20_000);
            let border = if has_faults { u64::MAX / (2 + trips % 5) } else { u64::MAX };
            for request in std::mem::take(&mut flying) {
                answers += 1;
                let sent = request.position().request();
                assert!(ScanBounds::read(&sent).unwrap().0.is_some());
                if has_faults && answers.is_multiple_of(7) {
                    lanes.handle_failed(request);
                } else {
                    let mut page = answer(&keys, request.position().clone(), border);
                    lanes.handle_page(now, request, &mut page);
                    found.extend(page.objects.iter().map(|(key, _)| key.to_vec()));
                }
                flying.extend(std::iter::from_fn(|| lanes.poll_request(now)));
            }
        }
        found.sort();
        assert!(found == all, "{} objects have come", found.len());
        (trips, answers)
    }

    #[test]
    fn each_object_comes_once_while_tablets_move_and_requests_fail() {
        scan(true);
    }

    #[test]
    fn lanes_of_one_master_save_most_round_trips() {
        // A single cursor would need a round trip for each page.
        let (trips, pages) = scan(false);
        assert!(trips * 2 < pages, "{trips} round trips for {pages} pages");
    }
}
