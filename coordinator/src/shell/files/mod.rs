//! A peer's directory: lock, journal and image. Blocking; one thread owns it.
//!
//! ```text
//! lock          held exclusively for life, so that two processes never share a journal
//! journal       header, records, and space for more; recreated after each image
//! snapshot      the image of the state that the journal continues; the journal has its index
//! snapshot.new  the next image, perhaps torn; it is valid only if the journal has its index
//! ```
//! # Invariants
//! 1. A file is written under a temporary name, synced with its directory, and then renamed. So one
//!    complete version of each file always exists.
//! 2. The rename of the journal switches to the new image and records together. Until then the
//!    old image and journal are valid.
//! 3. `append` returns when its record is durable. At most one record is unsynced, so a machine
//!    failure can leave a torn tail but no hole.
//! 4. After an error nothing more is written, because the disk's contents are unknown. The
//!    exception: steps that need space or a new file come first and change no valid data, so they
//!    can be retried ([`FilesError::NotYet`]).

mod disk;
mod error;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use ramkeep_wire::PeerId;
use ramkeep_wire::directory::{FRAMES, JOURNAL};
use rustix::io::Errno;

use crate::journal::{self, Journal, JournalError, JournalOwner};
use disk::{Directory, InPlace};

pub use error::FilesError;

/// The name of the file whose lock a coordinator holds.
pub const LOCK: &str = "lock";
const JOURNAL_NEW: &str = "journal.new";
/// The name of the image in a directory.
pub const IMAGE: &str = "snapshot";
const IMAGE_NEW: &str = "snapshot.new";
/// Bytes that are preallocated after the journal's last record.
const PREALLOCATED_BYTES: usize = if cfg!(test) { 64 } else { 1 << 20 };

/// The contents of a directory when it was opened.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DirectoryContents {
    /// The payload of the last image.
    pub image: Option<Vec<u8>>,
    /// The payloads of the records since, in order.
    pub records: Vec<Vec<u8>>,
}

/// Whether a directory is missing, or has never recorded anything. Writes no data.
///
/// # Errors
/// When the journal is unreadable or damaged.
pub fn is_blank(directory: &Path) -> Result<bool, FilesError> {
    let path = directory.join(JOURNAL);
    let Some(bytes) = disk::read(&path)? else {
        return Ok(![IMAGE, IMAGE_NEW].iter().any(|file| directory.join(file).exists()));
    };
    let read = bad(&path, journal::read(&bytes))?;
    Ok(read.after == 0 && read.records.is_empty())
}

/// The directory's owner; `None` without a journal. Writes no data.
///
/// # Errors
/// When the journal is unreadable or damaged.
pub fn owner(directory: &Path) -> Result<Option<JournalOwner>, FilesError> {
    let path = directory.join(JOURNAL);
    let Some(bytes) = disk::read(&path)? else {
        return Ok(None);
    };
    Ok(Some(bad(&path, journal::read(&bytes))?.owner))
}

/// A peer's directory, open and locked.
#[derive(Debug)]
pub struct Files {
    directory: Directory,
    owner: JournalOwner,
    journal: InPlace,
    /// Index of the last record, or of the image.
    last: u64,
    /// The offset of the next record.
    end: u64,
    /// The end of the preallocated space.
    space: u64,
    image_bytes: usize,
    buffer: Vec<u8>,
    failed: bool,
    _lock: File,
}

impl Files {
    /// Opens the directory of `peer`, and truncates a torn tail of the journal. Creates a missing
    /// directory, with the random incarnation `fresh`.
    pub fn open(
        directory: &Path,
        peer: PeerId,
        fresh: [u8; 16],
    ) -> Result<(Self, DirectoryContents), FilesError> {
        let path = directory.join(JOURNAL);
        // A directory that has both a journal and frames is accepted.
        if !path.exists() && directory.join(FRAMES).exists() {
            return Err(FilesError::Servers(directory.to_owned()));
        }
        disk::make_directory(directory)?;
        let lock = disk::lock(directory)?;
        let directory = Directory::open(directory)?;
        let Some(bytes) = disk::read(&path)? else {
            // An image without a journal means that promises are lost. This is no new directory.
            for image in [IMAGE, IMAGE_NEW] {
                if directory.path.join(image).exists() {
                    return Err(FilesError::Missing(path));
                }
            }
            let incarnation = fresh;
            let owner = JournalOwner { peer, incarnation };
            directory.write_new(JOURNAL_NEW, &journal::header(owner, 0))?;
            directory.rename(JOURNAL_NEW, JOURNAL)?;
            let mut files = Self::with_journal(directory, owner, 0, journal::HEADER_LEN, lock)?;
            files.preallocate(0)?;
            return Ok((files, DirectoryContents::default()));
        };
        let read = bad(&path, journal::read(&bytes))?;
        check_owner(&path, peer, read.owner)?;
        let image = match read.after {
            0 => None,
            index => Some(load_image(&directory, read.owner, index)?),
        };
        if read.torn > 0 {
            tracing::warn!(path = %path.display(), bytes = read.torn, kept = read.records.len(),
                "cut off a torn record that was never reported as written");
        }
        let last = read.after + read.records.len() as u64;
        let mut files = Self::with_journal(directory, read.owner, last, read.whole, lock)?;
        files.image_bytes = image.as_ref().map_or(0, Vec::len);
        files.settle_tail(&bytes, &read)?;
        let recovered = DirectoryContents {
            image,
            records: read.records.into_iter().map(|(_, record)| record).collect(),
        };
        Ok((files, recovered))
    }

    /// The directory's random id.
    #[must_use]
    pub fn incarnation(&self) -> [u8; 16] {
        self.owner.incarnation
    }

    /// Opens the journal for appending after record `last`, which ends at byte `end`.
    fn with_journal(
        directory: Directory,
        owner: JournalOwner,
        last: u64,
        end: usize,
        lock: File,
    ) -> Result<Self, FilesError> {
        Ok(Self {
            journal: InPlace::open(directory.path.join(JOURNAL))?,
            directory,
            owner,
            last,
            end: end as u64,
            space: end as u64,
            image_bytes: 0,
            buffer: Vec::new(),
            failed: false,
            _lock: lock,
        })
    }

    /// Makes the end of the journal durable as it was `read` from these `bytes`. It keeps the
    /// preallocated space, so a coordinator starts and votes on a full disk.
    fn settle_tail(&mut self, bytes: &[u8], read: &Journal) -> Result<(), FilesError> {
        // If the sync of the last record failed, ext4 has it only in its cache, and marked as clean.
        let last = read.records.last().map_or(0, |(_, it)| journal::RECORD_HEADER_LEN + it.len());
        let start = read.whole - last;
        self.journal.write(&bytes[start..read.whole], start as u64)?;
        // The rest of a torn record must not stay behind a shorter one that overwrites it.
        if read.torn > 0 {
            self.journal.truncate(self.end)?;
        } else {
            self.space = bytes.len() as u64;
        }
        self.journal.sync_all()
    }

    /// Whether the file system has no room for the next image with its journal.
    #[must_use]
    pub fn lacks_space(&self) -> bool {
        let needed = self.image_bytes + 2 * PREALLOCATED_BYTES;
        self.directory.free_bytes().is_some_and(|free| free < needed as u64)
    }

    /// Preallocates at least `needed` bytes with zeros. Records that overwrite them change no
    /// metadata, so their sync is cheaper.
    fn preallocate(&mut self, needed: usize) -> Result<(), FilesError> {
        let wanted = self.end + needed as u64;
        if wanted <= self.space && self.space > self.end {
            return Ok(());
        }
        let zeros = vec![0; PREALLOCATED_BYTES + needed];
        self.journal.write(&zeros, self.space)?;
        self.space += zeros.len() as u64;
        Ok(())
    }

    /// Appends a record, and waits until it is durable.
    pub fn append(&mut self, payload: &[u8]) -> Result<(), FilesError> {
        self.guarded(|files| files.try_append(payload))
    }

    fn try_append(&mut self, payload: &[u8]) -> Result<(), FilesError> {
        let path = self.directory.path.join(JOURNAL);
        let index = self.last + 1;
        self.buffer.clear();
        let appended = journal::append_record(&mut self.buffer, index, payload);
        bad(&path, appended)?;
        // A full disk fails here, before any byte of the record is written.
        retryable(self.preallocate(self.buffer.len()))?;
        self.journal.write(&self.buffer, self.end)?;
        self.journal.sync()?;
        self.last = index;
        self.end += self.buffer.len() as u64;
        Ok(())
    }

    /// Stores an image, and starts a new journal with the `records` that it does not cover.
    pub fn save_image(&mut self, payload: &[u8], records: &[Vec<u8>]) -> Result<(), FilesError> {
        self.guarded(|files| files.try_save_image(payload, records))
    }

    fn try_save_image(&mut self, payload: &[u8], records: &[Vec<u8>]) -> Result<(), FilesError> {
        let path = self.directory.path.join(JOURNAL);
        // No other image has this index, nor has a record.
        let index = self.last + 1;
        let mut bytes = journal::header(self.owner, index);
        for (index, record) in (index + 1..).zip(records) {
            bad(&path, journal::append_record(&mut bytes, index, record))?;
        }
        let end = bytes.len();
        bytes.resize(end + PREALLOCATED_BYTES, 0);
        let image = bad(&path, journal::image(self.owner, index, payload))?;
        retryable(self.directory.write_new(IMAGE_NEW, &image))?;
        let journal = retryable(self.directory.write_new(JOURNAL_NEW, &bytes))?;
        // This rename is the commit. After a crash, `load_image` makes up for the next one. In the
        // other order, the old journal would be left without its image.
        self.directory.rename(JOURNAL_NEW, JOURNAL)?;
        self.directory.rename(IMAGE_NEW, IMAGE)?;
        self.journal = InPlace::new(path, journal);
        self.last = index + records.len() as u64;
        self.end = end as u64;
        self.space = bytes.len() as u64;
        self.image_bytes = payload.len();
        Ok(())
    }

    fn guarded(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<(), FilesError>,
    ) -> Result<(), FilesError> {
        if self.failed {
            return Err(FilesError::Failed(self.directory.path.clone()));
        }
        let outcome = work(self);
        self.failed = !matches!(outcome, Ok(()) | Err(FilesError::NotYet { .. }));
        outcome
    }
}

fn bad<T>(path: &Path, outcome: Result<T, JournalError>) -> Result<T, FilesError> {
    let path = path.to_owned();
    outcome.map_err(|error| match error {
        JournalError::Older(_) | JournalError::Newer(_) => FilesError::Version { path, error },
        _ => FilesError::Bad { path, error },
    })
}

/// Marks the error of a harmless step as retryable, unless the disk is broken.
fn retryable<T>(outcome: Result<T, FilesError>) -> Result<T, FilesError> {
    let is_broken =
        |error: &io::Error| matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::ROFS));
    outcome.map_err(|error| match error {
        FilesError::Io { path, error } if !is_broken(&error) => FilesError::NotYet { path, error },
        other => other,
    })
}

/// Reads the image that the journal continues. Completes its rename if that was interrupted.
fn load_image(
    directory: &Directory,
    owner: JournalOwner,
    index: u64,
) -> Result<Vec<u8>, FilesError> {
    let path = directory.path.join(IMAGE);
    let fresh = directory.path.join(IMAGE_NEW);
    let bytes = disk::read(&fresh)?.unwrap_or_default();
    let read = journal::read_image(&bytes);
    if let Ok((found, at, payload)) = read
        && (found, at) == (owner, index)
    {
        directory.rename(IMAGE_NEW, IMAGE)?;
        return Ok(payload.to_vec());
    }
    // The journal may name the image that a newer version has not renamed yet.
    renamed_image(path, owner, index).map_err(|error| match bad(&fresh, read) {
        Err(version @ FilesError::Version { .. }) => version,
        _ => error,
    })
}

fn renamed_image(path: PathBuf, owner: JournalOwner, index: u64) -> Result<Vec<u8>, FilesError> {
    let Some(bytes) = disk::read(&path)? else {
        return Err(FilesError::Missing(path));
    };
    let (found, at, payload) = bad(&path, journal::read_image(&bytes))?;
    check_owner(&path, owner.peer, found)?;
    if found != owner {
        let found = "of another directory".into();
        return Err(FilesError::Foreign { path, found });
    }
    if at != index {
        return Err(FilesError::Other { path, at, index });
    }
    Ok(payload.to_vec())
}

fn check_owner(path: &Path, peer: PeerId, found: JournalOwner) -> Result<(), FilesError> {
    if found.peer == peer {
        return Ok(());
    }
    Err(FilesError::Foreign {
        path: path.to_owned(),
        found: format!("coordinator {}, but this is {peer}", found.peer),
    })
}
