//! A location for files: a directory, or a prefix in an S3 bucket. Paths are relative, with `/`.
//!
//! # Invariants
//! 1. A file is whole or absent under its path, and durable once `put` has returned.
//! 2. A removal is durable once `remove` has returned.
//! 3. A listing shows every file that exists during all of it.

mod directory;
#[cfg(feature = "s3")]
mod s3;

use std::ffi::OsStr;
use std::fmt;
use std::time::SystemTime;

use bytes::Bytes;

use self::directory::Directory;
use super::Error;

/// The suffix of a file that is being written.
pub(super) const PARTIAL: char = '~';

/// The directory or S3 prefix that holds snapshots.
#[derive(Clone, Debug)]
pub struct Location {
    /// The path or URL, as the user gave it.
    name: String,
    backend: Backend,
}

#[derive(Clone, Debug)]
enum Backend {
    Directory(Directory),
    #[cfg(feature = "s3")]
    S3(s3::Bucket),
}

/// A file in a listing.
#[derive(Clone, Debug)]
pub(super) struct ListedFile {
    pub(super) path: String,
    pub(super) bytes: u64,
    pub(super) written: SystemTime,
}

impl Location {
    /// The location at a path, or at `s3://BUCKET/PREFIX`. Nothing is read or made yet.
    ///
    /// # Errors
    /// If it is another URL, or the `AWS_*` variables do not suffice.
    pub fn open(location: &OsStr) -> Result<Self, Error> {
        let name = location.to_string_lossy().into_owned();
        let url = name.split_once("://");
        let backend = match url.filter(|(scheme, _)| !scheme.contains('/')) {
            None if !name.is_empty() && !name.starts_with("s3:") => {
                Backend::Directory(Directory::new(location.as_ref()))
            }
            #[cfg(feature = "s3")]
            Some(("s3", rest)) => Backend::S3(s3::Bucket::open(rest, std::env::vars_os())?),
            #[cfg(not(feature = "s3"))]
            Some(("s3", _)) => {
                let why = "this ramkeep is built without S3; build it with `cargo build --release \
                           -p ramkeep --features s3`, or give a directory";
                return Err(Error::Usage(why.to_owned()));
            }
            _ => {
                let why = format!("{name:?} is neither a directory nor s3://BUCKET/PREFIX");
                return Err(Error::Usage(why));
            }
        };
        Ok(Self { name, backend })
    }

    /// The full path or URL of a file, for messages.
    #[must_use]
    pub fn show(&self, path: &str) -> String {
        format!("{}/{path}", self.name.trim_end_matches('/'))
    }

    /// Fails unless the location exists: a directory, a bucket, or a prefix that has an object.
    ///
    /// # Errors
    /// Also if the location cannot be read.
    pub async fn check_exists(&self) -> Result<(), Error> {
        let exists = match &self.backend {
            Backend::Directory(directory) => directory.exists().await?,
            #[cfg(feature = "s3")]
            Backend::S3(bucket) => bucket.exists().await?,
        };
        match exists {
            true => Ok(()),
            false => Err(Error::NoSnapshot(format!(
                "there is no snapshot in {self}: that location does not exist; check its name"
            ))),
        }
    }

    /// The bytes of a file, if it exists. One that is longer than `max_bytes` is damaged.
    pub(super) async fn get(&self, path: &str, max_bytes: u64) -> Result<Option<Bytes>, Error> {
        match &self.backend {
            Backend::Directory(directory) => directory.get(path, max_bytes).await,
            #[cfg(feature = "s3")]
            Backend::S3(bucket) => bucket.get(path, max_bytes).await,
        }
    }

    /// The length of a file, if it exists.
    pub(super) async fn length(&self, path: &str) -> Result<Option<u64>, Error> {
        match &self.backend {
            Backend::Directory(directory) => directory.length(path).await,
            #[cfg(feature = "s3")]
            Backend::S3(bucket) => bucket.length(path).await,
        }
    }

    pub(super) async fn put(&self, path: &str, bytes: Bytes) -> Result<(), Error> {
        match &self.backend {
            Backend::Directory(directory) => directory.put(path, bytes).await,
            #[cfg(feature = "s3")]
            Backend::S3(bucket) => bucket.put(path, bytes).await,
        }
    }

    pub(super) async fn list(&self, folder: &str) -> Result<Vec<ListedFile>, Error> {
        match &self.backend {
            Backend::Directory(directory) => directory.list(folder).await,
            #[cfg(feature = "s3")]
            Backend::S3(bucket) => bucket.list(folder).await,
        }
    }

    /// Removes a file, if it exists.
    pub(super) async fn remove(&self, path: &str) -> Result<(), Error> {
        match &self.backend {
            Backend::Directory(directory) => directory.remove(path).await,
            #[cfg(feature = "s3")]
            Backend::S3(bucket) => bucket.remove(path).await,
        }
    }

    /// Removes a folder that nobody writes any more, if it is empty.
    pub(super) fn remove_folder(&self, folder: &str) {
        match &self.backend {
            Backend::Directory(directory) => directory.remove_folder(folder),
            #[cfg(feature = "s3")]
            Backend::S3(_) => {}
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}
