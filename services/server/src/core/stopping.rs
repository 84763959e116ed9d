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
use ramkeep_wire::last_copy::LastCopies;
use ramkeep_wire::replicate::flags;
use ramkeep_wire::{Micros, ServerId};

use super::interface::SharedBackup;
use crate::mutants;

/// How long the replicas of a stopped peer count. Later, its machine may have been given up.
const NOTICE_TTL: Duration = Duration::from_secs(60);
/// The same once the peer is declared crashed. The cluster then goes on, unless all got one signal.
const NOTICE_TTL_AFTER_CRASH: Duration = Duration::from_millis(500);

/// The peers that have stopped in order, each with the time of its notice.
#[derive(Debug, Default)]
pub(super) struct StoppedPeers(BTreeMap<ServerId, Micros>);

impl StoppedPeers {
    pub(super) fn record(&mut self, now: Micros, peer: ServerId) {
        self.0.retain(|_, at| now.since(*at) < NOTICE_TTL);
        self.0.insert(peer, now);
    }

    /// Whether a peer has stopped as a part of the same stop of the whole cluster.
    pub(super) fn stops_too(&self, now: Micros, peer: ServerId, is_listed_live: bool) -> bool {
        let ttl = if is_listed_live { NOTICE_TTL } else { NOTICE_TTL_AFTER_CRASH };
        self.0.get(&peer).is_some_and(|at| now.since(*at) < ttl)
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
