//! The frame file of a running backup, which outlives the removal of its directory while it is open.
//!
//! The server with the only sound directory may stop first. Its data then goes on to servers whose
//! directories are gone, and these have nowhere to leave it. So they make their directories again.
//!
//! # Invariants
//! 1. Only a file without any name is written again. A moved one still has all replicas, and two
//!    directories must not have one owner (SAFETY 6).
//! 2. No frame file is replaced, and a failed try leaves none.
//! 3. No directory above the server's own is made. Whoever has removed that one has given up the cluster.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use super::directory::{self, NEW_FRAME_FILE};
use crate::layout::FRAME_FILE;
use crate::mapped::FilePlace;

/// The size of one read and write.
const COPY_STEP: u64 = 1 << 20;
/// The bytes that are copied between two syncs, so that each sync ends in time.
const COPIED_PER_SYNC: u64 = 32 << 20;

#[derive(Debug)]
pub(super) struct FrameFile {
    pub(super) directory: PathBuf,
    file: File,
}

impl FrameFile {
    /// Opens the file in a directory that this process has locked.
    pub(super) fn open(directory: &Path) -> io::Result<(Self, FilePlace)> {
        let path = directory.join(FRAME_FILE);
        let file = File::open(&path)?;
        let place = place_of(path, &file)?;
        Ok((Self { directory: directory.to_owned(), file }, place))
    }

    /// Writes a removed file into its directory again. `progress` is called after each sync.
    pub(super) fn restore(&self, progress: impl Fn()) -> io::Result<FilePlace> {
        if self.file.metadata()?.nlink() > 0 {
            return Err(io::Error::other("it was moved, and has all data: move it back"));
        }
        match DirBuilder::new().mode(0o700).create(&self.directory) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        // The directory itself may have stayed, and this process then has its lock already.
        let _lock = directory::lock(&self.directory);
        let path = self.directory.join(FRAME_FILE);
        if path.try_exists()? {
            return Err(io::Error::new(ErrorKind::AlreadyExists, "other frames are in its place"));
        }
        let new = self.directory.join(NEW_FRAME_FILE);
        let copy = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
        let copied = self.copy_to(&copy, progress).and_then(|()| fs::rename(&new, &path));
        copied.inspect_err(|_| drop(fs::remove_file(&new)))?;
        directory::sync_names(&self.directory)?;
        place_of(path, &copy)
    }

    /// Leaves out the holes, because most frames are free.
    fn copy_to(&self, copy: &File, progress: impl Fn()) -> io::Result<()> {
        copy.set_len(self.file.metadata()?.len())?;
        let mut buffer = vec![0; COPY_STEP as usize];
        let mut unsynced = 0;
        let mut end = 0;
        loop {
            let start = match seek(&self.file, SeekFrom::Data(end)) {
                Ok(start) => start,
                Err(Errno::NXIO) => return copy.sync_all(),
                Err(error) => return Err(error.into()),
            };
            let hole = seek(&self.file, SeekFrom::Hole(start))?;
            for offset in (start..hole).step_by(COPY_STEP as usize) {
                let bytes = &mut buffer[..COPY_STEP.min(hole - offset) as usize];
                self.file.read_exact_at(bytes, offset)?;
                copy.write_all_at(bytes, offset)?;
                unsynced += bytes.len() as u64;
                if unsynced >= COPIED_PER_SYNC {
                    copy.sync_data()?;
                    progress();
                    unsynced = 0;
                }
            }
            end = hole;
        }
    }
}

fn place_of(path: PathBuf, file: &File) -> io::Result<FilePlace> {
    let found = file.metadata()?;
    Ok(FilePlace { path, file: (found.dev(), found.ino()) })
}
