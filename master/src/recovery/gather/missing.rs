//! Detects and reports segments that no backup can supply.

use ramkeep_wire::limits::{MAX_GIVEN_UP, SEGMENT_SIZE};
use ramkeep_wire::order::OrderReply;
use ramkeep_wire::{Micros, SegmentId, plural};

use super::{Gather, GatherPhase, NeededSegment};

impl Gather {
    /// Once all inventories are in, marks unavailable segments as lost, unless an operator gave
    /// them up. A lost segment that is available again becomes needed again.
    pub(super) fn detect_missing(&mut self, now: Micros) {
        // A backup that has not sent its whole inventory may still have any segment.
        if !self.inventory.is_settled(now) || (self.is_searched && self.lost.is_empty()) {
            return;
        }
        self.is_searched = true;
        let is_missing = |(segment, needed): &(&SegmentId, &NeededSegment)| {
            !needed.taken && !self.is_available(**segment, needed)
        };
        let is_found =
            |(segment, needed): &(&SegmentId, &NeededSegment)| self.is_available(**segment, needed);
        let copied = |(segment, needed): (&SegmentId, &NeededSegment)| (*segment, *needed);
        let missing: Vec<_> = self.needed.iter().filter(is_missing).map(copied).collect();
        let found: Vec<_> = self.lost.iter().filter(is_found).map(copied).collect();
        for (segment, needed) in found {
            self.lost.remove(&segment);
            self.needed.insert(segment, needed);
        }
        for (segment, needed) in missing {
            self.needed.remove(&segment);
            let is_given_up = self.given_up.contains(&segment);
            planted::hook!(MISSING_SEGMENT_IGNORED => let is_given_up = true);
            if is_given_up {
                let master = self.master;
                tracing::warn!(%master, %segment, "skipping a segment that an operator gave up");
            } else {
                self.lost.insert(segment, needed);
                // Further appends would be wasted. Verifying goes on, so that the operator learns
                // of all lost segments at once.
                self.phase = GatherPhase::Verify;
            }
        }
    }

    /// Whether a reachable backup holds a matching replica of the segment.
    fn is_available(&self, segment: SegmentId, needed: &NeededSegment) -> bool {
        let mut copies = self.inventory.copies(segment);
        copies.any(|(server, info)| {
            !self.inventory.is_lost(server) && self.fits(segment, needed, info)
        })
    }

    /// Ends the verification phase once all available segments are verified. Fails if one is lost.
    pub(super) fn finish_verification(&mut self, now: Micros) -> Result<(), OrderReply> {
        if self.end.length as usize > SEGMENT_SIZE {
            let why = format!("the end of the log, {} bytes, exceeds a segment", self.end.length);
            return Err(OrderReply::CannotRecover(why));
        }
        if self.phase != GatherPhase::Verify {
            return Ok(());
        }
        let verified = if self.has_digest {
            self.needed.values().all(|needed| needed.verified)
        } else {
            self.needed.is_empty()
        };
        planted::hook!(FIRST_DAMAGE_ONLY if !self.lost.is_empty() => let verified = true);
        if !verified {
            return Ok(());
        }
        if self.lost.is_empty() {
            // An admitted replay gets here if its lost segments have turned up again.
            self.phase = if self.admitted { GatherPhase::Replay } else { GatherPhase::Admit };
        } else if self.inventory.is_settled(now) {
            return Err(self.failure());
        }
        Ok(())
    }

    fn failure(&self) -> OrderReply {
        let mut lost = self.lost.keys().copied();
        let mut why =
            lost.next().map_or_else(String::new, |segment| self.describe_missing(segment));
        match lost.count() {
            0 => {}
            more => why += &format!("; nor {}", plural::count(more, "more segment")),
        }
        OrderReply::CannotProve {
            why,
            segments: self.lost.keys().copied().take(MAX_GIVEN_UP).collect(),
        }
    }

    fn describe_missing(&self, segment: SegmentId) -> String {
        let master = self.master;
        let mut text =
            format!("no backup has an intact copy of segment {segment} of server {master}");
        for server in self.inventory.excluded_backups(segment) {
            text += &format!("; damaged on server {server}");
        }
        for (server, info) in self.inventory.copies(segment) {
            let state = if info.closed { "closed" } else { "open" };
            text += &if self.inventory.is_lost(server) {
                format!("; no answer from its backup on server {server}")
            } else {
                format!("; a different copy on server {server} ({} bytes, {state})", info.length)
            };
        }
        text
    }
}
