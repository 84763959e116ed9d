//! RTT estimation, congestion windows and timeouts for the network path to each backup.
//!
//! All messages to a backup share one connection. At 100 Mbit/s, 2 MiB in flight take 170 ms, and a lease
//! renewal behind them would be that late. So a *window* limits the bytes in flight, and follows the measured
//! round-trip time (RTT). A backup is *distant* if its RTT without queueing is at least 0.5 ms, and *near*
//! otherwise.
//!
//! # Invariants
//! 1. A head's bytes wait in the log and not in the network, where they would delay leases, heartbeats and
//!    probes. The head's window shrinks only for delays that are long enough to harm those messages.
//! 2. All copies of closed segments to one backup share a window. If the backup is distant, that window keeps
//!    the network's queue so short that clients hardly notice it.
//! 3. A backup's own latency at most doubles its timeout. A longer timeout requires slow replies from another
//!    backup, which show that a replacement would be no faster.
//!
//! # The timeout of a backup
//! On a fast link, the timeout is three eighths of a lease: 75 ms by default. A backup whose messages only
//! wait in a queue gets more time, because replacing it would add a copy of the head to that queue:
//!
//! - An answer to any earlier message on the connection restarts the timeout.
//! - The timeout is at least twice the slowest recent answer, plus the round trips that TCP needs for the
//!   message's bytes.
//! - Slow answers of other backups can raise the timeout to four leases.
//!
//! # When a window shrinks
//! A window shrinks when an answer is late, which means that it took more than one and a half round trips.
//! Short delays are ignored. For a head, an answer is never late before 30 ms. For a copy to a distant
//! backup, it is never late before one round trip plus 2 ms.
//!
//! # Limits
//! - Only a message that reaches the end of the log has a certificate. While writes arrive faster than the
//!   link carries them, no message reaches the end. So no write is acknowledged until the writers wait or the
//!   head is full.
//! - Healing is slow if a distant backup always answers late, as with `--sync-every 0` on a slow disk.
//! - On a narrow link to a near backup, copies can delay clients by tens of milliseconds.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::limits::MAX_REPLICATES_IN_FLIGHT;
use ramkeep_wire::{Micros, ServerId, TransferWindow};

use super::ReplicationConfig;
use super::replica::{COPY_IN_FLIGHT, MAX_BYTES_IN_FLIGHT, Replica, SendLimits, Unacknowledged};

/// The first and smallest window of a head.
pub(crate) const MIN_HEAD_WINDOW: u32 = 64 << 10;
/// The first and smallest window of the copies to a distant backup.
const MIN_COPY_WINDOW: usize = 16 << 10;
/// The head's window treats shorter RTT samples as this long, so that they never shrink it. A busy machine
/// causes such delays too, and smaller messages would only add to its work.
const HARMLESS_DELAY: Duration = Duration::from_millis(20);
/// RTT from which a backup is *distant*: the network dominates latency, not the machines.
const DISTANT_RTT: Duration = Duration::from_micros(500);
/// About the time for which a slice of a copy keeps its backup busy.
const PIECE_TIME: Duration = Duration::from_micros(100);
/// TCP's initial congestion window after an idle period. It doubles with each round trip.
const SLOW_START_BYTES: u32 = 14 << 10;

/// Maximum standing queue delay that a window may count as base RTT. Without a bound, windows that
/// share a link would inflate each other.
const STANDING_QUEUE: Duration = Duration::from_millis(30);
/// The same bound for paced copies, which must not delay clients.
const PACED_QUEUE: Duration = Duration::from_millis(2);
/// Minimum time and number of samples before the base RTT may rise. All samples must exceed it.
const REMEASURE_INTERVAL: Duration = Duration::from_secs(2);
const REMEASURE_SAMPLES: u64 = 16;

/// The kind of traffic that a message belongs to.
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
    max_timeout: Duration,
}

#[derive(Debug)]
struct BackupPath {
    /// The window of heads, and of copies unless the backup is distant.
    lenient: TransferWindow,
    /// The window of copies if the backup is distant.
    strict: TransferWindow,
    /// The base RTT, without queueing.
    round_trip: Option<Duration>,
    /// Number of samples since `measured_at`. `min_rtt` is their minimum.
    answers: u64,
    min_rtt: Duration,
    measured_at: Micros,
    /// The highest recent RTT, and when that sample expires.
    max_rtt: Duration,
    max_rtt_until: Micros,
    /// When the last answer came, and when its message was sent.
    answered_at: Micros,
    last_sent_at: Micros,
}

impl BackupPaths {
    pub(super) fn new(config: &ReplicationConfig) -> Self {
        Self {
            paths: BTreeMap::new(),
            min_head_window: config.min_head_window,
            max_timeout: Duration::from_micros(config.slow_copy_us),
        }
    }

    /// Resets the measurements, because a new connection may take another route.
    pub(super) fn connected(&mut self, backup: ServerId) {
        let max = MAX_BYTES_IN_FLIGHT as usize;
        let path = BackupPath {
            lenient: TransferWindow::new(self.min_head_window as usize, max),
            strict: TransferWindow::new(MIN_COPY_WINDOW, max),
            round_trip: None,
            answers: 0,
            min_rtt: Duration::MAX,
            measured_at: Micros(0),
            max_rtt: Duration::ZERO,
            max_rtt_until: Micros(0),
            answered_at: Micros(0),
            last_sent_at: Micros(0),
        };
        self.paths.insert(backup, path);
    }

    #[cfg(test)]
    pub(super) fn assume_round_trip(&mut self, backup: ServerId, round_trip: Duration) {
        self.paths.get_mut(&backup).unwrap().round_trip = Some(round_trip);
    }

    pub(super) fn forget(&mut self, backup: ServerId) {
        self.paths.remove(&backup);
    }

    /// Updates the RTT and the windows with the acknowledgement of a message.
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
        path.last_sent_at = message.sent_at;
        if elapsed > path.max_rtt || now >= path.max_rtt_until {
            path.max_rtt = elapsed;
            path.max_rtt_until = now + self.max_timeout;
        }
        let round_trip = path.measure(now, elapsed);
        let bytes = message.bytes as usize;
        let in_flight = message.window_used as usize;
        if class != TrafficClass::Head && path.is_distant() {
            // A sync query carries no bytes, so it is not a throughput sample.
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

    /// When a backup has last answered on its connection.
    pub(super) fn answered_at(&self, backup: ServerId) -> Micros {
        self.paths.get(&backup).map_or(Micros(0), |path| path.answered_at)
    }

    /// Whether the network limits the copies to a backup, rather than the machines.
    pub(super) fn is_distant(&self, backup: ServerId) -> bool {
        self.paths.get(&backup).is_some_and(BackupPath::is_distant)
    }

    /// How many pieces in flight keep the link to a near backup busy. Within one machine, one piece is
    /// enough, and more would only take the cores from the clients.
    pub(super) fn near_pieces(&self, backup: ServerId) -> usize {
        let round_trip = self.paths.get(&backup).and_then(|path| path.round_trip);
        let on_the_way = round_trip.unwrap_or_default().as_micros() / PIECE_TIME.as_micros();
        COPY_IN_FLIGHT.min(1 + on_the_way as usize)
    }

    /// The send limits for a head's replica.
    #[inline]
    pub(super) fn head_limits(&self, backup: ServerId) -> SendLimits {
        let path = self.paths.get(&backup);
        let window = path.map_or(self.min_head_window, |path| path.lenient.limit() as u32);
        SendLimits { window, taken: 0, message: window, pieces: MAX_REPLICATES_IN_FLIGHT }
    }

    /// The send limits for a copy, while other copies to its backup have `taken` bytes in flight.
    pub(super) fn copy_limits(&self, backup: ServerId, taken: u32) -> SendLimits {
        let Some(path) = self.paths.get(&backup).filter(|path| path.is_distant()) else {
            return SendLimits { taken, pieces: COPY_IN_FLIGHT, ..self.head_limits(backup) };
        };
        let window = path.strict.limit() as u32;
        SendLimits { window, taken, message: window / 2, pieces: MAX_REPLICATES_IN_FLIGHT }
    }

    /// How long a replica's backup has been silent, if that exceeds its timeout. The timeout adapts
    /// to the network, and is at least `min_timeout_us`.
    pub(super) fn timed_out(
        &self,
        now: Micros,
        replica: &Replica,
        min_timeout_us: u64,
    ) -> Option<Duration> {
        let oldest =
            replica.in_flight.front().filter(|_| replica.has_waited(now, min_timeout_us))?;
        let mut silence = now.since(replica.waiting_since);
        let Some(path) = self.paths.get(&replica.backup) else {
            return Some(silence);
        };
        // The backup still works through earlier messages, which belong to other segments.
        if path.last_sent_at <= oldest.sent_at {
            silence = silence.min(now.since(path.answered_at));
        }
        let min = Duration::from_micros(min_timeout_us);
        // After a pause TCP starts slowly, so a large message needs several round trips.
        let rounds = (oldest.bytes / SLOW_START_BYTES + 1).ilog2();
        // A backup that gets slower and slower must not keep extending its own timeout.
        let own = path.timeout(now, rounds).min(2 * min);
        let others = self.paths.iter().filter(|(backup, _)| **backup != replica.backup);
        let timeout = others.map(|(_, path)| path.timeout(now, rounds)).fold(own, Duration::max);
        (silence > timeout.min(self.max_timeout).max(min)).then_some(silence)
    }
}

impl BackupPath {
    /// Records an RTT sample, and returns the base RTT.
    #[inline]
    fn measure(&mut self, now: Micros, elapsed: Duration) -> Duration {
        let mut round_trip = self.round_trip.unwrap_or(Duration::MAX);
        if elapsed < round_trip {
            round_trip = elapsed;
            // Copies that start behind a queue must not mistake its delay for the base RTT.
            limit_base(&mut self.strict, elapsed);
        }
        self.answers += 1;
        self.min_rtt = self.min_rtt.min(elapsed);
        if self.answers >= REMEASURE_SAMPLES && now >= self.measured_at + REMEASURE_INTERVAL {
            // For a distant backup, accept only a large rise. A small rise may be the queue that this
            // master's own copies cause.
            if round_trip < DISTANT_RTT || self.min_rtt > (round_trip + PACED_QUEUE) * 2 {
                round_trip = self.min_rtt;
            }
            self.answers = 0;
            self.min_rtt = Duration::MAX;
            self.measured_at = now;
        }
        self.round_trip = Some(round_trip);
        round_trip
    }

    fn is_distant(&self) -> bool {
        self.round_trip.is_some_and(|round_trip| round_trip >= DISTANT_RTT)
    }

    /// The timeout that recent answers justify, for a message that needs `rounds` more round trips.
    fn timeout(&self, now: Micros, rounds: u32) -> Duration {
        match self.round_trip {
            Some(round_trip) if now < self.max_rtt_until => self.max_rtt * 2 + round_trip * rounds,
            _ => Duration::ZERO,
        }
    }
}

/// Caps a window's base RTT at `max`.
fn limit_base(window: &mut TransferWindow, max: Duration) {
    if window.round_trip().is_none_or(|base| base > max) {
        window.answered(0, 0, max);
    }
}
