//! Fetches the segments of a cut from all masters at once, in the order that each master asks for.
//!
//! # Invariants
//! 1. A segment leaves here only if all its entries fit their checksums (SAFETY 54).
//! 2. Segments that are being fetched or stored fit the buffer, or there is only one. Masters get
//!    room in the order in which they began to wait.
//! 3. Every master that holds segments gets a request each [`KEEP_ALIVE`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ramkeep_rpc::outbound::OutboundEnd;
use ramkeep_wire::limits::{MAX_SNAPSHOT_SILENCE, SNAPSHOT_PART};
use ramkeep_wire::snapshot::{SnapshotResponse, SnapshotStep};
use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::cut::{Cut, SegmentName};
use super::error::TakeError;
use super::masters::{MasterReply, Masters, obstacle};
use super::options::TakeOptions;
use super::reader::check_segment;
use crate::mutants;

/// Parts that are asked of one master at a time. Its other clients may wait for all of them.
const PARTS_IN_FLIGHT: usize = 4;
/// The pause between two requests to a master while the buffer is full.
const KEEP_ALIVE: Duration = Duration::from_millis(500);
/// The pause after a connection was lost.
const RECONNECT: Duration = Duration::from_millis(50);

/// A segment on its way.
#[derive(Debug)]
struct ArrivingSegment {
    name: SegmentName,
    bytes: Vec<u8>,
    /// The parts before this offset were asked for.
    asked: usize,
}

/// A master that still holds segments.
#[derive(Debug)]
struct Exporter {
    left: BTreeMap<SegmentId, SegmentName>,
    /// Segments that the master can let go. Told until it has answered.
    done: Vec<SegmentId>,
    /// The segment that the master named last.
    next: Option<SegmentName>,
    arriving: Option<ArrivingSegment>,
    /// When to ask again. `None` while a request is under way.
    due: Option<Micros>,
    heard: Micros,
}

impl Exporter {
    /// Sends the requests that the state calls for.
    fn ask(&mut self, now: Micros, masters: &mut Masters, server: ServerId) {
        self.due = None;
        let Some(arriving) = &mut self.arriving else {
            let done = self.done.clone();
            return masters.ask(now, server, SnapshotStep::Advance { done });
        };
        let window = arriving.bytes.len() + PARTS_IN_FLIGHT * SNAPSHOT_PART;
        while arriving.asked < window.min(arriving.name.length as usize) {
            // A segment is shorter than 16 MiB.
            let segment = arriving.name.segment;
            let offset = arriving.asked as u32;
            masters.ask(now, server, SnapshotStep::Fetch { segment, offset });
            arriving.asked += SNAPSHOT_PART;
        }
    }

    /// Appends a part. Returns false if it is not the one that is due.
    fn take_part(&mut self, part: &[u8]) -> bool {
        let Some(ArrivingSegment { name, bytes, .. }) = &mut self.arriving else {
            return false;
        };
        let fits = part.len() == SNAPSHOT_PART.min(name.length as usize - bytes.len());
        if fits {
            bytes.extend_from_slice(part);
        }
        fits
    }
}

/// The copying of one cut.
#[derive(Debug)]
pub(super) struct Copying {
    exporters: BTreeMap<ServerId, Exporter>,
    /// The masters that wait for room in the buffer.
    queue: VecDeque<ServerId>,
    /// The segments that are being fetched or stored.
    buffered: BTreeSet<SegmentName>,
    buffer: usize,
    pub(super) delayed: Duration,
}

impl Copying {
    pub(super) fn new(
        now: Micros,
        masters: &mut Masters,
        cut: &Cut,
        options: &TakeOptions,
    ) -> Self {
        let mut exporters = BTreeMap::new();
        for one in &cut.masters {
            let is_stored = |name: &&SegmentName| options.stored.contains(name);
            let (done, left): (Vec<&SegmentName>, Vec<_>) =
                one.segments.iter().partition(is_stored);
            if left.is_empty() {
                masters.end(now, one.master, None);
                continue;
            }
            let mut exporter = Exporter {
                left: left.into_iter().map(|name| (name.segment, *name)).collect(),
                done: done.into_iter().map(|name| name.segment).collect(),
                next: None,
                arriving: None,
                due: None,
                heard: now,
            };
            exporter.ask(now, masters, one.master);
            exporters.insert(one.master, exporter);
        }
        Self {
            exporters,
            queue: VecDeque::new(),
            buffered: BTreeSet::new(),
            buffer: options.buffer,
            delayed: Duration::ZERO,
        }
    }

    /// Whether all segments are stored.
    pub(super) fn is_done(&self) -> bool {
        self.exporters.is_empty() && self.buffered.is_empty()
    }

    /// Returns a segment that is complete.
    pub(super) fn handle_heard(
        &mut self,
        now: Micros,
        masters: &mut Masters,
        server: ServerId,
        heard: MasterReply<'_>,
    ) -> Result<Option<(SegmentName, Vec<u8>)>, TakeError> {
        let exporter = self.exporters.get_mut(&server);
        let exporter = exporter.expect("nothing is told of a master that has ended");
        match heard {
            Ok((SnapshotResponse::Part, part)) if exporter.take_part(part) => {
                exporter.heard = now;
                return self.go_on(now, masters, server);
            }
            Ok((SnapshotResponse::Next { segment: Some(segment), delayed_us }, _))
                if exporter.arriving.is_none() && exporter.left.contains_key(&segment) =>
            {
                exporter.heard = now;
                exporter.due = Some(now + KEEP_ALIVE);
                exporter.done.clear();
                if exporter.next.replace(exporter.left[&segment]).is_none() {
                    self.queue.push_back(server);
                }
                self.delayed = self.delayed.max(Duration::from_micros(delayed_us));
            }
            Err(end)
                if end != OutboundEnd::Nobody
                    && now.since(exporter.heard) < MAX_SNAPSHOT_SILENCE =>
            {
                exporter.due = Some(now + RECONNECT);
                if let Some(arriving) = &mut exporter.arriving {
                    arriving.asked = arriving.bytes.len();
                }
            }
            _ => return Err(TakeError::Interrupted(obstacle(server, heard))),
        }
        self.admit(now, masters);
        Ok(None)
    }

    /// Asks for what follows a part.
    fn go_on(
        &mut self,
        now: Micros,
        masters: &mut Masters,
        server: ServerId,
    ) -> Result<Option<(SegmentName, Vec<u8>)>, TakeError> {
        let exporter = self.exporters.get_mut(&server).expect("it has just answered");
        let is_whole = |one: &mut ArrivingSegment| one.bytes.len() == one.name.length as usize;
        let whole = exporter.arriving.take_if(is_whole);
        if let Some(ArrivingSegment { name, bytes, .. }) = &whole {
            if let Err(error) = check_segment(server, name, bytes)
                && !mutants::EXPORT_UNVERIFIED.is_planted()
            {
                masters.end(now, server, Some(name.segment));
                return Err(TakeError::Corrupt { server, error });
            }
            exporter.left.remove(&name.segment);
            exporter.done.push(name.segment);
        }
        if exporter.left.is_empty() {
            self.exporters.remove(&server);
            masters.end(now, server, None);
        } else {
            exporter.ask(now, masters, server);
        }
        Ok(whole.map(|one| (one.name, one.bytes)))
    }

    pub(super) fn handle_stored(&mut self, now: Micros, masters: &mut Masters, name: &SegmentName) {
        self.buffered.remove(name);
        self.admit(now, masters);
    }

    /// Begins to fetch while the buffer has room. Passes over masters whose answer is due.
    fn admit(&mut self, now: Micros, masters: &mut Masters) {
        let mut used: usize = self.buffered.iter().map(|one| one.length as usize).sum();
        let mut is_full = false;
        self.queue.retain(|server| {
            let exporter = self.exporters.get_mut(server).expect("it has segments left");
            let name = exporter.next.expect("it has named one");
            let length = name.length as usize;
            is_full |= used > 0 && used + length > self.buffer;
            if is_full || exporter.due.is_none() {
                return true;
            }
            used += length;
            self.buffered.insert(name);
            exporter.next = None;
            exporter.arriving =
                Some(ArrivingSegment { name, bytes: Vec::with_capacity(length), asked: 0 });
            exporter.ask(now, masters, *server);
            false
        });
    }

    pub(super) fn handle_tick(&mut self, now: Micros, masters: &mut Masters) {
        for (server, exporter) in &mut self.exporters {
            if exporter.due.is_some_and(|due| due <= now) {
                exporter.ask(now, masters, *server);
            }
        }
    }

    pub(super) fn next_timeout(&self) -> Option<Micros> {
        self.exporters.values().filter_map(|one| one.due).min()
    }
}
