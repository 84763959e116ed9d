//! The requests to one master whose segments are copied.
//!
//! # Invariants
//! 1. Segments arrive in the order in which they began, and their parts in the order of offsets.
//! 2. A request is under way, or one is due within [`KEEP_ALIVE_INTERVAL`].

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ramkeep_wire::snapshot::SnapshotStep;
use ramkeep_wire::{Micros, SegmentId};

use super::cut::SegmentName;

/// Interval between requests to a master while the buffer is full.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before reconnecting after a lost connection.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// One master's part of the window.
#[derive(Clone, Copy, Debug)]
pub(super) struct WindowShare {
    /// Another part is requested while fewer bytes than this are in flight. Never 0.
    pub(super) bytes: usize,
    /// The bytes of a part.
    pub(super) part: usize,
    /// Whether a segment may begin before the master has named it, which saves two round trips.
    pub(super) prefetches: bool,
}

/// A request for a part.
#[derive(Clone, Copy, Debug)]
struct PendingPart {
    sent: Micros,
    length: usize,
}

/// A request that releases segments and asks for the next one.
#[derive(Clone, Copy, Debug)]
struct PendingAdvance {
    sent: Micros,
    /// Number of segments that the request releases.
    released: usize,
}

/// A segment that is being received.
#[derive(Debug)]
struct IncomingSegment {
    name: SegmentName,
    bytes: Vec<u8>,
    /// The offset up to which parts were requested.
    requested: usize,
}

/// A master that still holds segments.
#[derive(Debug)]
pub(super) struct Exporter {
    /// Segments whose fetch has not started.
    left: BTreeMap<SegmentId, SegmentName>,
    incoming: VecDeque<IncomingSegment>,
    /// Segments that the master can release. They are resent until it acknowledges them.
    done: Vec<SegmentId>,
    /// The segment that the master named last.
    named: Option<SegmentId>,
    parts: VecDeque<PendingPart>,
    advance: Option<PendingAdvance>,
    /// The time of the next request. `None` while one is in flight.
    pub(super) due: Option<Micros>,
    pub(super) last_reply: Micros,
    /// The minimum round-trip time observed.
    pub(super) min_rtt: Option<Duration>,
}

impl Exporter {
    pub(super) fn new(now: Micros, left: &[SegmentName], stored: &[SegmentName]) -> Self {
        Self {
            left: left.iter().map(|name| (name.segment, *name)).collect(),
            incoming: VecDeque::new(),
            done: stored.iter().map(|name| name.segment).collect(),
            named: None,
            parts: VecDeque::new(),
            advance: None,
            due: Some(now),
            last_reply: now,
            min_rtt: None,
        }
    }

    /// The bytes that were requested and not yet received.
    pub(super) fn in_flight(&self) -> usize {
        self.incoming.iter().map(|segment| segment.requested - segment.bytes.len()).sum()
    }

    pub(super) fn is_fetching(&self) -> bool {
        !self.incoming.is_empty()
    }

    /// The segment to begin next: the one that the master has named, or else its oldest.
    pub(super) fn next_segment(&self) -> Option<SegmentName> {
        let named = self.named.and_then(|id| self.left.get(&id));
        named.or_else(|| self.left.values().next()).copied()
    }

    /// Whether a segment should begin.
    pub(super) fn wants_segment(&self, share: WindowShare) -> bool {
        let is_ready = match share.prefetches {
            true => self.in_flight() < share.bytes,
            false => !self.is_fetching() && self.advance.is_none(),
        };
        is_ready && !self.left.is_empty()
    }

    pub(super) fn begin(&mut self, name: SegmentName) {
        self.left.remove(&name.segment);
        let bytes = Vec::with_capacity(name.length as usize);
        self.incoming.push_back(IncomingSegment { name, bytes, requested: 0 });
    }

    /// The next request that the state calls for.
    pub(super) fn poll_step(&mut self, now: Micros, share: WindowShare) -> Option<SnapshotStep> {
        let is_due = self.due.is_some_and(|due| due <= now);
        if self.advance.is_none() && (is_due || !self.done.is_empty()) {
            self.due = None;
            self.advance = Some(PendingAdvance { sent: now, released: self.done.len() });
            return Some(SnapshotStep::Advance { done: self.done.clone() });
        }
        if self.in_flight() >= share.bytes {
            return None;
        }
        let next =
            self.incoming.iter_mut().find(|next| next.requested < next.name.length as usize)?;
        let length = share.part.min(next.name.length as usize - next.requested);
        let segment = next.name.segment;
        // A segment is shorter than 16 MiB.
        let offset = next.requested as u32;
        next.requested += length;
        self.due = None;
        self.parts.push_back(PendingPart { sent: now, length });
        Some(SnapshotStep::FetchUpTo { segment, offset, length: length as u32 })
    }

    /// Appends a part. Returns its delay, or `None` if it is not the one that is due.
    pub(super) fn handle_part(&mut self, now: Micros, part: &[u8]) -> Option<Duration> {
        let requested =
            self.parts.pop_front().filter(|requested| requested.length == part.len())?;
        self.incoming.front_mut()?.bytes.extend_from_slice(part);
        Some(self.delay(now, requested.sent))
    }

    /// Handles the master's choice of the next segment. Returns the response's delay, or `None` if
    /// the response is invalid.
    pub(super) fn handle_next(&mut self, now: Micros, segment: SegmentId) -> Option<Duration> {
        let requested = self.advance.take()?;
        // Segments that were completed after the request left are not released yet.
        self.done.drain(..requested.released);
        self.named = Some(segment);
        // The buffer may stay full for long, and a master ends a snapshot that is idle.
        if !self.is_fetching() {
            self.due = Some(now + KEEP_ALIVE_INTERVAL);
        }
        let is_held = self.left.contains_key(&segment)
            || self.done.contains(&segment)
            || self.incoming.iter().any(|incoming| incoming.name.segment == segment);
        is_held.then(|| self.delay(now, requested.sent))
    }

    /// Handles a lost connection, which drops all requests in flight.
    pub(super) fn handle_lost(&mut self, now: Micros) {
        self.due = Some(now + RECONNECT_DELAY);
        self.advance = None;
        self.parts.clear();
        for segment in &mut self.incoming {
            segment.requested = segment.bytes.len();
        }
    }

    /// Takes a complete segment. A later request releases it on the master.
    pub(super) fn pop_complete(&mut self) -> Option<(SegmentName, Vec<u8>)> {
        self.incoming.front().filter(|first| first.bytes.len() == first.name.length as usize)?;
        let whole = self.incoming.pop_front()?;
        self.done.push(whole.name.segment);
        Some((whole.name, whole.bytes))
    }

    /// Records a response. Returns its queueing delay: its round-trip time above the minimum.
    fn delay(&mut self, now: Micros, sent: Micros) -> Duration {
        let elapsed = now.since(sent);
        let fastest = self.min_rtt.map_or(elapsed, |known| known.min(elapsed));
        self.min_rtt = Some(fastest);
        self.last_reply = now;
        elapsed - fastest
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::snapshot::LogId;
    use ramkeep_wire::snapshot::SnapshotStep::{Advance, FetchUpTo};

    use super::*;

    const FAR: WindowShare = WindowShare { bytes: 12, part: 6, prefetches: true };
    const NOW: Micros = Micros(0);

    fn name(id: u64) -> SegmentName {
        SegmentName { log: LogId([0; 16]), segment: SegmentId(id), length: 10 }
    }

    fn part(id: u64, offset: u32, length: u32) -> SnapshotStep {
        FetchUpTo { segment: SegmentId(id), offset, length }
    }

    fn steps(exporter: &mut Exporter, share: WindowShare) -> Vec<SnapshotStep> {
        std::iter::from_fn(|| exporter.poll_step(NOW, share)).collect()
    }

    /// A master of three segments. It has named the second, and that one has begun.
    fn begun() -> Exporter {
        let mut exporter = Exporter::new(NOW, &[1, 2, 3].map(name), &[]);
        assert_eq!(steps(&mut exporter, FAR), [Advance { done: vec![] }]);
        exporter.handle_next(NOW, SegmentId(2)).unwrap();
        assert_eq!(exporter.next_segment(), Some(name(2)));
        exporter.begin(name(2));
        exporter
    }

    #[test]
    fn the_window_spans_segments_and_only_lost_parts_are_asked_for_again() {
        let mut exporter = begun();
        assert_eq!(steps(&mut exporter, FAR), [part(2, 0, 6), part(2, 6, 4)]);
        assert!(exporter.wants_segment(FAR));
        exporter.begin(exporter.next_segment().unwrap());
        assert_eq!(steps(&mut exporter, FAR), [part(1, 0, 6)]);
        assert!(!exporter.wants_segment(FAR));

        exporter.handle_part(NOW, b"012345").unwrap();
        assert_eq!(exporter.pop_complete(), None);
        exporter.handle_lost(NOW);
        assert_eq!(steps(&mut exporter, FAR), [part(2, 6, 4), part(1, 0, 6), part(1, 6, 4)]);
        exporter.handle_part(NOW, b"6789").unwrap();
        assert_eq!(exporter.pop_complete(), Some((name(2), b"0123456789".to_vec())));
        assert_eq!(steps(&mut exporter, FAR), [Advance { done: vec![SegmentId(2)] }]);
        assert_eq!(exporter.handle_part(NOW, b"short"), None);
        assert_eq!(exporter.handle_next(NOW, SegmentId(2)), None);
    }

    #[test]
    fn a_near_master_names_each_segment() {
        let share = WindowShare { prefetches: false, ..FAR };
        let mut exporter = begun();
        assert_eq!(steps(&mut exporter, share), [part(2, 0, 6), part(2, 6, 4)]);
        assert!(!exporter.wants_segment(share));
    }
}
