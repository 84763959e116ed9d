//! The thread that writes the mirror of the coordinators' journal to the server's directory.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ramkeep_wire::directory::MIRROR;

use super::server::ServerShell;
use crate::core::MirrorWrite;

const NEW_MIRROR: &str = "mirror.new";

/// The contents of the mirror's file; empty if there is none. An unreadable file does not keep the
/// server from starting, because the leader sends a new one.
pub(super) fn read(directory: &Path) -> Vec<u8> {
    let path = directory.join(MIRROR);
    let read = fs::symlink_metadata(&path).and_then(|found| {
        if found.is_file() {
            fs::read(&path)
        } else {
            Err(io::Error::other("it is not a regular file"))
        }
    });
    read.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(path = %path.display(), %error, "cannot read the mirror of the journal");
        }
        Vec::new()
    })
}

impl ServerShell {
    /// Starts the thread. It has one of its own, because a sync may take seconds.
    pub(super) fn start_mirroring(self: &Arc<Self>) {
        let Some(directory) = self.backup.as_ref().map(|backup| backup.directory().to_owned())
        else {
            return;
        };
        let shell = Arc::downgrade(self);
        let parked = self.mirroring.clone();
        let spawned = self.background.spawn("mirror", move |is_stopped| {
            parked.enter();
            let mut file = None;
            let mut was_ok = true;
            while !is_stopped.load(Ordering::Relaxed) {
                let next = shell.upgrade().map(|shell| shell.core.lock().take_mirror_write());
                let Some(write) = next.flatten() else {
                    std::thread::park();
                    continue;
                };
                // Without the core's lock, which heartbeats and orders need meanwhile.
                let result = save(&directory, &mut file, &write);
                if let (Err(error), true) = (&result, was_ok) {
                    tracing::warn!(directory = %directory.display(), %error,
                        "cannot save the mirror of the journal: a rescue finds it only while this \
                         server runs");
                }
                was_ok = result.is_ok();
                if let Some(shell) = shell.upgrade() {
                    shell.core.lock().handle_mirror_written(&write, was_ok);
                }
            }
            parked.leave();
        });
        if let Err(error) = spawned {
            tracing::error!(%error, "cannot start the thread that saves the mirror of the journal");
        }
    }
}

/// Carries out a write. `file` is the file that this process has made, if any.
fn save(directory: &Path, file: &mut Option<File>, write: &MirrorWrite) -> io::Result<()> {
    if let Some(file) = file.as_ref().filter(|_| !write.is_new) {
        return write_pieces(file, write);
    }
    // A kill may have left one. Creating it anew also follows no link that is in its place.
    let new = directory.join(NEW_MIRROR);
    let _ = fs::remove_file(&new);
    let made = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
    let replaced =
        write_pieces(&made, write).and_then(|()| fs::rename(&new, directory.join(MIRROR)));
    replaced.inspect_err(|_| drop(fs::remove_file(&new)))?;
    *file = Some(made);
    // The new name survives a power failure only once the directory is synced.
    File::open(directory)?.sync_all()
}

fn write_pieces(file: &File, write: &MirrorWrite) -> io::Result<()> {
    for (offset, bytes) in &write.pieces {
        file.write_all_at(bytes, *offset as u64)?;
    }
    file.sync_data()
}
