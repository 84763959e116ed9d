//! Observes a server from outside, by its envelopes and counters, without trusting the intent of
//! its cores.

mod lookups;

use std::collections::BTreeMap;

use ramkeep_backup::{Backup, FrameStore};
use ramkeep_master::store::CleanerSteps;
use ramkeep_wire::backup::{BackupRequest, BackupResponse};
use ramkeep_wire::coordinator::ServerState;
use ramkeep_wire::envelope::{self, Envelope, Kind};
use ramkeep_wire::order::{Order, OrderCommand, OrderReply};
use ramkeep_wire::replicate::{Replicate, ReplicateAck, ReplicateStatus, flags};
use ramkeep_wire::{LogPosition, Party, SegmentKind, postcards};

use self::lookups::WatchedRequests;
use crate::crash_points::CrashPoint;
use crate::network::ConnectionId;

/// The observations of one server process.
#[derive(Debug, Default)]
pub struct ServerWatch {
    asked: BTreeMap<ConnectionId, WatchedRequests>,
    /// The server has answered a lookup since the last check.
    answered_lookup: bool,
    /// Violations since the last check.
    violations: Vec<String>,
    /// Crash points reached since the last check.
    points: Vec<CrashPoint>,
    /// Orders that it has refused for their ballot.
    stale_orders: u64,
    /// Frames in use at the last check.
    used: u32,
    /// The end positions of replays that are not durable yet.
    replayed: Vec<LogPosition>,
    /// The cleaner's counters at the last check.
    cleaned: CleanerSteps,
}

impl ServerWatch {
    /// Whether the server has answered a lookup since the last call.
    pub fn take_answered_lookup(&mut self) -> bool {
        std::mem::take(&mut self.answered_lookup)
    }

    /// The violations since the last call.
    pub fn take_violations(&mut self) -> Vec<String> {
        std::mem::take(&mut self.violations)
    }

    /// The crash points reached since the last call.
    pub fn take_points(&mut self) -> Vec<CrashPoint> {
        std::mem::take(&mut self.points)
    }

    /// Orders that it has refused for their ballot.
    #[must_use]
    pub fn stale_orders(&self) -> u64 {
        self.stale_orders
    }

    /// A client asks for data.
    pub(crate) fn asked(&mut self, inbound: ConnectionId, request: &Envelope<'_>) {
        self.asked.entry(inbound).or_default().record(request);
    }

    /// Records the replies to a client.
    pub(crate) fn replied(&mut self, inbound: ConnectionId, out: &[u8]) {
        let asked = self.asked.get_mut(&inbound);
        self.answered_lookup |= asked.is_some_and(|asked| asked.answers_lookup(out));
    }

    pub(crate) fn gone(&mut self, inbound: ConnectionId) {
        self.asked.remove(&inbound);
    }

    /// An envelope was answered at once, by a server with this backup.
    pub(crate) fn answered<S: FrameStore>(
        &mut self,
        request: &Envelope<'_>,
        out: &[u8],
        backup: Option<&Backup<S>>,
    ) {
        let Ok(Some((reply, _))) = envelope::parse(out) else {
            return;
        };
        match reply.header.kind {
            Kind::OrderReply => self.ordered(request.payload, reply.payload, backup),
            Kind::BackupResponse => self.shown(request, reply.payload),
            Kind::ReplicateAck => self.copied(request.payload, reply.payload),
            _ => {}
        }
    }

    fn copied(&mut self, asked: &[u8], reply: &[u8]) {
        if let (Ok(asked), Ok(ack)) = (Replicate::read(asked), ReplicateAck::read(reply))
            && asked.kind == SegmentKind::Survivor
            && asked.has(flags::CLOSED)
            && ack.status == ReplicateStatus::Done
        {
            self.points.push(CrashPoint::SurvivorCopied);
        }
    }

    fn ordered<S: FrameStore>(&mut self, order: &[u8], reply: &[u8], backup: Option<&Backup<S>>) {
        match postcards::decode(reply) {
            Ok(OrderReply::Recovered(_) | OrderReply::Adopted(_)) => {
                self.points.push(CrashPoint::SaidSo);
            }
            Ok(OrderReply::StaleBallot(_)) => self.stale_orders += 1,
            Ok(OrderReply::Done) => self.has_fenced(order, backup),
            _ => {}
        }
    }

    /// Checks that a backup that confirms a server list has fenced all crashed servers in it
    /// (rule `fence-before-listing`).
    fn has_fenced<S: FrameStore>(&mut self, order: &[u8], backup: Option<&Backup<S>>) {
        let order = postcards::decode::<Order>(order).map(|order| order.command);
        let (version, entries) = match order {
            Ok(OrderCommand::UpdateServers(list)) => (list.version, list.servers),
            Ok(OrderCommand::ChangeServers(changes)) => {
                let entries = changes.servers.into_iter().map(|(entry, _)| entry);
                (changes.version, entries.collect())
            }
            _ => return,
        };
        let Some(backup) = backup else { return };
        let crashed = entries.iter().filter(|e| e.state == ServerState::Crashed);
        for entry in crashed.filter(|entry| !backup.has_fenced(entry.server)) {
            let server = entry.server;
            let violation = format!("{server:?} is not fenced where {version:?} is known");
            self.violations.push(violation);
        }
    }

    fn shown(&mut self, request: &Envelope<'_>, reply: &[u8]) {
        let from = request.header.from;
        let asked = postcards::decode(request.payload);
        match (BackupResponse::read(reply), asked) {
            (Ok((BackupResponse::Inventory(_), _)), _) if from.as_server().is_none() => {
                self.points.push(CrashPoint::FenceAnswered);
            }
            // A master that scrubs its own replicas is not recovering.
            (Ok((BackupResponse::Bytes { .. }, _)), Ok(BackupRequest::Fetch { master, .. }))
                if from != Party::server(master) =>
            {
                self.points.push(CrashPoint::FirstFetch);
            }
            _ => {}
        }
    }

    /// Counts the used frames. A drop caused by a server list means that a dead master's replicas
    /// were freed.
    pub(crate) fn freed<S: FrameStore>(&mut self, backup: &Backup<S>, by_a_list: bool) {
        let used = backup.stats().used;
        if by_a_list && used < self.used {
            self.points.push(CrashPoint::Freed);
        }
        self.used = used;
    }

    /// Derives crash points from the cleaner's counters.
    pub(crate) fn cleaned(&mut self, steps: CleanerSteps) {
        let before = std::mem::replace(&mut self.cleaned, steps);
        let counts = |steps: CleanerSteps| {
            [
                (CrashPoint::SourceBegun, steps.begun),
                (CrashPoint::SurvivorSealed, steps.sealed),
                (CrashPoint::SurvivorSafe, steps.safe),
                (CrashPoint::SourceLeftOut, steps.left_out),
                (CrashPoint::SourceGone, steps.gone),
            ]
        };
        let both = counts(before).into_iter().zip(counts(steps));
        let more = both.filter(|((_, before), (_, now))| now > before);
        self.points.extend(more.map(|((point, _), _)| point));
    }

    /// Records that a replay finished at the log position `end`.
    pub(crate) fn replayed(&mut self, end: LogPosition) {
        self.points.push(CrashPoint::Replayed);
        self.replayed.push(end);
    }

    /// The log is durable up to here.
    pub(crate) fn durable(&mut self, durable: LogPosition) {
        let before = self.replayed.len();
        self.replayed.retain(|end| *end > durable);
        if self.replayed.len() < before {
            self.points.push(CrashPoint::Durable);
        }
    }
}
