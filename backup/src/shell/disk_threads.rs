//! The two threads that wait for the disk, so that no worker does. One syncs the frames. The other
//! reads replicas into RAM, drops them from it, and looks which ones the kernel has dropped.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{self, Waker};
use std::thread::{self, JoinHandle, Thread};
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_memory::SharedFile;
use ramkeep_rpc::{Wake, clock};

use crate::core::Backup;
use crate::disk::{Disk, REVIEW_INTERVAL};
use crate::frames::FrameId;
use crate::layout::{Geometry, HEADER};
use crate::mapped::MappedStore;

/// The threads. Dropping this joins them.
#[derive(Debug)]
pub(super) struct DiskThreads {
    shared: Arc<DiskWork>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Debug)]
struct DiskWork {
    core: Arc<Mutex<Backup<MappedStore>>>,
    file: SharedFile,
    geometry: Geometry,
    /// The connections that hold acknowledgements.
    holding: Mutex<Vec<Wake>>,
    is_stopping: AtomicBool,
}

struct Unpark(Thread);

impl task::Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl DiskThreads {
    /// Starts both threads. Returns `None` if the frames are not on a disk.
    pub(super) fn start(
        core: &Arc<Mutex<Backup<MappedStore>>>,
        file: SharedFile,
        geometry: Geometry,
    ) -> io::Result<Option<Self>> {
        let Some((sync_wanted, loader_wanted)) = core.lock().disk().map(Disk::wakes) else {
            return Ok(None);
        };
        let mut threads = Self {
            shared: Arc::new(DiskWork {
                core: Arc::clone(core),
                file,
                geometry,
                holding: Mutex::default(),
                is_stopping: AtomicBool::new(false),
            }),
            threads: Vec::new(),
        };
        threads.spawn("frame sync", sync_wanted, DiskWork::sync)?;
        threads.spawn("frame loader", loader_wanted, DiskWork::load)?;
        Ok(Some(threads))
    }

    /// Repeats `step`, which returns how long to wait unless `wake` is raised.
    fn spawn(&mut self, name: &str, wake: Wake, step: fn(&DiskWork) -> Duration) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        let run = move || {
            wake.forward_to(Waker::from(Arc::new(Unpark(thread::current()))));
            while !shared.is_stopping.load(Ordering::Acquire) {
                // Clear the wake before the step, so that one raised during the step is not lost.
                let _ = wake.take();
                let wait = step(&shared);
                if !wait.is_zero() && !wake.is_raised() {
                    thread::park_timeout(wait);
                }
            }
        };
        let thread = thread::Builder::new().name(name.to_owned()).spawn(run)?;
        self.threads.push(thread);
        Ok(())
    }

    /// Raises `wake` after the next sync. Call it under the core's lock.
    pub(super) fn wake_after_sync(&self, wake: &Wake) {
        self.shared.holding.lock().push(wake.clone());
    }
}

impl DiskWork {
    fn sync(&self) -> Duration {
        let mut core = self.core.lock();
        let now = clock::now();
        match core.sync_due() {
            None => return Duration::MAX,
            Some(due) if due > now => return due.since(now),
            Some(_) => core.begin_sync(now, clock::wall()),
        }
        let is_check = core.disk_mut().is_some_and(Disk::take_check);
        // Workers acknowledge under this lock, so it is not held while the disk works.
        drop(core);
        let touched = if is_check { self.file.touch() } else { Ok(()) };
        let result = touched.and_then(|()| self.file.sync()).map_err(|error| error.to_string());
        if let Err(error) = &result {
            tracing::error!(%error, "the disk of --data has failed: its copies will not outlive a \
                power failure. `ramkeep status` says when and how to move this server to another disk");
        }
        // Connections register under the core's lock, so each one sees this sync or is woken.
        let holding = {
            let mut core = self.core.lock();
            core.finish_sync(clock::now(), result);
            std::mem::take(&mut *self.holding.lock())
        };
        holding.iter().for_each(Wake::wake);
        Duration::ZERO
    }

    fn load(&self) -> Duration {
        let mut core = self.core.lock();
        if let Some(frame) = core.poll_evict(clock::now()) {
            drop(core);
            self.file.evict(self.contents(frame));
        } else if let Some(frame) = core.poll_load() {
            drop(core);
            let read = self.file.load(self.contents(frame));
            if let Err(error) = &read {
                tracing::error!(%error, "a replica cannot be read from the disk of --data");
            }
            self.core.lock().handle_loaded(clock::now(), frame, read.is_ok());
        } else if let Some(review) = core.poll_review(clock::now()) {
            drop(core);
            let start = self.contents(review.frame).start;
            // The next sweep asks again if the kernel cannot tell.
            if let Ok(is_in_ram) = self.file.is_resident(start..start + review.length as usize) {
                self.core.lock().handle_reviewed(clock::now(), review, is_in_ram);
            }
        } else {
            drop(core);
            if let Some(bytes) = anonymous_ram() {
                self.core.lock().set_anonymous_ram(bytes);
            }
            return REVIEW_INTERVAL;
        }
        Duration::ZERO
    }

    /// The file range of a frame's contents. The header page stays in RAM, because freeing the
    /// frame writes to it.
    fn contents(&self, frame: FrameId) -> Range<usize> {
        let start = self.geometry.frame_at(frame.0);
        start + HEADER..start + self.geometry.frame_len()
    }
}

/// The RAM of this process that is not a file's.
fn anonymous_ram() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let (kibibytes, _) = status.split_once("RssAnon:")?.1.split_once("kB")?;
    Some(kibibytes.trim().parse::<u64>().ok()? << 10)
}

impl Drop for DiskThreads {
    fn drop(&mut self) {
        self.shared.is_stopping.store(true, Ordering::Release);
        for thread in self.threads.drain(..) {
            thread.thread().unpark();
            if thread.join().is_err() {
                tracing::error!("a thread of the backup's disk panicked");
            }
        }
    }
}
