//! What is wrong with the surroundings of this process, for every part of it that reports status.

use parking_lot::Mutex;

static HEALTH: Mutex<ProcessHealth> = Mutex::new(ProcessHealth {
    dropped_lines: 0,
    dropped_audit_lines: 0,
    has_lost_files: false,
});

/// The troubles of a process that do not keep it from serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessHealth {
    /// Lines that standard error and standard output did not take, since the start.
    pub dropped_lines: u64,
    /// Those of them that belong to the audit.
    pub dropped_audit_lines: u64,
    /// The data directory no longer holds the files that the process uses.
    pub has_lost_files: bool,
}

impl ProcessHealth {
    /// That of this process.
    #[must_use]
    pub fn now() -> Self {
        *HEALTH.lock()
    }

    /// Changes that of this process. `change` must not log.
    pub fn update(change: impl FnOnce(&mut Self)) {
        change(&mut HEALTH.lock());
    }
}
