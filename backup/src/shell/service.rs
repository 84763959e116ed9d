//! The backup as an RPC service. It takes its lock for each envelope, after the envelope's
//! checksum is verified.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use ramkeep_rpc::{Batch, Peer, Service, Session, Wake};
use ramkeep_wire::Micros;
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::limits::MAX_UNSENT;

use super::directory::{self, DirectoryLock, OpenError};
use super::prefaulter::{Prefaulter, Stock};
use crate::core::Backup;
use crate::layout::Geometry;
use crate::mapped::MappedStore;

/// The backup of this process. Clones share it; the directory is unlocked when all are gone.
#[derive(Clone, Debug)]
pub struct BackupService {
    shared: Arc<BackupState>,
}

/// The fields drop in this order: the threads end, the frames are unmapped, the lock is released.
#[derive(Debug)]
struct BackupState {
    prefaulter: Option<Prefaulter>,
    core: Arc<Mutex<Backup<MappedStore>>>,
    _lock: DirectoryLock,
}

impl BackupService {
    /// Opens the frames in `directory` at `now`, or makes them, and prepares them as `stock` says.
    /// The directory may be in tmpfs.
    ///
    /// # Errors
    /// [`OpenError`] if the directory is in use, or its contents are foreign or damaged.
    pub fn open(
        directory: &Path,
        geometry: Geometry,
        now: Micros,
        stock: Stock,
    ) -> Result<Self, OpenError> {
        let (core, lock) = directory::open(directory, geometry, now)?;
        let stats = core.stats();
        tracing::info!(
            directory = %directory.display(),
            frames = stats.frames,
            inherited = stats.inherited,
            "frames opened"
        );
        if stats.damaged > 0 {
            let damaged = stats.damaged;
            tracing::warn!(damaged, "frames with a torn or damaged certificate slot");
        }
        if core.lacks_room() {
            warn_of_room(&core);
        }
        let core = Arc::new(Mutex::new(core));
        Ok(Self {
            shared: Arc::new(BackupState {
                prefaulter: Prefaulter::start(&core, stock).map_err(OpenError::Prefaulter)?,
                core,
                _lock: lock,
            }),
        })
    }

    /// The backup's core, which the server core calls directly.
    #[must_use]
    pub fn core(&self) -> Arc<Mutex<Backup<MappedStore>>> {
        Arc::clone(&self.shared.core)
    }
}

impl Service for BackupService {
    fn open(&self, peer: &Peer, _wake: Wake) -> Box<dyn Session> {
        Box::new(BackupSession {
            link: peer.number,
            shared: Arc::clone(&self.shared),
        })
    }
}

fn warn_of_room(core: &Backup<MappedStore>) {
    let frames = core.stats().frames;
    tracing::warn!(
        frames,
        "the file system of --data has no room for more frames: free space there"
    );
}

struct BackupSession {
    link: u64,
    shared: Arc<BackupState>,
}

impl Session for BackupSession {
    fn handle_batch(
        &mut self,
        now: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        while out.len() <= MAX_UNSENT {
            let Some(envelope) = batch.next() else { break };
            let mut core = self.shared.core.lock();
            let (free, lacked) = (core.free_frames(), core.lacks_room());
            core.answer(now, self.link, &envelope, out, batch.direct())?;
            if core.lacks_room() && !lacked {
                warn_of_room(&core);
            }
            if core.free_frames() < free
                && let Some(prefaulter) = &self.shared.prefaulter
            {
                prefaulter.wake();
            }
        }
        Ok(())
    }
}
