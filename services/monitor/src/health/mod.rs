//! Evaluates a cluster's health. Commands, pages, drills and tests only filter and print the
//! result.
//!
//! # Invariants
//! 1. [`evaluate`] depends on nothing but its [`Evidence`].
//! 2. A cluster is *whole* if it is safe to stop its next process. A whole cluster is also *ready*.
//! 3. A master counts a replica as lost only when its server list shows the crash. So a report with
//!    an old list never makes a cluster whole.

mod capacity;
mod coordinators;
mod copies;
mod disks;
mod evidence;
mod finding;
mod machines;
mod network;
mod processes;
mod standbys;
mod starting;
#[cfg(test)]
mod tests;
mod thresholds;

pub(crate) use self::capacity::is_nearly_full;
pub use self::coordinators::{follows, has_caught_up, is_silent};
pub use self::copies::{lacking_segments, newest_list};
pub use self::evidence::{Evidence, Expectations, RestoreLeftover};
pub use self::finding::{Concern, Finding, HealthCheck, Severity};
pub use self::machines::Machine;
pub use self::starting::has_started;

/// Runs all health checks. A check whose evidence is missing finds nothing.
pub fn evaluate(evidence: &Evidence<'_>) -> Health {
    let mut found = Vec::new();
    processes::access(evidence, &mut found);
    processes::answers(evidence, &mut found);
    if let Some(status) = evidence.status {
        // A cut comes before its effects, because `/readyz` gives only the first reason.
        if let Some(failures) = evidence.failures {
            network::check(status, failures, &mut found);
        }
        coordinators::check(status, evidence, &mut found);
        copies::check(status, evidence, &mut found);
        standbys::check(status, evidence, &mut found);
        capacity::masters(status, evidence.processes, &mut found);
    }
    processes::reports(evidence.processes, &mut found);
    found.extend(processes::upgrade(evidence));
    capacity::indexes(evidence, &mut found);
    found.extend(evidence.moves.and_then(capacity::balance));
    found.extend(evidence.leftovers.iter().map(capacity::leftover));
    disks::check(evidence, &mut found);
    found.extend(machines::limits(evidence.machines));
    found.extend(machines::memory(evidence.machines));
    found.extend(machines::clocks(evidence.machines));
    Health { findings: found }
}

/// The result of [`evaluate`].
#[derive(Debug)]
pub struct Health {
    /// The findings of all checks.
    pub findings: Vec<Finding>,
}

impl Health {
    /// The findings of one kind.
    pub fn about(&self, concern: Concern) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(move |finding| finding.concern == concern)
    }

    /// Whether there is a finding of this kind.
    pub fn has(&self, concern: Concern) -> bool {
        self.about(concern).next().is_some()
    }

    /// Describes in one line why the cluster is not whole. `None` if it is whole.
    pub fn missing(&self) -> Option<String> {
        let missing = self.findings.iter().filter(|finding| finding.concern.prevents_whole());
        let texts = Vec::from_iter(missing.map(Finding::to_string));
        (!texts.is_empty()).then(|| texts.join("; "))
    }

    /// The result for `/readyz`. An error has the first reason why the cluster is not ready.
    pub fn readiness(&self) -> Result<(), String> {
        let first = self.findings.iter().find(|finding| finding.concern.prevents_ready());
        first.map_or(Ok(()), |finding| Err(finding.text.clone()))
    }
}
