//! What a server or coordinator tells of its own process (`Kind::ReportResponse`), in postcard.

use serde::{Deserialize, Serialize};

use crate::disk::DiskReport;

/// The faults of a process that do not keep it from serving.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessReport {
    /// Lines that standard error and standard output did not take, since the start.
    pub dropped_lines: u64,
    /// Those of them that belong to the audit.
    pub dropped_audit_lines: u64,
    /// The data directory no longer holds the files that the process uses.
    pub has_lost_files: bool,
    /// Its certificate and its authorities: each holder, with the end in seconds since 1970.
    pub certificates: Vec<(String, u64)>,
    /// The disk under its frames, if it has a backup.
    pub disk: Option<DiskReport>,
}
