//! The backup as an RPC service. It takes its lock for each envelope, after the envelope's
//! checksum is verified.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ramkeep_rpc::{Batch, Peer, Service, Session, Wake, clock};
use ramkeep_wire::Micros;
use ramkeep_wire::disk::DiskReport;
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::limits::MAX_UNSENT;

use super::directory::{self, DirectoryLock, OpenError};
use super::disk_threads::DiskThreads;
use super::prefaulter::{Prefaulter, Stock};
use crate::core::Backup;
use crate::disk::DiskOptions;
use crate::held::BackupConnection;
use crate::layout::Geometry;
use crate::mapped::MappedStore;
use crate::store::FrameStore;

/// A seal times out this long after the battery time has passed.
const SEAL_GRACE: Duration = Duration::from_secs(10);
/// How often a seal checks whether the sync has finished.
const SEAL_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Why the replicas are not all on the disk.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    /// A sync failed, now or earlier.
    #[error("the disk has failed: {0}")]
    Failed(String),
    /// The disk hangs, or is far slower than it was.
    #[error("the disk has not written the last {bytes} bytes within {} s", waited.as_secs())]
    Unfinished {
        /// The bytes that are not synced.
        bytes: u64,
        /// How long the seal waited.
        waited: Duration,
    },
}

/// The backup of this process. Clones share it; the directory is unlocked when all are gone.
#[derive(Clone, Debug)]
pub struct BackupService {
    shared: Arc<BackupState>,
}

/// The fields drop in this order: the threads end, the frames are unmapped, the lock is released.
#[derive(Debug)]
struct BackupState {
    prefaulter: Prefaulter,
    disk: Option<DiskThreads>,
    core: Arc<Mutex<Backup<MappedStore>>>,
    directory: PathBuf,
    _lock: DirectoryLock,
}

impl BackupService {
    /// Opens the frames in `directory` at `now`, or makes them, and prepares them as `stock` says.
    /// The directory may be in tmpfs; on a disk, `options` apply.
    ///
    /// # Errors
    /// [`OpenError`] if the directory is in use, or its contents are foreign or damaged.
    pub fn open(
        directory: &Path,
        geometry: Geometry,
        now: Micros,
        stock: Stock,
        options: DiskOptions,
    ) -> Result<Self, OpenError> {
        let (mut core, file, lock) = directory::open(directory, geometry, now)?;
        core.set_disk_options(options);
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
        let core = Arc::new(Mutex::new(core));
        Ok(Self {
            shared: Arc::new(BackupState {
                prefaulter: Prefaulter::start(&core, stock).map_err(OpenError::Threads)?,
                disk: DiskThreads::start(&core, file, geometry).map_err(OpenError::Threads)?,
                core,
                directory: directory.to_owned(),
                _lock: lock,
            }),
        })
    }

    /// Sets for how many of the frames the file system should have room, and warns if it has not.
    pub fn want_frames(&self, frames: u32) {
        let mut core = self.shared.core.lock();
        core.wanted_frames = core.wanted_frames.min(frames as usize);
        if core.lacks_space() {
            warn_no_space(&core);
        }
    }

    /// Permanently stops acknowledging, and blocks until all replicas are synced. They then
    /// establish the ends of their logs after a reboot. Returns immediately if the frames are in
    /// tmpfs.
    ///
    /// # Errors
    /// If the disk has failed, or takes longer than the battery lasts.
    pub fn seal(&self) -> Result<(), SealError> {
        let began = Instant::now();
        self.shared.core.lock().seal();
        loop {
            let (is_synced, report) = {
                let mut core = self.shared.core.lock();
                (core.is_synced(), core.disk_report(clock::now()))
            };
            let bytes = report.unwritten;
            let waited = began.elapsed();
            match report.error {
                Some(error) => return Err(SealError::Failed(error)),
                None if is_synced => return Ok(()),
                None if waited > Duration::from_micros(report.battery_us) + SEAL_GRACE => {
                    return Err(SealError::Unfinished { bytes, waited });
                }
                None => std::thread::sleep(SEAL_POLL_INTERVAL),
            }
        }
    }

    /// The directory of the frames, which this process has locked.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.shared.directory
    }

    /// Whether the next process would find the frames.
    #[must_use]
    pub fn is_in_place(&self) -> bool {
        self.shared.core.lock().store().is_in_place()
    }

    /// The disk under the frames, for `status`.
    #[must_use]
    pub fn disk_report(&self) -> DiskReport {
        self.shared.core.lock().disk_report(clock::now())
    }

    /// The backup's core, which the server core calls directly.
    #[must_use]
    pub fn core(&self) -> Arc<Mutex<Backup<MappedStore>>> {
        Arc::clone(&self.shared.core)
    }
}

impl Service for BackupService {
    fn open(&self, peer: &Peer, wake: Wake) -> Box<dyn Session> {
        Box::new(BackupSession {
            connection: BackupConnection::new(peer.number),
            wake,
            shared: Arc::clone(&self.shared),
        })
    }
}

fn warn_no_space(core: &Backup<MappedStore>) {
    let frames = core.stats().frames;
    tracing::warn!(
        frames,
        "the file system of --data has no room for more frames: free space there"
    );
}

struct BackupSession {
    connection: BackupConnection,
    wake: Wake,
    shared: Arc<BackupState>,
}

impl Session for BackupSession {
    fn handle_batch(
        &mut self,
        now: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        while out.len() <= MAX_UNSENT && !self.connection.is_full() {
            let Some(envelope) = batch.next() else { break };
            let mut core = self.shared.core.lock();
            let taken = core.storage.frames.taken;
            let lacked = core.lacks_space();
            let held = self.connection.holds();
            core.answer(now, &mut self.connection, &envelope, out, batch.direct())?;
            // A connection that held replies already has asked for its wake.
            if !held {
                self.wait_for_sync();
            }
            if core.lacks_space() && !lacked {
                warn_no_space(&core);
            }
            if core.storage.frames.taken > taken {
                self.shared.prefaulter.wake();
            }
        }
        Ok(())
    }

    fn poll(&mut self, _now: Micros, out: &mut Vec<u8>) -> bool {
        let core = self.shared.core.lock();
        let before = out.len();
        self.connection.release(&core, out);
        self.wait_for_sync();
        out.len() > before
    }

    fn holds(&self) -> bool {
        self.connection.holds()
    }
}

impl BackupSession {
    /// Asks for a wake after the next sync, if the connection waits for one. Call it under the core's
    /// lock, so that no sync ends unnoticed.
    fn wait_for_sync(&self) {
        if let Some(disk) = self.shared.disk.as_ref().filter(|_| self.connection.holds()) {
            disk.wake_after_sync(&self.wake);
        }
    }
}
