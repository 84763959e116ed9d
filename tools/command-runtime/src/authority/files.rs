//! Writes the files of an authority or a certificate.
//!
//! # Invariants
//! 1. A new directory appears whole, readable by its owner only. A file is replaced whole, and
//!    keeps its owner and mode.
//! 2. Uncommitted files are removed.

use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use tempfile::{Builder, NamedTempFile, TempDir};

use super::{at, if_exists};
use crate::failure::Failure;

const TEMPORARY_PREFIX: &str = ".ramkeep-cert-";

/// Files that are on the disk under temporary names.
pub struct StagedFiles {
    directory: PathBuf,
    /// The temporary files, each with its final path.
    files: Vec<(NamedTempFile, PathBuf)>,
    /// Holds the files if `directory` does not exist yet.
    new_directory: Option<TempDir>,
    replaces: bool,
}

pub(super) fn is_missing_or_empty(directory: &Path) -> Result<bool, Failure> {
    let entries = if_exists(fs::read_dir(directory)).map_err(at(directory))?;
    Ok(entries.is_none_or(|mut entries| entries.next().is_none()))
}

impl StagedFiles {
    /// Prepares these files for `directory`, except those that it has already.
    pub(super) fn write(directory: &Path, files: &[(&str, String)]) -> Result<Self, Failure> {
        let replaces = !is_missing_or_empty(directory)?;
        let new_directory = (!directory.exists()).then(|| {
            let private = Permissions::from_mode(0o700);
            let parent = directory.parent().unwrap_or(directory);
            let mut builder = Builder::new();
            builder.prefix(TEMPORARY_PREFIX).permissions(private);
            builder.tempdir_in(parent).map_err(at(directory))
        });
        let new_directory = new_directory.transpose()?;
        let staging = new_directory.as_ref().map_or(directory, TempDir::path);
        let mut staged = Vec::new();
        for (name, text) in files {
            let path = staging.join(name);
            if !fs::read(&path).is_ok_and(|old| old == text.as_bytes()) {
                let file = stage(staging, &path, text).map_err(at(&directory.join(name)))?;
                staged.push((file, path));
            }
        }
        Ok(Self { directory: directory.to_owned(), files: staged, new_directory, replaces })
    }

    /// Whether the directory has files already.
    pub fn replaces(&self) -> bool {
        self.replaces
    }

    /// Renames the files to their final paths, in the order in which they were written.
    pub fn commit(self) -> Result<(), Failure> {
        for (file, path) in self.files {
            // If the directory was empty, a file that is there now belongs to another process.
            let renamed =
                if self.replaces { file.persist(&path) } else { file.persist_noclobber(&path) };
            renamed.map_err(|failed| at(&path)(failed.error))?;
        }
        if let Some(mut made) = self.new_directory {
            // This fails if another process has made the directory and filled it meanwhile.
            fs::rename(&made, &self.directory).map_err(at(&self.directory))?;
            made.disable_cleanup(true);
        }
        Ok(())
    }
}

/// Writes the future contents of `path` into a temporary file in `directory`.
fn stage(directory: &Path, path: &Path, text: &str) -> io::Result<NamedTempFile> {
    let mut file = Builder::new().prefix(TEMPORARY_PREFIX).tempfile_in(directory)?;
    if let Some(old) = if_exists(fs::metadata(path))? {
        // Root may renew the certificate of a process that runs as another user.
        fchown(&file, Some(old.uid()), Some(old.gid()))?;
        file.as_file().set_permissions(old.permissions())?;
    }
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    Ok(file)
}
