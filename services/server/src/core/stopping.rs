//! Makes sure that stopping a server does not destroy the last copy of its log (rule `keep-the-last-copy`).
//!
//! A server's own log is only in its memory, because its directory holds only the logs of other masters. So
//! if no backup keeps one of its segments, a stop would destroy that segment. In that case, the server writes
//! its log into its own frames. The next server that starts with this directory inherits the frames, and an
//! ordinary recovery finds the log there.
//!
//! # Invariants
//! 1. A replica counts as a copy only if its backup has confirmed that its directory is sound. The backup
//!    confirms that in an [`Inquiry`], or in a *notice* that it sends when it stops itself. So when a whole
//!    cluster stops, the last server need not save its log, although no backup answers any more.
//! 2. A notice stops counting when its sender is declared crashed, unless this server was stopping already.
//!    The cluster continues without the sender, and an operator may discard its machine at any moment.
//! 3. The master is fenced before its copies are counted, so it cannot move a replica to another backup after
//!    the count.
//! 4. The *forecast*, which tells `ramkeep shutdown` what a stop would do, takes the same steps as the stop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ramkeep_backup::FrameStore;
use ramkeep_master::core::Master;
use ramkeep_rpc::outbound::echo;
use ramkeep_wire::checkup::CHECKUP_INTERVAL;
use ramkeep_wire::coordinator::{PEER_SILENT_AFTER, ServerEntry};
use ramkeep_wire::directory_check::{DirectoryCheck, DirectoryState, STOP_NOTICE};
use ramkeep_wire::envelope::{self, Envelope, Kind};
use ramkeep_wire::last_copy::{LastCopies, LogCopies};
use ramkeep_wire::replicate::flags;
use ramkeep_wire::stop::{StopForecast, StopObstacle};
use ramkeep_wire::{Micros, ServerId, plural};

use super::enlisted::Enlisted;
use super::inquiry::Inquiry;
use super::interface::SharedBackup;
use super::links::LinkCarrier;

/// How long a notice counts at most. Without a leader, nobody declares its sender crashed.
const NOTICE_TTL: Duration = Duration::from_secs(60);
/// How long the leader may take to learn of a bad directory. A server that left sooner could be the last
/// with a sound one, and the leader would let the others take over.
const LEADER_DELAY: Duration = CHECKUP_INTERVAL.saturating_add(PEER_SILENT_AFTER);

/// What a server knows of its own stop, and of those of its peers.
#[derive(Debug, Default)]
pub(super) struct Stops {
    /// The peers that have stopped in order, each with the time of its notice.
    notices: BTreeMap<ServerId, Micros>,
    /// The inquiry of this server's stop, or of the last forecast.
    inquiry: Option<Inquiry>,
    is_stopping: bool,
}

impl Stops {
    fn begin_inquiry(&mut self, now: Micros) {
        self.inquiry = Some(Inquiry::after(self.inquiry.as_ref(), now));
    }

    fn state_of(&self, server: ServerId) -> Option<DirectoryState> {
        self.inquiry.as_ref()?.state_of(server)
    }

    fn record_notice(&mut self, now: Micros, peer: ServerId) {
        self.notices.retain(|_, at| now.since(*at) < NOTICE_TTL);
        self.notices.insert(peer, now);
        if let Some(inquiry) = &mut self.inquiry {
            inquiry.record(now, peer, DirectoryState::Sound);
        }
    }

    fn has_notice(&self, now: Micros, peer: ServerId) -> bool {
        self.notices.get(&peer).is_some_and(|at| now.since(*at) < NOTICE_TTL)
    }

    pub(super) fn handle_probe_reply(&mut self, now: Micros, peer: ServerId, payload: &[u8]) {
        if let (Some(inquiry), Some(answer)) = (&mut self.inquiry, DirectoryCheck::read(payload)) {
            inquiry.handle_answer(now, peer, answer);
        }
    }
}

impl<S: FrameStore, C: LinkCarrier> Enlisted<S, C> {
    /// Answers a probe, which may be a notice or a question.
    pub(super) fn handle_probe(&mut self, now: Micros, probe: &Envelope<'_>, out: &mut Vec<u8>) {
        if let Some(peer) = probe.header.from.as_server().filter(|_| probe.payload == STOP_NOTICE) {
            self.stops.record_notice(now, peer);
        } else if let Some(question) = DirectoryCheck::read(probe.payload) {
            let answer = self.answer(now, question).to_bytes();
            envelope::append(out, probe.header.reply(Kind::ProbeReply), &answer);
        } else {
            echo(probe, out);
        }
    }

    fn answer(&self, now: Micros, question: DirectoryCheck) -> DirectoryCheck {
        let backup = self.backup.as_ref();
        let state = backup.map(|backup| backup.lock().check_directory(now, question.state));
        DirectoryCheck { state, ..question }
    }

    /// Asks the backups about their directories. Returns whether enough have answered and the fronts have
    /// the expired keys, or else the time is up.
    pub(super) fn prepare_stop(&mut self, now: Micros) -> bool {
        if !std::mem::replace(&mut self.stops.is_stopping, true) {
            self.stops.begin_inquiry(now);
        }
        let is_answered = self.inquire(now);
        let is_drained = self.master().is_none_or(|master| master.store().drain_departures());
        let inquiry = self.stops.inquiry.as_ref().expect("an inquiry was begun");
        let is_late = inquiry.age(now) >= PEER_SILENT_AFTER;
        is_answered && (is_drained || is_late) && !inquiry.has_bad_news(now, self.me, LEADER_DELAY)
    }

    /// Says what a stop would do. Call it until it returns that, the first time with `anew`.
    pub(super) fn forecast_stop(&mut self, now: Micros, anew: bool) -> Option<StopForecast> {
        if (anew || self.stops.inquiry.is_none()) && !self.stops.is_stopping {
            self.stops.begin_inquiry(now);
        }
        if !self.inquire(now) {
            return None;
        }
        let copies = self.last_copies(|peer| self.has_vouched(now, peer));
        let master = self.master().filter(|_| !copies.in_memory.is_empty());
        let segments = master.map_or(0, |master| master.stats().segments);
        let free = self.backup.as_ref().map_or(0, |backup| backup.lock().free_frames());
        let obstacle = match self.stops.state_of(self.me) {
            None => Some(StopObstacle::NoBackup),
            Some(DirectoryState::Lost) => Some(StopObstacle::LostDirectory),
            Some(DirectoryState::Failed) => Some(StopObstacle::FailedDisk),
            Some(DirectoryState::Syncing(_)) => Some(StopObstacle::HungDisk),
            Some(DirectoryState::Sound) => {
                (free < segments as usize).then_some(StopObstacle::NoRoom)
            }
        };
        Some(StopForecast { copies, segments, obstacle })
    }

    /// Sends the questions that are due. Returns whether enough backups have answered.
    fn inquire(&mut self, now: Micros) -> bool {
        let holders = self.master().map(|master| master.holders()).unwrap_or_default();
        let inquiry = self.stops.inquiry.as_mut().expect("an inquiry was begun");
        let mut awaits_own = false;
        if let Some(backup) = &self.backup {
            let previous = inquiry.state_of(self.me);
            if previous.is_none_or(|state| state.awaited_batch().is_some()) {
                inquiry.record(now, self.me, backup.lock().check_directory(now, previous));
            }
            awaits_own = inquiry.awaits(now, self.me);
        }
        let is_awaited = |peer: &ServerId| self.probes.knows(*peer) && inquiry.awaits(now, *peer);
        let awaited = Vec::from_iter(holders.into_iter().filter(is_awaited));
        if inquiry.take_turn(now) {
            awaited
                .iter()
                .for_each(|peer| self.probes.ask(now, *peer, &inquiry.question_for(*peer)));
        }
        // The other answers are worth a short wait, because the leader must learn of bad directories.
        let has_waited = inquiry.age(now) >= PEER_SILENT_AFTER;
        let has_copies =
            || self.last_copies(|peer| self.has_vouched(now, peer)).in_memory.is_empty();
        !awaits_own && (awaited.is_empty() || (has_waited && has_copies()))
    }

    /// Tells the peers if this server keeps their replicas, and finds the copies that only it may have.
    pub(super) fn begin_stop(&mut self, now: Micros) -> LastHoldings<S> {
        // The answers to a forecast may be old.
        self.stops.inquiry.take_if(|_| !self.stops.is_stopping);
        if self.stops.state_of(self.me) == Some(DirectoryState::Sound) {
            self.probes.announce_stop();
        }
        let has_ended = self.is_crashed || self.master().is_some_and(|master| master.is_fenced());
        self.stop_serving();
        let is_fenced = self.master().is_none_or(|master| master.is_fenced());
        assert!(is_fenced || planted::is_any_planted(), "no copy moves any more");
        let copies = self.last_copies(|peer| {
            self.has_vouched(now, peer) || (has_ended && self.serves_recovery(now, peer))
        });
        let master = self.master().filter(|_| !copies.in_memory.is_empty()).cloned();
        LastHoldings { copies, master, backup: self.backup.clone() }
    }

    /// Whether a peer has said that its replicas outlast it (invariants 1 and 2).
    fn has_vouched(&self, now: Micros, peer: ServerId) -> bool {
        self.stops.state_of(peer) == Some(DirectoryState::Sound)
            || (self.probes.knows(peer) && self.stops.has_notice(now, peer))
    }

    /// Whether a peer runs. That is enough for a server that was declared crashed: it can ask nobody any
    /// more, and its recovery has begun.
    fn serves_recovery(&self, now: Micros, peer: ServerId) -> bool {
        // A server that was taken out has the bad links itself, so only the leader knows who lives.
        let is_reached =
            self.is_crashed || (self.links.is_up(&peer) && !self.probes.is_silent(now, peer));
        self.probes.knows(peer) && is_reached
    }

    /// The logs that may have no copy outside this server, if only the backups that it `trusts` count.
    fn last_copies(&self, trusts: impl Fn(ServerId) -> bool) -> LastCopies {
        let is_held = |log: &LogCopies| {
            let backup = self.backup.as_ref().map(|backup| backup.lock());
            backup.is_some_and(|backup| backup.masters_of_replicas().any(|of| of == log.master))
        };
        let crashed = self.list.servers.iter().filter_map(LogCopies::of_crashed).filter(is_held);
        let is_replaced = |entry: &ServerEntry| entry.server == self.me && entry.recovered;
        let master = self.master().filter(|_| !self.list.servers.iter().any(is_replaced));
        let own = master.and_then(|master| master.log_copies(&trusts));
        LastCopies::on(&[self.me], crashed.chain(own))
    }
}

/// Why a log cannot be saved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SaveError {
    #[error("this server has --no-backup")]
    NoBackup,
    #[error("the log needs {}, and --data has room for {free}", plural::count(.needed, "frame"))]
    NoRoom { needed: usize, free: usize },
    #[error("{0}")]
    Disk(String),
}

/// What only a server that ends may have.
#[derive(Debug)]
pub struct LastHoldings<S> {
    pub copies: LastCopies,
    /// The master, if its log must be saved.
    pub(super) master: Option<Arc<Master>>,
    pub(super) backup: Option<SharedBackup<S>>,
}

impl<S: FrameStore> LastHoldings<S> {
    /// The objects that end with this process, unless it saves its log.
    #[must_use]
    pub fn unsaved_objects(&self) -> Option<u64> {
        Some(self.master.as_ref()?.stats().objects)
    }

    /// Writes the log into the frames, if that is needed. Before each head, and whenever `batch` segments
    /// are written, it calls `sync` without a lock. The caller must sync once more.
    ///
    /// # Errors
    /// If the frames cannot take the log. They then have no part of it.
    pub fn save_log(
        &self,
        clock: impl Fn() -> Micros,
        batch: usize,
        mut sync: impl FnMut() -> Result<(), String>,
    ) -> Result<(), SaveError> {
        planted::hook!(STOP_WITHOUT_SAVING => return Ok(()));
        let Some(master) = &self.master else { return Ok(()) };
        let backup = self.backup.as_ref().ok_or(SaveError::NoBackup)?;
        let log = master.final_log();
        let needed = log.messages().len();
        let free = backup.lock().free_frames();
        if free < needed {
            return Err(SaveError::NoRoom { needed, free });
        }
        let saved = log.messages().enumerate().try_for_each(|(done, message)| {
            if done % batch == 0 || !message.has(flags::CLOSED) {
                sync().map_err(SaveError::Disk)?;
            }
            let is_saved = backup.lock().save_own(clock(), master.me(), &message);
            is_saved.ok_or(SaveError::NoRoom { needed, free: done })
        });
        saved.inspect_err(|_| backup.lock().free_master(master.me()))
    }
}
