//! Checks the owner and the permissions of directories and key files.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;

use zeroize::Zeroizing;

const GROUP_WRITES: u32 = 0o020;
const ALL_WRITE: u32 = 0o002;
const GROUP_AND_OTHERS: u32 = 0o077;
/// In a sticky directory, users cannot remove or rename each other's files.
const STICKY: u32 = 0o1000;

/// Creates a directory and its parents with mode 0700. An existing directory must belong to this
/// user or root. If it is this user's, its mode becomes 0700.
///
/// Kubernetes mounts volumes with mode 0777. Such a directory is accepted unless another user has put
/// something into it. A sticky one, such as `/tmp`, is meant to be shared, and is refused.
///
/// # Errors
/// When a system call fails, or the owner or the permissions are wrong.
pub fn take_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let found = fs::metadata(path)?;
    check_writers(&found, if found.mode() & STICKY == 0 { 0 } else { ALL_WRITE })?;
    if found.mode() & ALL_WRITE != 0 {
        check_entries(path)?;
    }
    if found.mode() & GROUP_AND_OTHERS != 0 && is_mine(&found) {
        let private = found.mode() & !GROUP_AND_OTHERS;
        fs::set_permissions(path, Permissions::from_mode(private))?;
    }
    Ok(())
}

/// Checks that everything in a directory belongs to this user or root.
fn check_entries(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if let Err(error) = check_owner(&entry.metadata()?) {
            return refuse(&format!(
                "others may write to it, and it holds {:?}: {error}",
                entry.file_name()
            ));
        }
    }
    Ok(())
}

/// Checks that a file or directory belongs to this user or root, and that only its owner may write
/// to it. Others may write to a sticky directory, because Kubernetes mounts secrets that way.
///
/// # Errors
/// As [`take_directory`].
pub fn check(path: &Path) -> io::Result<()> {
    // Another user can put a link into a sticky directory, and change it after this check.
    check_owner(&fs::symlink_metadata(path)?)?;
    let found = fs::metadata(path)?;
    if found.is_dir() && found.mode() & STICKY != 0 {
        return check_owner(&found);
    }
    check_writers(&found, GROUP_WRITES | ALL_WRITE)
}

fn check_writers(found: &Metadata, refused: u32) -> io::Result<()> {
    check_owner(found)?;
    if found.mode() & refused == 0 {
        return Ok(());
    }
    refuse("others may write to it: use another, or `chmod go-w` it if you trust its contents")
}

/// Reads a key file that only its owner may read. If root owns it, its group may read it too.
///
/// # Errors
/// When a system call fails, or the owner or the permissions are wrong.
pub fn read_key(path: &Path) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut file = File::open(path)?;
    // Check the open file, because the path could name another one by now.
    let found = file.metadata()?;
    check_owner(&found)?;
    let of_others = if found.uid() == 0 { 0o037 } else { 0o077 };
    if found.mode() & of_others != 0 {
        return refuse("others may read this key; `chmod 600` it");
    }
    let mut bytes = Zeroizing::default();
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Whether the file belongs to this process's user.
pub fn is_mine(found: &Metadata) -> bool {
    found.uid() == rustix::process::geteuid().as_raw()
}

fn check_owner(found: &Metadata) -> io::Result<()> {
    if is_mine(found) || found.uid() == 0 {
        return Ok(());
    }
    let owner = found.uid();
    let me = rustix::process::geteuid().as_raw();
    refuse(&format!(
        "it belongs to user {owner}, and this process runs as user {me}: `chown` it, or run as its owner"
    ))
}

fn refuse<T>(why: &str) -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{lchown, symlink};
    use std::path::PathBuf;

    fn give(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o777
    }

    #[test]
    fn a_directory_becomes_private_unless_it_is_meant_to_be_shared() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("new").join("data");
        take_directory(&path).unwrap();
        assert_eq!((mode(&path), mode(path.parent().unwrap())), (0o700, 0o700));
        for found in [0o755, 0o775, 0o710, 0o777, 0o2777] {
            give(&path, found);
            take_directory(&path).unwrap();
            assert_eq!(mode(&path), 0o700);
        }
        give(&path, 0o777);
        assert!(check(&path).is_err());
        give(&path, 0o1777);
        assert!(check(&path).is_ok());
        let refused = take_directory(&path).unwrap_err().to_string();
        assert!(refused.contains("`chmod go-w` it"), "{refused}");
    }

    /// A key file and a link to it.
    fn key_in(parent: &Path) -> (PathBuf, PathBuf) {
        let key = parent.join("key");
        let link = parent.join("link");
        fs::write(&key, "a key of sixteen bytes").unwrap();
        give(&key, 0o600);
        symlink(&key, &link).unwrap();
        (key, link)
    }

    #[test]
    fn a_key_and_a_link_of_this_user_are_used() {
        let parent = tempfile::tempdir().unwrap();
        let (key, link) = key_in(parent.path());
        assert!(read_key(&key).is_ok());
        assert!(check(&link).is_ok());
    }

    #[test]
    #[ignore = "needs root"]
    fn what_belongs_to_another_user_is_not_used() {
        let parent = tempfile::tempdir().unwrap();
        let (key, link) = key_in(parent.path());
        let give_away = |path| lchown(path, Some(12_345), None).expect("only root can do that");
        give_away(link.as_path());
        assert!(check(&link).is_err());
        give(parent.path(), 0o777);
        let refused = take_directory(parent.path()).unwrap_err().to_string();
        assert!(refused.contains(r#"it holds "link""#), "{refused}");
        assert_eq!(mode(parent.path()), 0o777);
        give_away(key.as_path());
        give_away(parent.path());
        for refused in [read_key(&key).map(drop), take_directory(parent.path())] {
            let refused = refused.unwrap_err().to_string();
            assert!(refused.contains("belongs to user 12345"), "{refused}");
        }
    }
}
