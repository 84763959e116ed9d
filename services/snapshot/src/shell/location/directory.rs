//! Files below a directory. Only their owner can read what is made here, which the local store of
//! `object_store` cannot ensure.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::{ListedFile, PARTIAL};
use crate::shell::{Error, blocking, yielding_pieces};

#[derive(Clone, Debug)]
pub(super) struct Directory {
    root: PathBuf,
}

impl Directory {
    pub(super) fn new(root: &Path) -> Self {
        let root = root.to_owned();
        Self { root }
    }

    pub(super) async fn exists(&self) -> Result<bool, Error> {
        self.run("read", "", Path::try_exists).await
    }

    pub(super) async fn get(&self, path: &str, max_bytes: u64) -> Result<Option<Bytes>, Error> {
        let path = self.root.join(path);
        let read = move || {
            let file = path.display();
            let opened = found(File::open(&path)).map_err(|why| Error::io("read", &file, why))?;
            let Some(opened) = opened else {
                return Ok(None);
            };
            let length = opened.metadata().map_or(0, |data| data.len());
            let mut bytes = Vec::with_capacity(length.min(max_bytes) as usize);
            // One byte more tells a file at the limit from one beyond it.
            match opened.take(max_bytes + 1).read_to_end(&mut bytes) {
                Ok(read) if read as u64 > max_bytes => Err(Error::too_long(file, max_bytes)),
                Ok(_) => Ok(Some(bytes.into())),
                Err(why) => Err(Error::damaged(file, format_args!("cannot be read: {why}"))),
            }
        };
        blocking(read).await
    }

    pub(super) async fn length(&self, path: &str) -> Result<Option<u64>, Error> {
        let length = |path: &Path| Ok(found(fs::metadata(path))?.map(|data| data.len()));
        self.run("read", path, length).await
    }

    pub(super) async fn put(&self, path: &str, bytes: Bytes) -> Result<(), Error> {
        let put = move |path: &Path| {
            make_folder(parent(path))?;
            let mut partial = path.as_os_str().to_owned();
            partial.push(PARTIAL.to_string());
            // The file gets its name only when it is synced, so a crash leaves no short file under
            // it.
            let written = write(partial.as_ref(), &bytes).and_then(|()| fs::rename(&partial, path));
            written.inspect_err(|_| drop(fs::remove_file(&partial)))?;
            sync_parent(path)
        };
        self.run("write", path, put).await
    }

    pub(super) async fn list(&self, folder: &str) -> Result<Vec<ListedFile>, Error> {
        let name = folder.to_owned();
        self.run("list", folder, move |path| list(path, &name, true)).await
    }

    pub(super) async fn remove(&self, path: &str) -> Result<(), Error> {
        let remove = |path: &Path| found(fs::remove_file(path).and_then(|()| sync_parent(path)));
        self.run("remove", path, remove).await.map(drop)
    }

    pub(super) fn remove_folder(&self, folder: &str) {
        // The removal fails if the folder still has files.
        drop(fs::remove_dir(self.root.join(folder)));
    }

    async fn run<T: Send + 'static>(
        &self,
        verb: &'static str,
        path: &str,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let path = self.root.join(path);
        blocking(move || work(&path).map_err(|why| Error::io(verb, path.display(), why))).await
    }
}

fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.is_empty());
    parent.unwrap_or(Path::new("."))
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

fn make_folder(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    if parent(path) != path {
        make_folder(parent(path))?;
    }
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ if !path.is_dir() => Err(ErrorKind::NotADirectory.into()),
        _ => sync_parent(path),
    }
}

fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut options = File::options();
    let mut file = options.write(true).create_new(true).mode(0o600).open(path)?;
    yielding_pieces(bytes).try_for_each(|piece| file.write_all(piece))?;
    file.sync_all()
}

/// The files of the folder `name` at `path`. Others may remove files meanwhile.
fn list(path: &Path, name: &str, with_folders: bool) -> io::Result<Vec<ListedFile>> {
    let mut files = Vec::new();
    for entry in found(fs::read_dir(path))?.into_iter().flatten() {
        let Some(entry) = found(entry)? else { break };
        let path = format!("{name}/{}", entry.file_name().to_string_lossy());
        match found(fs::metadata(entry.path()))? {
            Some(data) if data.is_file() => {
                files.push(ListedFile { path, bytes: data.len(), written: data.modified()? });
            }
            Some(data) if data.is_dir() && with_folders => {
                files.extend(list(&entry.path(), &path, false)?);
            }
            _ => {}
        }
    }
    Ok(files)
}
