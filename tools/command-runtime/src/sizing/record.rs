//! The file in which a server's directory keeps the RAM that it was sized for.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::save;

const FILE: &str = "size";

/// The contents of the file, in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SizeRecord {
    /// The RAM of all instances together, so that their number can change.
    ///
    /// Release 0.1.7 wrote this as `ram`, and derives less `--memory` from it. It cannot read the other name, so it
    /// takes the `--memory` of the frames, and a server keeps its size on the way back.
    #[serde(rename = "planned_ram", alias = "ram")]
    pub(super) ram: u64,
    /// The cluster's `--replicas`.
    pub(super) replicas: u8,
    /// The number of instances that have shared the RAM, or 0 in a record of release 0.1.7.
    #[serde(default)]
    pub(super) instances: u64,
}

/// A file that cannot be read counts as none. The frames then tell the size.
pub(super) fn read(directory: &Path) -> Option<SizeRecord> {
    serde_json::from_slice(&std::fs::read(directory.join(FILE)).ok()?).ok()
}

/// Writes or removes the record. The caller has the directory's lock. A full disk must not keep the server's
/// replicas from the cluster, so a failure is only logged.
pub(super) fn keep(directory: &Path, record: Option<SizeRecord>) {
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
