//! What the acknowledgements tell about the network path to each backup: how much may be in flight,
//! and how long an answer may take.
//!
//! # Invariants
//! 1. A head's bytes wait in the log and not in the network, where they would delay leases,
//!    heartbeats and probes. Its window shrinks only for delays that matter to those.
//! 2. All copies of closed segments to one backup share a window. If the backup is distant, that
//!    window keeps the queue so short that clients hardly notice it.
//! 3. A backup's own slowness at most doubles its timeout. More takes slow answers of another
//!    backup, which show that a replacement would be no quicker.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::limits::MAX_REPLICATES_IN_FLIGHT;
use ramkeep_wire::{Micros, ServerId, TransferWindow};

use super::ReplicationConfig;
use super::replica::{COPY_IN_FLIGHT, MAX_BYTES_IN_FLIGHT, Replica, SendLimits, Unacknowledged};

/// The first and smallest window of a head.
pub const MIN_HEAD_WINDOW: u32 = 64 << 10;
/// The first and smallest window of the copies to a distant backup.
const MIN_COPY_WINDOW: usize = 16 << 10;
/// The window of heads takes a quicker answer for one over an empty link. A busy machine causes
/// such delays too, and smaller messages would only add to its work.
const HARMLESS_DELAY: Duration = Duration::from_millis(20);
/// From this round trip on, a message spends its time in the network rather than in the machines.
const DISTANT: Duration = Duration::from_micros(500);
/// After a pause, TCP sends about this much in a round trip, and then twice as much in each.
const SLOW_START_BYTES: u32 = 14 << 10;

/// A window may take so much of a lasting queue for part of the link. Without a bound, windows that
/// share a link would outbid each other.
const STANDING_QUEUE: Duration = Duration::from_millis(30);
/// The same bound for copies that yield to clients.
const PACED_QUEUE: Duration = Duration::from_millis(2);
/// The round trip has grown if all answers were slower for so long, and they were so many.
const REMEASURE_EVERY: Duration = Duration::from_secs(2);
const REMEASURE_ANSWERS: u64 = 16;

/// What a message carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TrafficClass {
    Head,
    UrgentCopy,
    PacedCopy,
}

/// The paths to the connected backups.
#[derive(Debug)]
pub(super) struct BackupPaths {
    paths: BTreeMap<ServerId, BackupPath>,
    min_head_window: u32,
    /// The longest timeout. A slow answer is also remembered for this long.
    longest: Duration,
}

#[derive(Debug)]
struct BackupPath {
    /// The window of heads, and of copies unless the backup is distant.
    lenient: TransferWindow,
    /// The window of copies if the backup is distant.
    strict: TransferWindow,
    /// The time of an answer over the empty link.
    round_trip: Option<Duration>,
    /// The answers since `measured_at`, and the time of the quickest.
    answers: u64,
    quickest: Duration,
    measured_at: Micros,
    /// The time of the slowest recent answer, and until when it counts.
    slowest: Duration,
    slowest_until: Micros,
    /// When the last answer came, and when its message was sent.
    answered_at: Micros,
    asked_at: Micros,
}

impl BackupPaths {
    pub(super) fn new(config: &ReplicationConfig) -> Self {
        Self {
            paths: BTreeMap::new(),
            min_head_window: config.min_head_window,
            longest: Duration::from_micros(config.slow_copy_us),
        }
    }

    /// Measures from the start, because a new connection may take another route.
    pub(super) fn connected(&mut self, backup: ServerId) {
        let most = MAX_BYTES_IN_FLIGHT as usize;
        let path = BackupPath {
            lenient: TransferWindow::new(self.min_head_window as usize, most),
            strict: TransferWindow::new(MIN_COPY_WINDOW, most),
            round_trip: None,
            answers: 0,
            quickest: Duration::MAX,
            measured_at: Micros(0),
            slowest: Duration::ZERO,
            slowest_until: Micros(0),
            answered_at: Micros(0),
            asked_at: Micros(0),
        };
        self.paths.insert(backup, path);
    }

    pub(super) fn forget(&mut self, backup: ServerId) {
        self.paths.remove(&backup);
    }

    /// Notes the answer to a message.
    #[inline]
    pub(super) fn answered(
        &mut self,
        now: Micros,
        backup: ServerId,
        message: &Unacknowledged,
        class: TrafficClass,
    ) {
        let Some(path) = self.paths.get_mut(&backup) else {
            return;
        };
        let elapsed = now.since(message.sent_at);
        path.answered_at = now;
        path.asked_at = message.sent_at;
        if elapsed > path.slowest || now >= path.slowest_until {
            path.slowest = elapsed;
            path.slowest_until = now + self.longest;
        }
        let round_trip = path.measure(now, elapsed);
        let bytes = message.bytes as usize;
        let in_flight = message.window_used as usize;
        if class != TrafficClass::Head && path.is_distant() {
            // A question for the disk says nothing about the time that bytes take.
            if bytes > 0 {
                path.strict.answered(bytes, in_flight, elapsed);
            }
            let queue = if class == TrafficClass::PacedCopy { PACED_QUEUE } else { STANDING_QUEUE };
            limit_base(&mut path.strict, round_trip + queue);
        } else if elapsed > HARMLESS_DELAY || in_flight >= path.lenient.limit() / 2 {
            path.lenient.answered(bytes, in_flight, elapsed.max(HARMLESS_DELAY));
            limit_base(&mut path.lenient, round_trip + STANDING_QUEUE);
        }
    }

    /// Whether the network limits the copies to a backup, rather than the machines.
    pub(super) fn is_distant(&self, backup: ServerId) -> bool {
        self.paths.get(&backup).is_some_and(BackupPath::is_distant)
    }

    /// What may be sent to a head's replica.
    #[inline]
    pub(super) fn head_limits(&self, backup: ServerId) -> SendLimits {
        let path = self.paths.get(&backup);
        let window = path.map_or(self.min_head_window, |path| path.lenient.limit() as u32);
        SendLimits { window, taken: 0, message: window, pieces: MAX_REPLICATES_IN_FLIGHT }
    }

    /// What may be sent to a copy, while other copies to its backup have `taken` bytes in flight.
    pub(super) fn copy_limits(&self, backup: ServerId, taken: u32) -> SendLimits {
        let Some(path) = self.paths.get(&backup).filter(|path| path.is_distant()) else {
            return SendLimits { taken, pieces: COPY_IN_FLIGHT, ..self.head_limits(backup) };
        };
        let window = path.strict.limit() as u32;
        SendLimits { window, taken, message: window / 2, pieces: MAX_REPLICATES_IN_FLIGHT }
    }

    /// For how long a replica's backup has been silent, if that is longer than `least_us` and than
    /// the network explains.
    pub(super) fn undue_silence(
        &self,
        now: Micros,
        replica: &Replica,
        least_us: u64,
    ) -> Option<Duration> {
        let oldest = replica.in_flight.front().filter(|_| replica.has_waited(now, least_us))?;
        let mut silence = now.since(replica.waiting_since);
        let Some(path) = self.paths.get(&replica.backup) else {
            return Some(silence);
        };
        // The backup still works through earlier messages, which belong to other segments.
        if path.asked_at <= oldest.sent_at {
            silence = silence.min(now.since(path.answered_at));
        }
        let least = Duration::from_micros(least_us);
        let rounds = (oldest.bytes / SLOW_START_BYTES + 1).ilog2();
        let own = path.timeout(now, rounds).min(2 * least);
        let others = self.paths.iter().filter(|(backup, _)| **backup != replica.backup);
        let timeout = others.map(|(_, path)| path.timeout(now, rounds)).fold(own, Duration::max);
        (silence > timeout.min(self.longest).max(least)).then_some(silence)
    }
}

impl BackupPath {
    /// Takes the time of an answer, and returns the round trip.
    #[inline]
    fn measure(&mut self, now: Micros, elapsed: Duration) -> Duration {
        let mut round_trip = self.round_trip.unwrap_or(Duration::MAX);
        if elapsed < round_trip {
            round_trip = elapsed;
            // Copies that begin behind a queue must not take it for the empty link.
            limit_base(&mut self.strict, elapsed);
        }
        self.answers += 1;
        self.quickest = self.quickest.min(elapsed);
        if self.answers >= REMEASURE_ANSWERS && now >= self.measured_at + REMEASURE_EVERY {
            // A smaller rise may be the queue that the copies to a distant backup keep.
            if round_trip < DISTANT || self.quickest > (round_trip + PACED_QUEUE) * 2 {
                round_trip = self.quickest;
            }
            self.answers = 0;
            self.quickest = Duration::MAX;
            self.measured_at = now;
        }
        self.round_trip = Some(round_trip);
        round_trip
    }

    fn is_distant(&self) -> bool {
        self.round_trip.is_some_and(|round_trip| round_trip >= DISTANT)
    }

    /// The timeout that recent answers justify, for a message that needs `rounds` more round trips.
    fn timeout(&self, now: Micros, rounds: u32) -> Duration {
        match self.round_trip {
            Some(round_trip) if now < self.slowest_until => self.slowest * 2 + round_trip * rounds,
            _ => Duration::ZERO,
        }
    }
}

/// Tells a window that an answer over the empty link takes at most this long.
fn limit_base(window: &mut TransferWindow, most: Duration) {
    if window.round_trip().is_none_or(|base| base > most) {
        window.answered(0, 0, most);
    }
}
