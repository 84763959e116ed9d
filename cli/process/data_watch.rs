//! Warns when the files of a running server or coordinator leave its `--data` directory. The process
//! goes on with the files that it has open, and only its next start would miss them.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ramkeep_coordinator::shell::files::{IMAGE, LOCK};
use ramkeep_rpc::ProcessHealth;
use ramkeep_wire::directory::{FRAMES, JOURNAL};
use ramkeep_wire::stop::StopResponse;

/// Interval between checks of the directory.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between repeated warnings.
const WARN_INTERVAL: Duration = Duration::from_secs(600);

/// The error message for readiness probes and for `ramkeep shutdown`.
pub(crate) const LOST_FILES: &str =
    "its data directory was moved, removed or replaced, so a restart will not find its files";

const SERVER_ADVICE: &str = "this server's replicas are lost when its process exits. Unless `ramkeep status` \
    says that it has a last copy, restart it with an empty directory, so that the cluster copies \
    them again";
const COORDINATOR_ADVICE: &str = "this coordinator's journal is lost when its process exits. While most \
    other coordinators run with their directories, restart it with an empty directory and without \
    --new-cluster, so that its group adds it again";

/// The response to a stop request, once the process has written all its data.
pub(crate) fn stopped() -> StopResponse {
    if ProcessHealth::now().has_lost_files {
        StopResponse::Failed(LOST_FILES.to_owned())
    } else {
        StopResponse::Stopped
    }
}

/// Watches the frames, which this process has open.
pub(crate) fn of_server(directory: &Path) {
    let files = vec![WatchedFile::held(directory, FRAMES)];
    start(directory, files, SERVER_ADVICE);
}

/// Watches the files of a coordinator, whose lock this process holds.
pub(crate) fn of_coordinator(directory: &Path) {
    let files = vec![
        WatchedFile::rewritten(directory, JOURNAL),
        WatchedFile::rewritten(directory, IMAGE),
        WatchedFile::held(directory, LOCK),
    ];
    start(directory, files, COORDINATOR_ADVICE);
}

/// Starts the watch on a dedicated thread, because a file system can hang.
fn start(directory: &Path, mut files: Vec<WatchedFile>, advice: &'static str) {
    let directory = directory.to_owned();
    let mut warned: Option<Instant> = None;
    let mut check = move || {
        let loss = files.iter_mut().find_map(WatchedFile::loss);
        ProcessHealth::update(|health| health.has_lost_files = loss.is_some());
        match loss {
            Some(_) if warned.is_some_and(|at| at.elapsed() < WARN_INTERVAL) => {}
            Some(loss) => {
                warned = Some(Instant::now());
                tracing::warn!(
                    ?directory,
                    "the data directory or a file in it was {loss}. If it was moved, move it back. \
                     Otherwise {advice}. Restart one process at a time, and wait until `ramkeep \
                     status` shows no warning. Under `ramkeep up`, or with a single coordinator, \
                     `ramkeep export` the tables first. In /dev/shm, systemd's RemoveIPC removes a \
                     user's files at logout"
                );
            }
            None if warned.take().is_some() => {
                tracing::warn!(?directory, "the data directory has its files again");
            }
            None => {}
        }
    };
    let thread = std::thread::Builder::new().name("ramkeep-data".to_owned());
    let started = thread.spawn(move || {
        loop {
            std::thread::sleep(CHECK_INTERVAL);
            check();
        }
    });
    if let Err(error) = started {
        tracing::warn!(%error, "no thread to watch the data directory; its removal goes unnoticed");
    }
}

struct WatchedFile {
    path: PathBuf,
    expected: ExpectedFile,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ExpectedFile {
    /// The file was never seen.
    Nothing,
    /// Any file, because the process itself replaces it.
    Any,
    /// This device and inode. No other file gets them while the process has this one open.
    Inode(u64, u64),
}

impl WatchedFile {
    fn held(directory: &Path, name: &str) -> Self {
        let path = directory.join(name);
        let inode = |found: fs::Metadata| ExpectedFile::Inode(found.dev(), found.ino());
        let expected = fs::metadata(&path).map_or(ExpectedFile::Any, inode);
        Self { path, expected }
    }

    fn rewritten(directory: &Path, name: &str) -> Self {
        let path = directory.join(name);
        let expected = fs::metadata(&path).map_or(ExpectedFile::Nothing, |_| ExpectedFile::Any);
        Self { path, expected }
    }

    /// Returns "replaced" or "removed" if the file is lost.
    fn loss(&mut self) -> Option<&'static str> {
        match (fs::metadata(&self.path), self.expected) {
            (Ok(found), ExpectedFile::Inode(device, inode)) => {
                ((found.dev(), found.ino()) != (device, inode)).then_some("replaced")
            }
            (Ok(_), _) => {
                self.expected = ExpectedFile::Any;
                None
            }
            (Err(_), ExpectedFile::Nothing) => None,
            (Err(error), _) => {
                // Another error, such as a denied permission, does not show that the file is gone.
                let is_gone = [ErrorKind::NotFound, ErrorKind::NotADirectory];
                is_gone.contains(&error.kind()).then_some("removed")
            }
        }
    }
}
