//! Temporary directories on a disk.

use std::path::Path;

use rustix::fs::statfs;
use tempfile::TempDir;

use crate::BenchResult;

/// Type numbers of file systems in memory: tmpfs and ramfs.
const IN_MEMORY: [i64; 2] = [0x0102_1994, 0x8584_58f6];

/// Whether a path is in tmpfs or ramfs.
pub fn is_in_memory(path: &Path) -> BenchResult<bool> {
    let found = statfs(path).map_err(|e| format!("{}: {e}", path.display()))?;
    Ok(IN_MEMORY.contains(&(found.f_type as i64)))
}

/// A directory of its own in `parent`, which must lie on a disk.
pub fn on_disk(parent: &Path) -> BenchResult<TempDir> {
    if is_in_memory(parent)? {
        let why = "lies in memory, where a sync costs nothing: name a directory on a disk";
        return Err(format!("{} {why}", parent.display()).into());
    }
    let mut builder = tempfile::Builder::new();
    Ok(builder.prefix("ramkeep-bench-").tempdir_in(parent)?)
}

/// A path as one word of a command, which is split at its spaces.
pub fn as_word(path: &Path) -> BenchResult<&str> {
    let word = path.to_str();
    let word = word.filter(|word| !word.contains(char::is_whitespace));
    word.ok_or_else(|| format!("{}: name a path without spaces", path.display()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_in_memory_is_refused() {
        let error = on_disk(Path::new("/dev/shm")).unwrap_err().to_string();
        assert!(error.contains("lies in memory"), "{error}");
    }

    #[test]
    fn a_path_with_a_space_is_no_word() {
        assert_eq!(as_word(Path::new("/a/b")).unwrap(), "/a/b");
        assert!(as_word(Path::new("/a b")).is_err());
    }
}
