//! Writes a file atomically.
//!
//! # Invariants
//! 1. The file gets its name when it is complete and on disk. Until then the old file stays.
//! 2. The partial file is removed after an error, and on request also after a signal.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::process::Signal;
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;
use tempfile::NamedTempFile;

use crate::signals::is_ignored;

/// The signals that people and systems send to end a command.
const TERMINATION_SIGNALS: [Signal; 4] = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT];

/// A temporary file in the directory of its final path. Dropping it removes it.
pub struct PartialFile {
    file: NamedTempFile,
    path: PathBuf,
}

impl PartialFile {
    /// Begins a file that will replace `path`. The umask applies to `mode`.
    pub fn create(path: &Path, mode: u32) -> io::Result<Self> {
        let path = std::path::absolute(path)?;
        let open =
            |partial: &Path| File::options().write(true).create_new(true).mode(mode).open(partial);
        let mut name = tempfile::Builder::new();
        name.prefix("ramkeep-").suffix(".partial");
        let file = name.make_in(path.parent().unwrap_or(&path), open)?;
        Ok(Self { file, path })
    }

    /// Creates the file for a command that handles no signals. A signal removes it, and then ends the
    /// process as usual. A signal that is ignored, as under `nohup`, stays ignored.
    pub fn create_with_signals(path: &Path, mode: u32) -> io::Result<Self> {
        let ending = TERMINATION_SIGNALS.into_iter().filter(|signal| !is_ignored(*signal));
        // With a handler for SIGXFSZ, a write beyond `ulimit -f` is an error.
        let mut signals = Signals::new(ending.chain([Signal::XFSZ]).map(Signal::as_raw))?;
        let created = Self::create(path, mode)?;
        let partial = created.file.path().to_owned();
        // A separate thread handles the signal even while the command blocks on the disk.
        std::thread::Builder::new().spawn(move || {
            if let Some(signal) = signals.forever().find(|signal| *signal != Signal::XFSZ.as_raw())
            {
                drop(fs::remove_file(partial));
                drop(emulate_default_handler(signal));
            }
        })?;
        Ok(created)
    }

    /// The temporary file to write to.
    pub fn file(&self) -> &File {
        self.file.as_file()
    }

    /// Syncs the file, and renames it to its final path.
    pub fn finish(self) -> io::Result<()> {
        self.file().sync_all()?;
        self.file.persist(&self.path)?;
        // The file is in place, also where a directory cannot be opened or synced.
        drop(self.path.parent().map(|directory| File::open(directory)?.sync_all()));
        Ok(())
    }
}

/// Like [`fs::write`], but a failure keeps a plain file that was there.
pub fn write_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    // A rename would replace a symbolic link, and not the file behind it.
    let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let mode = match target.symlink_metadata() {
        // A device or a pipe must not be replaced by a file.
        Ok(found) if !found.is_file() => return fs::write(path, bytes),
        Ok(found) => found.permissions().mode(),
        Err(_) => 0o666,
    };
    let partial = match PartialFile::create(&target, mode) {
        // The file may be writable although its directory is not.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return fs::write(path, bytes);
        }
        created => created?,
    };
    partial.file().write_all(bytes)?;
    partial.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_replaced_whole_through_its_link_and_keeps_its_mode() {
        let directory = tempfile::tempdir().unwrap();
        let [file, link] = ["file", "link"].map(|name| directory.path().join(name));
        write_atomically(&file, b"old").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        let reader = File::open(&file).unwrap();
        write_atomically(&link, b"new").unwrap();
        assert_eq!(io::read_to_string(reader).unwrap(), "old");
        assert_eq!(fs::read(&file).unwrap(), b"new");
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
    }
}
