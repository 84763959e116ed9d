//! The file in which a server's directory keeps the RAM that it was sized for.

use std::io;
use std::path::Path;

use ramkeep_command_runtime::save;
use serde::{Deserialize, Serialize};

const FILE: &str = "size";

/// The contents of the file, in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SizeRecord {
    /// The RAM of all instances together, so that their number can change.
    pub(super) ram: u64,
    /// The limit of the cgroup or the machine, if `ram` is a share of that.
    pub(super) share_of: Option<u64>,
    /// The cluster's `--replicas`.
    pub(super) replicas: u8,
}

impl SizeRecord {
    /// The same share of the present limit. So servers that have shared a limit all fit a lower one, in whatever
    /// order they start.
    pub(super) fn share_within(&self, limit: u64) -> Option<u64> {
        let share =
            (u128::from(self.ram) * u128::from(limit)).checked_div(self.share_of?.into())?;
        share.try_into().ok()
    }
}

/// A file that cannot be read counts as none. The frames then tell the size.
pub(super) fn read(directory: &Path) -> Option<SizeRecord> {
    serde_json::from_slice(&std::fs::read(directory.join(FILE)).ok()?).ok()
}

/// Writes or removes the record. The caller has the directory's lock. A full disk must not keep the server's
/// replicas from the cluster, so a failure is only logged.
pub(crate) fn keep(directory: &Path, record: Option<SizeRecord>) {
    let path = directory.join(FILE);
    let kept = match record {
        _ if record == read(directory) => return,
        Some(record) => serde_json::to_vec(&record)
            .map_err(io::Error::from)
            .and_then(|text| save::write_atomically(&path, &text)),
        None => std::fs::remove_file(&path),
    };
    if let Err(error) = kept {
        tracing::warn!(%error, "cannot record the server's size in --data: give --ram or --memory at its next start");
    }
}
