//! Reads keys on Windows. Its files have access lists instead of modes, and those are not checked.

use std::path::Path;
use std::{fs, io};

use zeroize::Zeroizing;

/// Checks that a file or directory exists.
///
/// # Errors
/// When it does not.
pub fn check(path: &Path) -> io::Result<()> {
    fs::metadata(path).map(drop)
}

/// Reads a key file.
///
/// # Errors
/// When it cannot be read.
pub fn read_key(path: &Path) -> io::Result<Zeroizing<Vec<u8>>> {
    fs::read(path).map(Zeroizing::new)
}
