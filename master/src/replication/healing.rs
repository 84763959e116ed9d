//! Healing (re-replication): copies the closed segments that lack a replica to other backups.
//!
//! After a crash, every master has replicas to replace, and the copies share connections with the clients'
//! writes. So most copies are *paced*: they go in small pieces, and each acknowledgement lets the master send
//! the next piece. The master and the backup work at the same time, and a client's write waits behind only a
//! few pieces.
//!
//! Two kinds of copies are *urgent*, and not paced. A segment without any closed replica exists only in the
//! master's memory. A segment that was never synced delays commits or the cleaner.
//!
//! The cleaner's new survivors take the same path, as urgent copies. But sending one in a single burst would
//! occupy the workers of the master and of its backups for milliseconds. So while the master has clients, a
//! survivor goes to near backups in *slices* of [`COPY_SLICE`] bytes, with pauses between them.
//!
//! # Invariants
//! 1. Segments that lack a replica take turns. Urgent and paced copies have separate queues.
//! 2. Paced copies to near backups have only as many pieces in flight as keep the link busy. Copies to a
//!    distant backup follow a window instead (`paths.rs`).
//! 3. A backup that does not answer delays the copies to other backups by at most [`STALL_TIMEOUT`], and gets
//!    no further copy.
//! 4. While frames are few, survivors get frames in the order of their ids. The cleaner's sources are freed
//!    in that order, so a later survivor that went first would use up the reserved frames and free nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_wire::{Micros, SegmentId};

use super::damaged::DamagedReplicas;
use super::map::ReplicaMap;
use super::paths::TrafficClass;
use super::placement::place;
use super::reattaching::Reattaching;
use super::replica::{MAX_COPIES, MAX_PACED, Replica};
use super::segment::ReplicatedSegment;
use super::spreading::Spreading;
use crate::share::{Share, SlicePace};

/// Maximum segments per queue that one replication pass considers for a copy.
pub(super) const MAX_COPY_CANDIDATES: usize = 16;

/// Time without a reply after which a copy stops blocking the others.
const STALL_TIMEOUT: Duration = Duration::from_millis(500);

/// While frames are few, no paced copy begins for this long after the start of a recovery, which needs the
/// frames more.
const FRAME_PRIORITY_PERIOD: Duration = Duration::from_secs(30);

/// The bytes of a segment that each backup gets in one slice.
pub(super) const COPY_SLICE: u32 = 32 << 10;
/// About the time that sending one slice takes.
const COPY_SLICE_TIME: Duration = Duration::from_micros(150);

/// Closed segments that have lost a replica and wait for their turn to be copied.
#[derive(Debug, Default)]
pub(super) struct UnderReplicated {
    /// Segments that have no closed replica, or were never synced.
    urgent: HealingQueue,
    others: HealingQueue,
    /// Segments that have closed with fewer than k replicas, because servers were missing. They wait for a
    /// server to join.
    parked: BTreeSet<SegmentId>,
}

#[derive(Debug, Default)]
struct HealingQueue {
    waiting: BTreeSet<SegmentId>,
    /// The segment that had the last turn.
    cursor: SegmentId,
}

/// How copies give way to clients.
#[derive(Debug, Default)]
pub(crate) struct CopyPace {
    /// The cleaner's share of the time (`share.rs`). Sending new survivors gets the same share.
    pub(crate) survivors: Share,
    /// The share of routine work. A share below [`Share::ALL`] means that the master has clients, and healing
    /// then uses pieces as small as slices.
    pub(crate) healing: Share,
    slices: SlicePace,
}

impl UnderReplicated {
    /// Queues a segment that lacks a replica.
    pub(super) fn put(&mut self, id: SegmentId, urgent: bool) {
        self.remove(id);
        self.queue(urgent).waiting.insert(id);
    }

    /// Sets a segment aside until [`Self::resume`].
    pub(super) fn park(&mut self, id: SegmentId) {
        self.parked.insert(id);
    }

    /// Queues the parked segments.
    pub(super) fn resume(&mut self, is_urgent: impl Fn(SegmentId) -> bool) {
        for id in std::mem::take(&mut self.parked) {
            self.put(id, is_urgent(id));
        }
    }

    pub(super) fn remove(&mut self, id: SegmentId) {
        self.urgent.waiting.remove(&id);
        self.others.waiting.remove(&id);
        self.parked.remove(&id);
    }

    pub(super) fn contains(&self, id: SegmentId) -> bool {
        self.urgent.waiting.contains(&id)
            || self.others.waiting.contains(&id)
            || self.parked.contains(&id)
    }

    /// Whether both queues are empty. Parked segments do not count.
    pub(super) fn is_idle(&self) -> bool {
        self.urgent.waiting.is_empty() && self.others.waiting.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.urgent.waiting.len() + self.others.waiting.len() + self.parked.len()
    }

    /// The urgent segments. They include all new survivors, because those were never synced.
    pub(super) fn urgent(&self) -> impl Iterator<Item = &SegmentId> {
        self.urgent.waiting.iter()
    }

    fn queue(&mut self, urgent: bool) -> &mut HealingQueue {
        if urgent { &mut self.urgent } else { &mut self.others }
    }
}

impl HealingQueue {
    fn next(&mut self) -> Option<SegmentId> {
        let after = SegmentId(self.cursor.0 + 1);
        let next = self.waiting.range(after..).next();
        self.cursor = *next.or_else(|| self.waiting.first())?;
        Some(self.cursor)
    }
}

impl CopyPace {
    /// Whether a new survivor may send a slice now. If so, the slice is charged to the share, which delays
    /// later slices. Returns `None` for a segment that is not sent in slices.
    pub(super) fn take_survivor_slice(
        &mut self,
        now: Micros,
        segment: &ReplicatedSegment,
        length: u32,
    ) -> Option<bool> {
        if self.survivors == Share::ALL || !segment.is_new_survivor || length <= COPY_SLICE {
            return None;
        }
        let is_due = !self.slices.is_paused(now);
        if is_due {
            self.slices.charge(now, COPY_SLICE_TIME, self.survivors);
        }
        Some(is_due)
    }
}

/// How many more messages of paced copies may be sent to backups that are not distant.
pub(super) fn pieces_allowed(now: Micros, map: &ReplicaMap) -> usize {
    let paced = map.copies().filter(|segment| segment.is_paced());
    let mut limit = 1;
    let mut in_flight = 0;
    for replica in paced.flat_map(|segment| &segment.replicas) {
        if !is_stalled(now, replica) && !map.paths.is_distant(replica.backup) {
            limit = map.paths.near_pieces(replica.backup).max(limit);
            in_flight += replica.in_flight.len();
        }
    }
    limit.saturating_sub(in_flight)
}

impl ReplicatedSegment {
    /// Whether copying is urgent: no backup holds the segment closed, or it was never synced.
    pub(super) fn is_urgent(&self) -> bool {
        !self.was_synced || !self.replicas.iter().any(|replica| replica.acked.closed)
    }

    /// Whether the segment's copies are paced, so that they do not delay clients.
    pub(super) fn is_paced(&self) -> bool {
        self.closed_everywhere && !self.is_urgent()
    }

    /// The traffic class of the segment's messages, for flow control.
    pub(super) fn class(&self) -> TrafficClass {
        match self.closed_everywhere {
            false => TrafficClass::Head,
            true if self.is_urgent() => TrafficClass::UrgentCopy,
            true => TrafficClass::PacedCopy,
        }
    }
}

/// Starts to copy a few of the closed segments that lack a replica, round robin.
pub(super) fn begin_copies(
    now: Micros,
    map: &mut ReplicaMap,
    damaged: &DamagedReplicas,
    spreading: &mut Spreading,
    reattaching: &Reattaching,
) {
    if map.lacking.is_idle() {
        return;
    }
    // A stalled copy gives its place to another (invariant 3).
    let progressing =
        map.copies().filter(|copy| !copy.replicas.iter().any(|replica| is_stalled(now, replica)));
    let (urgent, paced): (Vec<_>, Vec<_>) = progressing.partition(|copy| copy.is_urgent());
    let paced = paced.len();
    let urgent = urgent.len();
    begin(now, map, damaged, spreading, true, MAX_COPIES.saturating_sub(urgent));
    // During a recovery, backups also hand out their reserved frames. Paced copies must not take those frames
    // from the recovery.
    let leaves_frames =
        map.runs_short_of_frames() && map.recovers_for_less_than(FRAME_PRIORITY_PERIOD);
    if !map.does_healing_wait() && !leaves_frames && !reattaching.delays_healing(map) {
        begin(now, map, damaged, spreading, false, MAX_PACED.saturating_sub(paced));
    }
}

/// Starts up to `vacancies` copies from the urgent or the paced queue.
fn begin(
    now: Micros,
    map: &mut ReplicaMap,
    damaged: &DamagedReplicas,
    spreading: &mut Spreading,
    urgent: bool,
    mut vacancies: usize,
) {
    // A segment for which no backup is free stays in the queue, so the attempts need a limit.
    let candidates = MAX_COPY_CANDIDATES.min(map.lacking.queue(urgent).waiting.len());
    for _ in 0..candidates {
        let next = map.lacking.queue(urgent).next().filter(|_| vacancies > 0);
        let Some(id) = next else { return };
        place(now, map, damaged, spreading, id);
        let segment = map.segments.get(&id);
        if segment
            .is_none_or(|segment| segment.copying() || segment.closed_on_all(map.target.required()))
        {
            map.lacking.remove(id);
            map.active.insert(id);
            vacancies -= 1;
        }
    }
}

/// Whether a replica's answer is so late that other copies stop waiting for it.
pub(super) fn is_stalled(now: Micros, replica: &Replica) -> bool {
    !replica.in_flight.is_empty() && now.since(replica.waiting_since) >= STALL_TIMEOUT
}
