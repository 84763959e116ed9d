//! A server that ends keeps the last copy of its log (SAFETY 136).
//!
//! A directory holds only the logs of other masters. If all backups of a segment are lost, a stop would
//! therefore destroy it. Such a server writes its log into its own frames. Its successor inherits them,
//! and an ordinary recovery finds them there.
//!
//! When a whole cluster stops, the last server has no running backup either. It need not save anything,
//! because each peer has sent a notice before it sealed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ramkeep_backup::FrameStore;
use ramkeep_master::core::Master;
use ramkeep_wire::coordinator::PEER_SILENT_AFTER;
use ramkeep_wire::last_copy::{LastCopies, LogCopies};
use ramkeep_wire::replicate::flags;
use ramkeep_wire::{Micros, ServerId};

use super::enlisted::Enlisted;
use super::interface::SharedBackup;
use super::links::LinkCarrier;
use crate::mutants;

/// How long the replicas of a stopped peer count. Later, its machine may have been given up.
const NOTICE_TTL: Duration = Duration::from_secs(60);
/// The same once the peer is declared crashed. The cluster then goes on, unless all got one signal.
const NOTICE_TTL_AFTER_CRASH: Duration = Duration::from_millis(500);

/// What a server knows of its own stop, and of those of its peers.
#[derive(Debug, Default)]
pub(super) struct Stops {
    /// The peers that have stopped in order, each with the time of its notice.
    notices: BTreeMap<ServerId, Micros>,
    /// When this server began to ask whether its backups still run.
    checks_since: Option<Micros>,
}

impl Stops {
    pub(super) fn record_notice(&mut self, now: Micros, peer: ServerId) {
        self.notices.retain(|_, at| now.since(*at) < NOTICE_TTL);
        self.notices.insert(peer, now);
    }

    /// Whether a peer has stopped as a part of the same stop of the whole cluster.
    fn stops_too(&self, now: Micros, peer: ServerId, is_listed_live: bool) -> bool {
        let ttl = if is_listed_live { NOTICE_TTL } else { NOTICE_TTL_AFTER_CRASH };
        self.notices.get(&peer).is_some_and(|at| now.since(*at) < ttl)
    }
}

impl<S: FrameStore, C: LinkCarrier> Enlisted<S, C> {
    /// Probes the backups at the first call, because one that has just lost its power looks healthy. Returns
    /// whether enough have answered and the fronts have the expired keys, or else the time is up.
    pub(super) fn prepare_stop(&mut self, now: Micros) -> bool {
        if self.stops.checks_since.is_none() {
            self.probes.probe_anew(now, self.links.keys().copied());
        }
        let waited = now.since(*self.stops.checks_since.get_or_insert(now));
        let is_drained = self.master().is_none_or(|master| master.store().drain_departures());
        let has_copies = LastCopies::on(&[self.me], self.own_copies(now)).is_empty();
        (is_drained && has_copies) || waited >= PEER_SILENT_AFTER
    }

    /// Tells the peers if this server keeps their replicas, and finds the copies that only it may have.
    pub(super) fn begin_stop(&mut self, now: Micros, has_files: bool) -> LastHoldings<S> {
        let disk = self.backup.as_ref().map(|backup| backup.lock().disk_report(now));
        if has_files && disk.is_some_and(|disk| disk.error.is_none()) {
            self.probes.announce_stop();
        }
        let is_held = |log: &LogCopies| {
            let backup = self.backup.as_ref().map(|backup| backup.lock());
            backup.is_some_and(|backup| backup.masters_of_replicas().any(|of| of == log.master))
        };
        let crashed = self.list.servers.iter().filter_map(LogCopies::of_crashed).filter(is_held);
        let copies = LastCopies::on(&[self.me], crashed.chain(self.own_copies(now)));
        let master = self.master().filter(|_| !copies.in_memory.is_empty()).cloned();
        // Saving fences the master, which must not look like a decision of the leader.
        self.is_leaving |= master.is_some();
        LastHoldings { copies, master, backup: self.backup.clone() }
    }

    fn own_copies(&self, now: Micros) -> Option<LogCopies> {
        self.master()?.log_copies(&|peer| {
            let answers = match self.stops.checks_since {
                Some(_) => self.probes.has_answered(peer),
                None => !self.probes.is_silent(now, peer),
            };
            // A server that was taken out has the bad links itself, so only the leader knows who lives.
            let is_reached = self.is_crashed || (self.links.is_up(&peer) && answers);
            let is_live = self.probes.knows(peer);
            (is_reached && is_live) || self.stops.stops_too(now, peer, is_live)
        })
    }
}

/// Why a log cannot be saved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SaveError {
    #[error("this server has --no-backup")]
    NoBackup,
    #[error("the log needs {needed} frames, and --data has room for {free}")]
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
        let master = self.master.as_ref().filter(|_| !mutants::STOP_WITHOUT_SAVING.is_planted());
        let Some(master) = master else { return Ok(()) };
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
            is_saved.then_some(()).ok_or(SaveError::NoRoom { needed, free: done })
        });
        saved.inspect_err(|_| backup.lock().free_master(master.me()))
    }
}
