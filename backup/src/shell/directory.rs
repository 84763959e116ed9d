//! Opens or creates the frame directory, locks it, and refuses foreign contents.
//!
//! # Invariants
//! 1. The directory's lock is held from before its frame file is looked at until the process ends,
//!    so that two processes never share frames (rule `new-process-new-id`).
//! 2. A frame file has a whole superblock from the moment it has its name.
//! 3. An existing file is validated before anything is written to it.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use ramkeep_memory::{RegionTaken, SharedFile, SharedFileError};
use ramkeep_rpc::platform::{BOOT_ID_FILE, boot_id};
use ramkeep_rpc::private::take_directory;
use ramkeep_wire::directory::JOURNAL;
use ramkeep_wire::{BootId, ClusterId, Micros};

use crate::core::Backup;
use crate::frames::{Frames, FramesError, check_growth};
use crate::layout::{
    CERTIFICATE_SLOT, CertificateSlot, FORMAT, FRAME_FILE, Geometry, HEADER, LayoutError,
    SUPERBLOCK_AREA, Superblock,
};
use crate::mapped::{FilePlace, MappedStore};
use crate::store::{Area, FrameStore};

const NEW_FRAME_FILE: &str = "frames.new";

/// Why a frame directory cannot be used. The messages suggest a remedy where one exists.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process holds the lock.
    #[error(
        "{} is in use by another process: stop that one, or use another directory", .0.display()
    )]
    InUse(PathBuf),
    /// The directory belongs to a coordinator.
    #[error(
        "{} is the directory of a coordinator: nothing in it was changed. Start `ramkeep coordinator` with it, \
         and this server with its own directory", .0.display()
    )]
    Coordinators(PathBuf),
    /// The file is truncated.
    #[error(
        "{} is cut off: {found} bytes where its superblock says {wanted}; its replicas can't be \
         trusted, use another directory", path.display()
    )]
    Truncated {
        /// The file.
        path: PathBuf,
        /// Its length.
        found: u64,
        /// The length it should have.
        wanted: u64,
    },
    /// The file is of a later format.
    #[error(
        "a newer ramkeep wrote {} ({error}), and this one cannot read it: nothing was changed. Start \
         the newer binary with this directory", path.display()
    )]
    TooNew {
        /// The file.
        path: PathBuf,
        /// The feature that this build does not support.
        error: LayoutError,
    },
    /// Not a frame file, or damaged, or of another size.
    #[error("{}: {error}; use another directory", path.display())]
    NotOurs {
        /// The file.
        path: PathBuf,
        error: FramesError,
    },
    /// The file cannot be mapped, for example because it is longer than its frames need.
    #[error("{}: {error}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        error: SharedFileError,
    },
    /// No thread could be started.
    #[error("the backup's threads could not be started: {0}")]
    Threads(#[source] io::Error),
    /// The same file was mapped twice in this process.
    #[error(transparent)]
    Region(#[from] RegionTaken),
    /// The system's error.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        error: io::Error,
    },
}

/// The lock on a frame directory, until dropped.
#[derive(Debug)]
pub(super) struct DirectoryLock {
    _directory: File,
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> OpenError + '_ {
    move |error| OpenError::Io { path: path.to_owned(), error }
}

fn file_at(path: &Path) -> impl FnOnce(SharedFileError) -> OpenError + '_ {
    move |error| match error {
        SharedFileError::InUse => OpenError::InUse(path.to_owned()),
        error => OpenError::File { path: path.to_owned(), error },
    }
}

fn not_ours(path: &Path) -> impl FnOnce(FramesError) -> OpenError + '_ {
    move |error| {
        let path = path.to_owned();
        match error {
            FramesError::Superblock(error) if is_too_new(error) => {
                OpenError::TooNew { path, error }
            }
            error => OpenError::NotOurs { path, error },
        }
    }
}

fn is_too_new(error: LayoutError) -> bool {
    match error {
        LayoutError::Format(format) => format > FORMAT,
        error => matches!(error, LayoutError::TooNew(_)),
    }
}

/// The frames in a directory, if there are any.
#[must_use]
pub fn geometry(directory: &Path) -> Option<Geometry> {
    superblock(directory).map(|found| found.geometry)
}

/// The owner and the geometry of the frames in a directory, if there are any.
#[must_use]
pub fn superblock(directory: &Path) -> Option<Superblock> {
    let file = File::open(directory.join(FRAME_FILE)).ok()?;
    let mut area = vec![0; SUPERBLOCK_AREA];
    file.read_exact_at(&mut area, 0).ok()?;
    let (superblock, _) = Superblock::choose(&area).ok()?;
    Some(superblock)
}

/// Removes frames that have never joined a cluster, if they differ from the `wanted` ones. Frames cannot shrink.
///
/// # Errors
/// If such frames exist, and the directory cannot be locked or changed.
pub fn remove_unused_frames(directory: &Path, wanted: Geometry) -> Result<(), OpenError> {
    let is_unwanted = || {
        superblock(directory)
            .is_some_and(|found| found.cluster == ClusterId::default() && found.geometry != wanted)
    };
    if !is_unwanted() {
        return Ok(());
    }
    let _lock = lock(directory)?;
    let path = directory.join(FRAME_FILE);
    // The lock's last holder may have joined meanwhile.
    if is_unwanted() { fs::remove_file(&path).map_err(at(&path)) } else { Ok(()) }
}

/// Opens the frames in `directory`, making both if they aren't there, at `now`.
pub(super) fn open(
    directory: &Path,
    geometry: Geometry,
    now: Micros,
) -> Result<(Backup<MappedStore>, SharedFile, DirectoryLock), OpenError> {
    let boot = boot_id().map_err(at(Path::new(BOOT_ID_FILE)))?;
    let path = directory.join(FRAME_FILE);
    // Locking may change the directory's mode, and a coordinator's must stay untouched.
    check_role(directory, &path)?;
    let lock = lock(directory)?;
    let file = if path.try_exists().map_err(at(&path))? {
        validate(&path, geometry)?;
        SharedFile::open(&path, geometry.file_len()).map_err(file_at(&path))?
    } else {
        create(directory, geometry, boot).inspect_err(|_| {
            // If this fails too, the next start removes the file.
            let _ = fs::remove_file(directory.join(NEW_FRAME_FILE));
        })?
    };
    let mut store = MappedStore::new(&file, geometry)?;
    let found = fs::metadata(&path).map_err(at(&path))?;
    store.place = Some(FilePlace { path: path.clone(), file: (found.dev(), found.ino()) });
    let backup = Backup::open(store, boot, now).map_err(not_ours(&path))?;
    Ok((backup, file, lock))
}

/// Refuses to create frames beside a coordinator's journal. A directory that already has both is
/// accepted.
fn check_role(directory: &Path, frames: &Path) -> Result<(), OpenError> {
    let journal = directory.join(JOURNAL);
    let both = frames.try_exists().map_err(at(frames))?;
    if !both && journal.try_exists().map_err(at(&journal))? {
        return Err(OpenError::Coordinators(directory.to_owned()));
    }
    Ok(())
}

fn lock(directory: &Path) -> Result<DirectoryLock, OpenError> {
    take_directory(directory).map_err(at(directory))?;
    let opened = File::open(directory).map_err(at(directory))?;
    match opened.try_lock() {
        Ok(()) => Ok(DirectoryLock { _directory: opened }),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse(directory.to_owned())),
        Err(TryLockError::Error(error)) => Err(at(directory)(error)),
    }
}

/// Creates a frame file under a temporary name, and renames it when it is complete.
///
/// The file stays open. Another thread may be starting a child process, which holds every lock of
/// this process until it calls `exec`, so a second `open` could find the file locked.
fn create(directory: &Path, geometry: Geometry, boot: BootId) -> Result<SharedFile, OpenError> {
    let new = directory.join(NEW_FRAME_FILE);
    match fs::remove_file(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at(&new)(error)),
        _ => {}
    }
    let file = SharedFile::open(&new, geometry.file_len()).map_err(file_at(&new))?;
    let mut store = MappedStore::new(&file, geometry)?;
    store.reserve(Area::Superblock).map_err(at(&new))?;
    Frames::format(&mut store, boot).map_err(not_ours(&new))?;
    // Sync before the rename, or a power failure could leave a file without a superblock.
    store.sync(Area::Superblock).map_err(at(&new))?;
    fs::rename(&new, directory.join(FRAME_FILE)).map_err(at(&new))?;
    sync_names(directory).map_err(at(directory))?;
    Ok(file)
}

/// Syncs a directory and those above it, which may be new too.
fn sync_names(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()?;
    for above in fs::canonicalize(directory)?.ancestors().skip(1) {
        // A directory that this user cannot open or sync was not made by this process.
        let _ = File::open(above).and_then(|above| above.sync_all());
    }
    Ok(())
}

/// Validates an existing file before it is mapped or extended.
fn validate(path: &Path, geometry: Geometry) -> Result<(), OpenError> {
    let mut file = File::open(path).map_err(at(path))?;
    let found = file.metadata().map_err(at(path))?.len();
    let mut area = Vec::with_capacity(SUPERBLOCK_AREA);
    (&mut file).take(SUPERBLOCK_AREA as u64).read_to_end(&mut area).map_err(at(path))?;
    area.resize(SUPERBLOCK_AREA, 0);
    let superblock = match Superblock::choose(&area) {
        Ok((superblock, _)) => superblock,
        Err(error) => return Err(not_ours(path)(error.into())),
    };
    check_growth(superblock.geometry, geometry).map_err(not_ours(path))?;
    let wanted = superblock.geometry.file_len() as u64;
    if found < wanted {
        return Err(OpenError::Truncated { path: path.to_owned(), found, wanted });
    }
    check_slots(&file, path, superblock.geometry)
}

/// Refuses a file with a certificate slot of a newer version. Its frame would count as damaged, and
/// be used again.
fn check_slots(file: &File, path: &Path, geometry: Geometry) -> Result<(), OpenError> {
    let mut page = [0; HEADER];
    for index in 0..geometry.frames() {
        let start = geometry.frame_at(index) as u64;
        file.read_exact_at(&mut page, start).map_err(at(path))?;
        for slot in page.chunks(CERTIFICATE_SLOT) {
            if let Err(error) = CertificateSlot::read(slot, geometry.segment_size())
                && is_too_new(error)
            {
                let path = path.to_owned();
                return Err(OpenError::TooNew { path, error });
            }
        }
    }
    Ok(())
}
