//! Fetches the segments of a cut from all masters at once. The masters share one window, because
//! they share the driver's link.
//!
//! Two limits apply. The *window* bounds the bytes that are requested and not received, so that
//! they do not queue on the link. The *buffer* bounds the segments that are begun and not stored,
//! so that a slow location does not fill this process's memory. With 16 MiB of buffer and segments
//! of 8 MiB:
//!
//! ```text
//!  master 1   |-- fetch --|-- store --|
//!  master 2   |-- fetch ----|-- store --|
//!  master 3    waits in the queue     |-- fetch --|-- store --|
//! ```
//!
//! # Invariants
//! 1. A segment leaves here only if all its entries match their checksums (rule `verify-before-snapshot`).
//! 2. Segments that are being fetched or stored fit the buffer, or there is only one. Masters get
//!    buffer space in the order in which they began to wait.
//!
//! # The order
//! Each master names the segment that it needs back first. On a long link the driver does not wait
//! for that name, and fetches the oldest segment meanwhile.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ramkeep_rpc::outbound::OutboundEnd;
use ramkeep_wire::limits::{MAX_UNSENT, SNAPSHOT_IDLE_TIMEOUT, SNAPSHOT_PART};
use ramkeep_wire::snapshot::SnapshotResponse;
use ramkeep_wire::{Micros, ServerId, TransferPace};

use super::cut::{Cut, SegmentName};
use super::error::TakeError;
use super::exporter::{Exporter, WindowShare};
use super::masters::{MasterReply, Masters, obstacle};
use super::options::TakeOptions;
use super::reader::check_segment;

/// Maximum bytes in flight from all masters together.
const MAX_WINDOW: usize = 32 << 20;
/// Maximum bytes in flight from one master. They fit its send buffer.
const MAX_SHARE: usize = MAX_UNSENT / 4 * 3;
/// Maximum bytes in flight from a nearby master. It receives the requests in a burst, and its other
/// clients may wait for all of them.
const MAX_NEAR_SHARE: usize = 4 * SNAPSHOT_PART;

/// The copying of one cut.
#[derive(Debug)]
pub(super) struct Copying {
    exporters: BTreeMap<ServerId, Exporter>,
    /// The masters that wait for space in the buffer.
    queue: VecDeque<ServerId>,
    /// The segments that are being fetched or stored.
    buffered: BTreeSet<SegmentName>,
    buffer: usize,
    pace: TransferPace,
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
        for log in &cut.masters {
            let (stored, left): (Vec<SegmentName>, Vec<_>) =
                log.segments.iter().copied().partition(|name| options.stored.contains(name));
            if left.is_empty() {
                masters.end(now, log.master, None);
            } else {
                exporters.insert(log.master, Exporter::new(now, &left, &stored));
            }
        }
        let mut copying = Self {
            exporters,
            queue: VecDeque::new(),
            buffered: BTreeSet::new(),
            buffer: options.buffer,
            pace: TransferPace::new(SNAPSHOT_PART, MAX_WINDOW, 1),
            delayed: Duration::ZERO,
        };
        copying.handle_tick(now, masters);
        copying
    }

    /// Whether all segments are stored.
    pub(super) fn is_done(&self) -> bool {
        self.exporters.is_empty() && self.buffered.is_empty()
    }

    /// Handles a master's reply. Returns the segment that it completes, if any.
    pub(super) fn handle_reply(
        &mut self,
        now: Micros,
        masters: &mut Masters,
        server: ServerId,
        reply: MasterReply<'_>,
    ) -> Result<Option<(SegmentName, Vec<u8>)>, TakeError> {
        let exporter = self.exporters.get_mut(&server);
        let exporter = exporter.expect("nothing is told of a master that has ended");
        let (bytes, delay) = match &reply {
            Ok((SnapshotResponse::Part, part)) => (part.len(), exporter.handle_part(now, part)),
            Ok((SnapshotResponse::Next { segment: Some(segment), delayed_us }, _)) => {
                self.delayed = self.delayed.max(Duration::from_micros(*delayed_us));
                (0, exporter.handle_next(now, *segment))
            }
            // The master keeps its cut until the idle timeout, so a new connection can resume.
            Err(end)
                if *end != OutboundEnd::Nobody
                    && now.since(exporter.last_reply) < SNAPSHOT_IDLE_TIMEOUT =>
            {
                exporter.handle_lost(now);
                return Ok(None);
            }
            _ => (0, None),
        };
        let Some(delay) = delay else {
            return Err(TakeError::Interrupted(obstacle(server, reply)));
        };
        self.measure(bytes, delay);
        self.advance(now, masters, server)
    }

    /// Updates the window with a response. All masters count with the largest round-trip time, so
    /// that distance is not mistaken for queueing.
    fn measure(&mut self, bytes: usize, delay: Duration) {
        let farther = |known: Duration, exporter: &Exporter| Some(known.max(exporter.min_rtt?));
        if let Some(farthest) = self.exporters.values().try_fold(Duration::ZERO, farther) {
            let others: usize = self.exporters.values().map(Exporter::in_flight).sum();
            self.pace.answered(bytes, bytes + others, farthest + delay);
        }
    }

    /// Verifies and returns a completed segment, if any, and sends the next requests.
    fn advance(
        &mut self,
        now: Micros,
        masters: &mut Masters,
        server: ServerId,
    ) -> Result<Option<(SegmentName, Vec<u8>)>, TakeError> {
        let share = self.share();
        let exporter = self.exporters.get_mut(&server).expect("it has just answered");
        let whole = exporter.pop_complete();
        let unverified = whole.as_ref();
        planted::hook!(EXPORT_UNVERIFIED => let unverified = None);
        if let Some((name, bytes)) = unverified
            && let Err(error) = check_segment(server, name, bytes)
        {
            masters.end(now, server, Some(name.segment));
            return Err(TakeError::Corrupt { server, error });
        }
        if !exporter.is_fetching() && exporter.next_segment().is_none() {
            self.exporters.remove(&server);
            masters.end(now, server, None);
        } else {
            send(now, masters, server, exporter, share);
            if exporter.wants_segment(share) && !self.queue.contains(&server) {
                self.queue.push_back(server);
            }
        }
        self.admit(now, masters);
        Ok(whole)
    }

    pub(super) fn handle_stored(&mut self, now: Micros, masters: &mut Masters, name: &SegmentName) {
        self.buffered.remove(name);
        self.admit(now, masters);
    }

    /// Starts fetches while the buffer has space. Skips masters that are not ready.
    fn admit(&mut self, now: Micros, masters: &mut Masters) {
        let share = self.share();
        let mut used: usize = self.buffered.iter().map(|name| name.length as usize).sum();
        let mut is_full = false;
        self.queue.retain(|server| {
            let exporter = self.exporters.get_mut(server).expect("it has segments left");
            let name = exporter.next_segment().expect("only this loop begins segments");
            let length = name.length as usize;
            // Once a segment does not fit, no later one may pass it, or small ones could starve it.
            // An empty buffer takes any segment.
            is_full |= used > 0 && used + length > self.buffer;
            if is_full || !exporter.wants_segment(share) {
                return true;
            }
            used += length;
            self.buffered.insert(name);
            exporter.begin(name);
            send(now, masters, *server, exporter, share);
            false
        });
    }

    /// The share of the window for each master that is sending segments.
    fn share(&self) -> WindowShare {
        let fetching = self.exporters.values().filter(|exporter| exporter.is_fetching()).count();
        let max_bytes = if self.pace.is_near() { MAX_NEAR_SHARE } else { MAX_SHARE };
        let bytes = self.pace.limit().div_ceil(fetching.max(1)).min(max_bytes);
        let part = self.pace.piece_within(bytes);
        WindowShare { bytes, part, prefetches: !self.pace.is_near() }
    }

    pub(super) fn handle_tick(&mut self, now: Micros, masters: &mut Masters) {
        let share = self.share();
        for (server, exporter) in &mut self.exporters {
            if exporter.due.is_some_and(|due| due <= now) {
                send(now, masters, *server, exporter, share);
            }
        }
    }

    pub(super) fn next_timeout(&self) -> Option<Micros> {
        self.exporters.values().filter_map(|exporter| exporter.due).min()
    }
}

/// Sends the requests that the state of an exporter calls for.
fn send(
    now: Micros,
    masters: &mut Masters,
    server: ServerId,
    exporter: &mut Exporter,
    share: WindowShare,
) {
    while let Some(step) = exporter.poll_step(now, share) {
        masters.send(now, server, step);
    }
}
