//! The bytes and the time that are left of a repair or a drain.

use std::fmt;
use std::iter::Sum;
use std::time::Duration;

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{ClusterStatus, Heartbeat, ShortageKind};
use ramkeep_wire::moves::{MoveStage, MovesReport};
use serde_json::{Value, json};

use crate::adoptions::Adoption;
use crate::figures::{masters, size_text, up_servers};
use crate::repair::DataAmount;
use crate::{ClusterView, Process};

/// Work has begun when `1 / BEGUN_DIVISOR` of it is done. Less may be due to the writes of clients.
const BEGUN_DIVISOR: u32 = 50;
/// How long work must be watched before its own pace replaces that of the model.
const MIN_WATCHED: Duration = Duration::from_secs(1);

/// Data that has yet to be copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkLeft {
    pub bytes: u64,
    /// The expected duration. `None` if the work is blocked, for example by a lack of servers.
    pub time: Option<Duration>,
    /// Whether some copies have no server to go to, as when one of three servers is down.
    awaits_server: bool,
}

impl WorkLeft {
    pub const NONE: Self = Self { bytes: 0, time: Some(Duration::ZERO), awaits_server: false };

    /// What standbys and masters must copy until the cluster is whole, if anything.
    pub fn of_repair(view: &ClusterView, processes: &[Process]) -> Option<Self> {
        let status = &view.status;
        let adopted = Adoption::of_view(view, processes).into_iter().filter_map(|adoption| {
            let (standby, progress) = adoption.progress?;
            let sent = sent_by(standby, &view.moves);
            let left = data_of(standby, status, progress.left.saturating_sub(sent.unwrap_or(0)));
            let time = match sent {
                Some(_) => left.move_time(status.settings.replicas),
                None => left.replay_time(status.settings.replicas),
            };
            let is_stuck = adoption.obstacle.is_some() || progress.damaged.is_some();
            Some(Self::new(left.bytes, time).blocked_if(is_stuck))
        });
        let mut shortages = status.shortages.iter();
        let lacks_servers =
            view.is_degraded() || shortages.any(|it| it.is_now && it.kind == ShortageKind::Backups);
        let lacking = masters(status).map(|stats| Self {
            awaits_server: lacks_servers && stats.under_replicated > 0,
            ..Self::of_segments(status, stats.under_replicated)
        });
        let all: Self = adopted.chain(lacking).sum();
        // A recovery reports its own progress, in segments.
        let is_unknown =
            view.is_degraded() || has_shortage(status) || !status.recoveries.is_empty();
        (all.bytes > 0).then(|| all.blocked_if(is_unknown))
    }

    /// The objects and the replicas that must leave a draining server, if any.
    pub fn of_drain(server: ServerId, status: &ClusterStatus, moves: &MovesReport) -> Option<Self> {
        let report = heartbeat(server, status)?;
        let live = report.master.map_or(0, |stats| stats.live);
        let left =
            data_of(server, status, live.saturating_sub(sent_by(server, moves).unwrap_or(0)));
        let objects = Self::new(left.bytes, left.move_time(status.settings.replicas));
        let replicas = Self::of_segments(status, report.backup.map_or(0, |backup| backup.used));
        let all: Self = [objects, replicas].into_iter().sum();
        (all.bytes > 0).then(|| all.blocked_if(moves.obstacle.is_some() || has_shortage(status)))
    }

    fn new(bytes: u64, time: Duration) -> Self {
        Self { bytes, time: Some(time), awaits_server: false }
    }

    fn of_segments(status: &ClusterStatus, segments: u32) -> Self {
        let bytes = u64::from(segments) * u64::from(status.settings.segment_size);
        Self::new(bytes, DataAmount { objects: 0, bytes }.copy_time())
    }

    fn blocked_if(self, is_blocked: bool) -> Self {
        Self { time: self.time.filter(|_| !is_blocked), ..self }
    }

    pub fn json(self) -> Value {
        json!({ "bytes": self.bytes, "expected_ms": self.time.map(|time| time.as_millis() as u64) })
    }
}

impl Sum for WorkLeft {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::NONE, |sum, part| Self {
            bytes: sum.bytes.saturating_add(part.bytes),
            time: sum.time.zip(part.time).map(|(sum, part)| sum + part),
            awaits_server: sum.awaits_server || part.awaits_server,
        })
    }
}

impl fmt::Display for WorkLeft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} left to copy", size_text(self.bytes))?;
        match self.time.map(|time| time.as_secs() + 1) {
            None if self.awaits_server => {
                f.write_str("; waiting for another server to take the copies")
            }
            None => Ok(()),
            Some(seconds @ ..120) => write!(f, ", about {seconds} s"),
            Some(seconds) => write!(f, ", about {} min", seconds.div_ceil(60)),
        }
    }
}

fn has_shortage(status: &ClusterStatus) -> bool {
    status.shortages.iter().any(|shortage| shortage.is_now)
}

fn heartbeat(server: ServerId, status: &ClusterStatus) -> Option<&Heartbeat> {
    up_servers(status).find(|report| report.entry.server == server)?.heartbeat.as_ref()
}

/// This many `bytes` of a master's average objects.
fn data_of(master: ServerId, status: &ClusterStatus, bytes: u64) -> DataAmount {
    let stats = heartbeat(master, status).and_then(|report| report.master).unwrap_or_default();
    let object_bytes = stats.live.checked_div(stats.objects).unwrap_or(0);
    DataAmount { objects: bytes.checked_div(object_bytes).unwrap_or(0), bytes }
}

/// The bytes that the open move from `source` has sent. The source counts them until the move has ended.
fn sent_by(source: ServerId, moves: &MovesReport) -> Option<u64> {
    let mut open =
        moves.moves.iter().filter(|it| !it.is_closed && it.what.stage != MoveStage::Aborted);
    open.find(|report| report.what.from == source).map(|report| report.bytes)
}

/// Corrects the model's times by the pace at which they fall, for a command that waits. The model knows
/// neither this cluster's network nor its load.
#[derive(Debug, Default)]
pub struct Countdown {
    /// The longest time that the model has given.
    longest: Duration,
    /// How long the command had waited when the work had begun, and the model's time then.
    begun: Option<(Duration, Duration)>,
}

impl Countdown {
    /// Takes the work that is `left` after the command has `waited` this long.
    pub fn correct(&mut self, waited: Duration, left: WorkLeft) -> WorkLeft {
        let time = left.time.unwrap_or_default();
        if left.time.is_none() || time > self.longest {
            *self = Self { longest: time, begun: None };
        }
        if self.longest.saturating_sub(time) <= self.longest / BEGUN_DIVISOR {
            return left;
        }
        let (since, first) = *self.begun.get_or_insert((waited, time));
        let watched = waited.saturating_sub(since);
        let done = first.saturating_sub(time);
        if watched < MIN_WATCHED || done <= first / BEGUN_DIVISOR {
            return left;
        }
        WorkLeft { time: Some(watched.mul_f64(time.div_duration_f64(done))), ..left }
    }
}

#[cfg(test)]
#[test]
fn a_countdown_follows_the_pace_of_the_work_once_that_has_begun() {
    let mut countdown = Countdown::default();
    let mut shown = |waited, model: Option<u64>| {
        let left =
            WorkLeft { bytes: 1 << 20, time: model.map(Duration::from_secs), ..WorkLeft::NONE };
        countdown.correct(Duration::from_secs(waited), left).time.map(|time| time.as_secs())
    };
    assert_eq!(shown(0, Some(100)), Some(100));
    assert_eq!(shown(60, Some(99)), Some(99));
    assert_eq!(shown(70, Some(90)), Some(90));
    assert_eq!(shown(110, Some(80)), Some(320), "four times as slow as the model");
    assert_eq!(shown(120, None), None);
    assert_eq!(shown(900, Some(80)), Some(80), "the wait for a server is no slow work");
}
