//! Holds a command at the moment when it reads a file, by a named pipe in the file's place.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use ramkeep_cluster::blocking::eventually;
use rustix::fs::{CWD, Mode, OFlags, fcntl_setfl, mkfifoat, open};

/// A file whose next reader waits.
pub(crate) struct Gate {
    path: PathBuf,
    bytes: Vec<u8>,
}

/// A reader that waits. The file is back in its place.
pub(crate) struct Held {
    pipe: File,
    bytes: Vec<u8>,
}

impl Gate {
    pub(crate) fn at(path: &Path) -> Self {
        let bytes = fs::read(path).unwrap();
        let path = path.to_owned();
        fs::remove_file(&path).unwrap();
        mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR).unwrap();
        Self { path, bytes }
    }

    pub(crate) fn await_reader(self) -> Held {
        let Self { path, bytes } = self;
        let opened =
            || open(&path, OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).ok();
        let pipe = File::from(eventually("the file is read", opened).unwrap());
        fcntl_setfl(&pipe, OFlags::empty()).unwrap();
        fs::remove_file(&path).unwrap();
        fs::write(&path, &bytes).unwrap();
        Held { pipe, bytes }
    }
}

impl Held {
    pub(crate) fn release(mut self) {
        self.pipe.write_all(&self.bytes).unwrap();
    }
}
