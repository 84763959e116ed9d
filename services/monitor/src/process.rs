//! The report of one process about itself.

use std::fmt;

use ramkeep_wire::ProtocolVersion;
use ramkeep_wire::disk::DiskReport;
use ramkeep_wire::report::{ProcessReport, TrafficReport};

/// A coordinator, a server or a front.
#[derive(Clone, Debug)]
pub struct Process {
    /// `coordinator`, `server` or `resp`.
    pub role: &'static str,
    /// The id among the processes of its role.
    pub id: u64,
    /// Where it listens.
    pub address: String,
    /// The newest version that it speaks. `None`: it did not answer in time.
    pub version: Option<ProtocolVersion>,
    /// The report. `None` if the process did not answer in time, or its version has no reports.
    pub report: Option<ProcessReport>,
    /// Whether it runs, but does not accept the asker's credentials.
    pub refuses: bool,
}

impl Process {
    /// Whether it has given no sign of life.
    pub fn is_silent(&self) -> bool {
        self.version.is_none() && !self.refuses
    }

    /// The disk under its frames, if it has a backup and has reported.
    pub fn disk(&self) -> Option<&DiskReport> {
        self.report.as_ref()?.disk.as_ref()
    }

    /// The traffic of its master, if it has one and has reported.
    pub fn traffic(&self) -> Option<&TrafficReport> {
        self.report.as_ref()?.traffic.as_ref()
    }

    /// The part of the last second that the busiest worker has spent on requests, if it has a master and has reported.
    pub fn busy_percent(&self) -> Option<u8> {
        self.traffic().and(self.report.as_ref()?.load).map(|load| load.busy_percent)
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.role, self.id)
    }
}
