//! Healing: re-replicates closed segments that lack a replica, throttled in favour of clients.
//!
//! After a crash, every master has replicas to replace. At full speed those copies would compete with
//! all writes, although each segment usually still has a replica. If a piece takes 1 ms:
//!
//! ```text
//!  ms   0     1                   6     7                   12
//!       |piece|     cooldown      |piece|     cooldown      |
//! ```
//!
//! A new survivor goes to near backups at 32 KiB a millisecond. In one burst, it would take the
//! workers of the master and of its backups for milliseconds.
//!
//! # Invariants
//! 1. Segments that lack a replica take turns. Two kinds are urgent and not paced: segments without
//!    any closed replica, and those that were never synced, for which commits or the cleaner wait.
//! 2. Paced copies have at most one message in flight. After its answer they pause
//!    `COOLDOWN_FACTOR` times as long as the answer took, so healing slows down on a loaded
//!    machine. Copies to a distant backup follow a window instead (`paths.rs`), because their round
//!    trips are spent in the network, and say nothing about load.
//! 3. A backup that does not answer holds up others for [`STALL_TIMEOUT`] at most, and gets no further
//!    copy.
//! 4. While frames are few, survivors get them in the order of their ids. Sources leave in that
//!    order, so later survivors would use up the reserve and free nothing.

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

/// Maximum segments per queue that one pump considers for a copy.
pub(super) const MAX_COPY_CANDIDATES: usize = 16;

/// Time without a reply after which a copy stops blocking the others.
const STALL_TIMEOUT: Duration = Duration::from_millis(500);

/// How long paced copies leave the last frames to a recovery.
const FRAME_PRIORITY_PERIOD: Duration = Duration::from_secs(30);

/// The cooldown as a multiple of the last round trip: copies use at most a sixth of the time.
const COOLDOWN_FACTOR: u32 = 5;

/// Maximum cooldown, so that one slow reply does not stall healing.
const MAX_COOLDOWN: Duration = Duration::from_millis(50);

/// The bytes that each backup gets of a paced survivor at a time, and the interval between those.
pub(super) const SURVIVOR_SLICE: u32 = 32 << 10;
const SURVIVOR_INTERVAL: Duration = Duration::from_millis(1);

/// Closed segments that have lost a replica and wait for their turn to be copied.
#[derive(Debug, Default)]
pub(super) struct UnderReplicated {
    /// Segments that have no closed replica, or were never synced.
    urgent: HealingQueue,
    others: HealingQueue,
    /// Segments that every live backup has. They wait for another server.
    parked: BTreeSet<SegmentId>,
}

#[derive(Debug, Default)]
struct HealingQueue {
    waiting: BTreeSet<SegmentId>,
    /// The segment that had the last turn.
    cursor: SegmentId,
}

/// The throttle for paced copies.
#[derive(Debug, Default)]
pub(crate) struct HealingPace {
    cooldown_until: Micros,
    /// Whether new survivors go to near backups in slices, in favour of clients.
    slices_survivors: bool,
    next_survivor_slice: Micros,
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

    /// Whether no segment waits for its turn. Parked ones do not.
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

impl HealingPace {
    pub(crate) fn set_slices_survivors(&mut self, slices: bool) {
        self.slices_survivors = slices;
    }

    /// Whether a survivor may send a slice. If so, the next one must wait. `None` for a segment
    /// that is not sent in slices.
    pub(super) fn take_survivor_slice(
        &mut self,
        now: Micros,
        segment: &ReplicatedSegment,
        length: u32,
    ) -> Option<bool> {
        if !(self.slices_survivors && segment.is_new_survivor && length > SURVIVOR_SLICE) {
            return None;
        }
        let is_due = now >= self.next_survivor_slice;
        if is_due {
            self.next_survivor_slice = now + SURVIVOR_INTERVAL;
        }
        Some(is_due)
    }

    /// Starts the cooldown after the reply to a message sent at `sent`.
    pub(super) fn answered(&mut self, now: Micros, sent: Micros) {
        let cooldown = (now.since(sent) * COOLDOWN_FACTOR).min(MAX_COOLDOWN);
        self.cooldown_until = self.cooldown_until.max(now + cooldown);
    }

    /// Whether a message of a paced copy may be sent to a backup that is not distant.
    pub(super) fn may_copy(&self, now: Micros, map: &ReplicaMap) -> bool {
        if now < self.cooldown_until {
            return false;
        }
        let paced = map.copies().filter(|segment| segment.is_paced());
        let mut replicas = paced.flat_map(|segment| &segment.replicas);
        replicas.all(|replica| {
            replica.in_flight.is_empty()
                || is_stalled(now, replica)
                || map.paths.is_distant(replica.backup)
        })
    }
}

impl ReplicatedSegment {
    /// Whether copying is urgent: no backup holds the segment closed, or it was never synced.
    pub(super) fn is_urgent(&self) -> bool {
        !self.was_synced || !self.replicas.iter().any(|replica| replica.acked.closed)
    }

    /// Whether the segment is copied slowly, in favour of clients.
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
    // The backups open their reserve during a recovery, which needs it more.
    let leaves_frames =
        map.runs_short_of_frames() && map.recovers_for_less_than(FRAME_PRIORITY_PERIOD);
    if !map.is_recovering() && !leaves_frames && !reattaching.is_offering() {
        begin(now, map, damaged, spreading, false, MAX_PACED.saturating_sub(paced));
    }
}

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
