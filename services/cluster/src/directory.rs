//! Where the processes of `up` keep their files.
//!
//! Without `--data` they use a new directory in memory (tmpfs), which `up` removes at its end. A
//! killed `up` cannot do that. So each `up` holds a lock in its directory, and the next `up`
//! removes the directories whose lock is free. Files of other users are never touched.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use ramkeep_rpc::private::{is_mine, take_directory};

use crate::error::ClusterError;

const SHARED_MEMORY: &str = "/dev/shm";
const PREFIX: &str = "ramkeep-up-";
const LOCK: &str = "lock";

/// A directory for the files of a cluster's processes.
#[derive(Debug)]
pub struct ClusterDirectory {
    root: PathBuf,
    /// The lock of a temporary directory. `None` for a directory that is kept.
    temporary: Option<File>,
}

impl ClusterDirectory {
    /// Opens `data`, which is kept. Without `data`, creates a temporary directory: in memory if
    /// `bytes` are free there.
    pub fn open(data: Option<&Path>, bytes: u64) -> Result<Self, ClusterError> {
        let opened = match data {
            Some(data) => take_directory(data).and_then(|()| {
                // An absolute path is valid in every working directory.
                Ok(Self { root: fs::canonicalize(data)?, temporary: None })
            }),
            None => Self::temporary(bytes),
        };
        opened.map_err(|error| {
            let shown = data.map_or("a temporary directory".into(), Path::to_string_lossy);
            ClusterError::new(format!("cannot use {shown} for the cluster's files: {error}"))
        })
    }

    /// The directory of one process, made if it is not there yet.
    pub fn directory(&self, name: &str) -> Result<PathBuf, ClusterError> {
        let path = self.root.join(name);
        take_directory(&path).map_err(|error| {
            ClusterError::new(format!("cannot make {}: {error}", path.display()))
        })?;
        Ok(path)
    }

    fn temporary(bytes: u64) -> io::Result<Self> {
        let parent = temporary_parent(bytes);
        sweep(&parent);
        let random = getrandom::u64().map_err(io::Error::other)?;
        let name = format!("{PREFIX}{random:016x}");
        let root = parent.join(&name);
        // Rename only after locking: another `up` may be removing unlocked directories now.
        let unlocked = parent.join(format!(".{name}"));
        take_directory(&unlocked)?;
        let lock = File::create(unlocked.join(LOCK))?;
        lock.try_lock()?;
        fs::rename(&unlocked, &root)?;
        Ok(Self { root, temporary: Some(lock) })
    }
}

impl Drop for ClusterDirectory {
    fn drop(&mut self) {
        if self.temporary.is_some()
            && let Err(error) = fs::remove_dir_all(&self.root)
        {
            tracing::warn!(path = %self.root.display(), %error, "directory could not be removed");
        }
    }
}

/// Shared memory if it is writable and has room, else the directory for temporary files.
fn temporary_parent(bytes: u64) -> PathBuf {
    let writable = rustix::fs::access(SHARED_MEMORY, rustix::fs::Access::WRITE_OK);
    let found = writable.and_then(|()| rustix::fs::statvfs(SHARED_MEMORY));
    let free = found.map_or(0, |stat| match stat.f_blocks {
        // A ramfs, or a tmpfs without a limit.
        0 => u64::MAX,
        _ => stat.f_bavail.saturating_mul(stat.f_frsize),
    });
    if free >= bytes {
        return SHARED_MEMORY.into();
    }
    let fallback = std::env::temp_dir();
    tracing::warn!(
        wanted = bytes, free, used = %fallback.display(),
        "not enough shared memory for the frames; copies go to the directory for temporary files"
    );
    fallback
}

/// Removes directories of clusters that were killed.
fn sweep(parent: &Path) {
    let Ok(entries) = fs::read_dir(parent) else {
        return;
    };
    for path in entries.flatten().map(|entry| entry.path()) {
        let name = path.file_name().and_then(|name| name.to_str());
        // Other users can write to the parent, so no symbolic link is followed.
        let is_ours = |found: fs::Metadata| found.is_dir() && is_mine(&found);
        if !name.is_some_and(|name| name.starts_with(PREFIX))
            || !path.symlink_metadata().is_ok_and(is_ours)
        {
            continue;
        }
        // A directory without its lock file is being removed by another process.
        let lock = path.join(LOCK);
        let is_file = lock.symlink_metadata().is_ok_and(|found| found.is_file());
        let Some(lock) = is_file.then(|| File::open(lock).ok()).flatten() else {
            continue;
        };
        if lock.try_lock().is_ok() {
            tracing::info!(path = %path.display(), "removing the files of a killed cluster");
            drop(fs::remove_dir_all(&path));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_place_ends_with_its_holder_and_a_given_one_stays() {
        let root = ClusterDirectory::open(None, 0).unwrap();
        let inside = root.directory("server-1").unwrap();
        assert!(inside.is_dir());
        drop(root);
        assert!(!inside.exists());

        let given = tempfile::tempdir().unwrap();
        let root = ClusterDirectory::open(Some(given.path()), 0).unwrap();
        let inside = root.directory("server-1").unwrap();
        drop(root);
        assert!(inside.is_dir());
    }

    #[test]
    fn a_sweep_takes_only_what_nobody_holds() {
        let parent = tempfile::tempdir().unwrap();
        let [held, left, other] =
            [format!("{PREFIX}held"), format!("{PREFIX}left"), "other".to_owned()]
                .map(|name| parent.path().join(name));
        for path in [&held, &left, &other] {
            fs::create_dir(path).unwrap();
            File::create(path.join(LOCK)).unwrap();
        }
        let lock = File::open(held.join(LOCK)).unwrap();
        lock.try_lock().unwrap();
        sweep(parent.path());
        assert!(held.exists() && other.exists() && !left.exists());
    }

    #[test]
    fn a_sweep_waits_for_no_pipe_and_leaves_what_is_of_others() {
        let parent = tempfile::tempdir().unwrap();
        let [piped, linked, theirs] =
            ["piped", "linked", "theirs"].map(|name| parent.path().join(format!("{PREFIX}{name}")));
        fs::create_dir(&piped).unwrap();
        let pipe = rustix::fs::FileType::Fifo;
        let mode = 0o666.into();
        rustix::fs::mknodat(rustix::fs::CWD, piped.join(LOCK), pipe, mode, 0).unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        File::create(elsewhere.path().join(LOCK)).unwrap();
        std::os::unix::fs::symlink(elsewhere.path(), &linked).unwrap();
        fs::create_dir(&theirs).unwrap();
        File::create(theirs.join(LOCK)).unwrap();
        // Only root can change the owner. For other users this directory stays their own.
        let is_theirs = std::os::unix::fs::chown(&theirs, Some(12_345), None).is_ok();
        sweep(parent.path());
        assert!(piped.exists() && linked.exists() && elsewhere.path().exists());
        assert_eq!(theirs.exists(), is_theirs);
    }
}
