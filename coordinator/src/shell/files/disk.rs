//! The file operations on a directory. Tests can simulate a kill between any two written bytes.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use ramkeep_rpc::private::take_directory;
use rustix::fs::{FlockOperation, OFlags, flock};

use super::LOCK;
use super::error::FilesError;
use crate::journal::JournalError;

/// Only the owner may read journal and image: they hold all certificate keys.
const PRIVATE: u32 = 0o600;
/// Largest file that is read back.
const MAX_FILE: u64 = 2 << 30;

pub(super) fn io_at<T>(path: &Path, outcome: io::Result<T>) -> Result<T, FilesError> {
    outcome.map_err(|error| FilesError::Io { path: path.to_owned(), error })
}

/// Options that create a file for its owner only, and do not follow a symbolic link.
fn private() -> OpenOptions {
    let mut options = OpenOptions::new();
    let no_link = OFlags::NOFOLLOW.bits().cast_signed();
    options.mode(PRIVATE).custom_flags(no_link);
    options
}

/// Creates a directory and its missing parents durably.
pub(super) fn make_directory(directory: &Path) -> Result<(), FilesError> {
    let missing: Vec<&Path> =
        directory.ancestors().take_while(|path| !path.is_empty() && !path.is_dir()).collect();
    io_at(directory, take_directory(directory))?;
    // A new directory survives a power failure only once its parent is synced.
    for made in missing {
        let parent = made.canonicalize().ok();
        if let Some(parent) = parent.as_deref().and_then(Path::parent) {
            io_at(parent, sync(|| File::open(parent)?.sync_all()))?;
        }
    }
    Ok(())
}

/// Locks the directory exclusively.
pub(super) fn lock(directory: &Path) -> Result<File, FilesError> {
    let path = directory.join(LOCK);
    let file = private().write(true).create(true).truncate(false).open(&path);
    let file = io_at(&path, file)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(error) if error == rustix::io::Errno::WOULDBLOCK => {
            Err(FilesError::Locked(directory.to_owned()))
        }
        Err(error) => io_at(&path, Err(error.into())),
    }
}

/// Reads a whole file; `None` if it does not exist.
pub(super) fn read(path: &Path) -> Result<Option<Vec<u8>>, FilesError> {
    let file = match private().read(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => io_at(path, other)?,
    };
    // This fails for a reader that does not own the file, which is harmless.
    let _ = file.set_permissions(Permissions::from_mode(PRIVATE));
    let mut bytes = Vec::new();
    // The extra byte tells a file at the limit from one beyond it.
    io_at(path, file.take(MAX_FILE + 1).read_to_end(&mut bytes))?;
    if bytes.len() as u64 <= MAX_FILE {
        return Ok(Some(bytes));
    }
    Err(FilesError::Bad {
        path: path.to_owned(),
        error: JournalError::TooLong {
            what: "a file",
            len: bytes.len() as u64,
            limit: MAX_FILE as usize,
        },
    })
}

/// A file that is written in place.
#[derive(Debug)]
pub(super) struct InPlace {
    path: PathBuf,
    file: File,
}

impl InPlace {
    pub(super) fn open(path: PathBuf) -> Result<Self, FilesError> {
        let file = io_at(&path, private().write(true).open(&path))?;
        Ok(Self::new(path, file))
    }

    pub(super) fn new(path: PathBuf, file: File) -> Self {
        Self { path, file }
    }

    pub(super) fn write(&self, bytes: &[u8], at: u64) -> Result<(), FilesError> {
        let written = killable(bytes.len(), |len| self.file.write_all_at(&bytes[..len], at));
        io_at(&self.path, written)
    }

    pub(super) fn truncate(&self, len: u64) -> Result<(), FilesError> {
        io_at(&self.path, atomic_step(|| self.file.set_len(len)))
    }

    /// Syncs data and metadata, including a truncation.
    pub(super) fn sync_all(&self) -> Result<(), FilesError> {
        io_at(&self.path, sync(|| self.file.sync_all()))
    }

    /// Syncs the data, and the length if it has grown.
    pub(super) fn sync(&self) -> Result<(), FilesError> {
        io_at(&self.path, sync(|| self.file.sync_data()))
    }
}

/// A directory that stays open, so that syncing it needs no new file descriptor.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
    file: File,
}

impl Directory {
    pub(super) fn open(path: &Path) -> Result<Self, FilesError> {
        Ok(Self { path: path.to_owned(), file: io_at(path, File::open(path))? })
    }

    /// The free space of the file system, if that has a size.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        let found = rustix::fs::fstatvfs(&self.file).ok().filter(|found| found.f_blocks > 0)?;
        Some(found.f_bavail.saturating_mul(found.f_frsize))
    }

    /// Writes and syncs a whole file that nothing depends on yet.
    pub(super) fn write_new(&self, name: &str, bytes: &[u8]) -> Result<File, FilesError> {
        let path = self.path.join(name);
        let write = || {
            killable(1, |_| Ok(()))?;
            let file = private().write(true).create(true).truncate(true).open(&path)?;
            file.set_permissions(Permissions::from_mode(PRIVATE))?;
            killable(bytes.len(), |len| file.write_all_at(&bytes[..len], 0))?;
            sync(|| file.sync_all())?;
            sync(|| self.file.sync_all())?;
            Ok(file)
        };
        io_at(&path, write())
    }

    /// Replaces a file atomically and durably.
    pub(super) fn rename(&self, from: &str, to: &str) -> Result<(), FilesError> {
        let from = self.path.join(from);
        let to = self.path.join(to);
        let renamed = atomic_step(|| std::fs::rename(&from, &to));
        io_at(&from, renamed.and_then(|()| sync(|| self.file.sync_all())))
    }
}

/// Runs a step that a kill either prevents or leaves complete.
fn atomic_step(step: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    killable(1, |may| if may == 1 { step() } else { Ok(()) })
}

/// Runs a step that changes the disk. Only tests can interrupt it.
#[cfg(not(test))]
fn killable(len: usize, step: impl FnOnce(usize) -> io::Result<()>) -> io::Result<()> {
    step(len)
}

/// Runs a sync. Tests skip it.
#[cfg(not(test))]
fn sync(wait: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    wait()
}

#[cfg(test)]
pub(super) use kill::{kill_after, killable, sync};

#[cfg(test)]
mod kill {
    use std::cell::Cell;
    use std::io;

    thread_local! {
        /// Bytes that this thread may still write. A step without bytes counts as one.
        static LEFT: Cell<Option<usize>> = const { Cell::new(None) };
    }

    /// Simulates a kill after `bytes` more bytes: later writes of this thread fail. `None`: no
    /// kill.
    pub(in super::super) fn kill_after(bytes: Option<usize>) {
        LEFT.set(bytes);
    }

    /// Skips the sync, because a killed process keeps its writes whether they are synced or not.
    pub(in super::super) fn sync(_: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        killable(0, |_| Ok(()))
    }

    pub(in super::super) fn killable(
        len: usize,
        step: impl FnOnce(usize) -> io::Result<()>,
    ) -> io::Result<()> {
        let Some(left) = LEFT.get() else {
            return step(len);
        };
        LEFT.set(Some(left.saturating_sub(len)));
        step(len.min(left))?;
        if len <= left {
            return Ok(());
        }
        Err(io::Error::other("killed"))
    }
}
