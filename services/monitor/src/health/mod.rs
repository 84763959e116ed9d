//! Evaluates a cluster's health. Commands, pages, drills and tests only filter and print the
//! result.
//!
//! # Invariants
//! 1. [`evaluate`] depends on nothing but its [`Evidence`].
//! 2. A cluster is *whole* if any one machine may stop, without a loss and without more than the stated
//!    outage (rule `whole-needs-disks-and-links`). Probes, the dashboard and the alerts ask whether it is
//!    *ready*. Readiness is the same test, but ignores brief steps of normal work, such as creating a table.
//! 3. A master counts a replica as lost only when its server list shows the crash. So a report with
//!    an old list never makes a cluster whole.

mod advice;
mod brief;
mod capacity;
mod checkups;
mod coordinators;
mod copies;
mod dead_servers;
mod disks;
mod evidence;
mod finding;
mod last_copies;
mod machines;
mod network;
mod processes;
mod serving;
mod standbys;
mod starting;
#[cfg(test)]
mod tests;
mod thresholds;

use std::collections::BTreeSet;

use ramkeep_wire::ServerId;

pub(crate) use self::capacity::is_nearly_full;
pub use self::coordinators::{follows, has_caught_up, is_silent};
pub use self::copies::{lacking_segments, newest_list};
pub use self::evidence::{Evidence, Expectations, RestoreLeftover};
pub use self::finding::{Concern, Finding, HealthCheck, Severity};
pub use self::machines::Machine;
pub use self::starting::has_started;
pub use self::thresholds::CORES_PER_SERVER;
use crate::availability::Availability;

/// Runs all health checks. A check whose evidence is missing finds nothing.
pub fn evaluate(evidence: &Evidence<'_>) -> Health {
    let availability = evidence.status.map(|status| Availability::of(status, evidence));
    let availability = availability.unwrap_or_default();
    let mut found = Vec::new();
    processes::access(evidence, &mut found);
    processes::answers(evidence, &mut found);
    // Causes come before their effects, because `/readyz` gives only the first reason.
    disks::check(evidence, &mut found);
    if let Some(status) = evidence.status {
        if let Some(failures) = evidence.failures {
            network::check(status, failures, evidence.checkups, &mut found);
        }
        if let Some(report) = evidence.checkups {
            checkups::check(status, report, evidence, &mut found);
        }
        coordinators::check(status, evidence, &mut found);
        serving::check(status, evidence, &availability, &mut found);
        copies::check(status, evidence, &mut found);
        standbys::check(status, evidence, &mut found);
        capacity::masters(status, evidence, &mut found);
        found.extend(capacity::segment_size(status));
    }
    processes::reports(evidence.processes, &mut found);
    found.extend(processes::upgrade(evidence));
    capacity::indexes(evidence, &mut found);
    found.extend(evidence.moves.and_then(capacity::balance));
    found.extend(evidence.leftovers.iter().map(capacity::leftover));
    found.extend(machines::limits(evidence.machines));
    found.extend(machines::idle_cores(evidence.machines));
    found.extend(machines::memory(evidence.machines));
    found.extend(machines::clocks(evidence.machines, evidence.checkups));
    last_copies::check(evidence, &mut found);
    if let Some(status) = evidence.status {
        dead_servers::check(status, evidence, &mut found);
    }
    // Several processes may report the same, such as the end of their authority's certificate.
    let mut texts = BTreeSet::new();
    found.retain(|finding| texts.insert(finding.text.clone()));
    Health { findings: found, availability }
}

/// The result of [`evaluate`].
#[derive(Debug)]
pub struct Health {
    pub findings: Vec<Finding>,
    /// Which tablets are served.
    pub availability: Availability,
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

    /// A fault of a server's own machine that keeps the cluster from being whole.
    pub fn sickness_of(&self, server: ServerId) -> Option<&Finding> {
        self.obstacles().find(|finding| finding.server == Some(server))
    }

    /// The findings that keep the cluster from being whole.
    pub fn obstacles(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| finding.concern.prevents_whole())
    }

    /// The findings that show that this cluster is too small to survive the loss of a machine. It still
    /// counts as whole, because a rolling restart or upgrade would otherwise wait for ever.
    pub fn caveats(&self) -> impl Iterator<Item = &Finding> {
        use Concern::{ShortageByDesign, SingleCoordinator, SingleCopy, SingleDomain};
        [SingleCopy, SingleDomain, SingleCoordinator, ShortageByDesign]
            .into_iter()
            .flat_map(|it| self.about(it))
    }

    /// Describes in one line why the cluster is not whole. `None` if it is whole.
    pub fn missing(&self) -> Option<String> {
        let texts = Vec::from_iter(self.obstacles().map(Finding::to_string));
        (!texts.is_empty()).then(|| texts.join("; "))
    }

    /// As [`Self::missing`], for a test or a drill that waits for the end of its last fault. The cluster
    /// need not have room for another.
    pub fn unhealed(mut self) -> Option<String> {
        self.findings.retain(|finding| finding.concern != Concern::ShortageAfterCrash);
        self.missing()
    }

    /// The result for `/readyz`. An error has the first reason why the cluster is not ready.
    pub fn readiness(&self) -> Result<(), String> {
        let first = self.findings.iter().find(|finding| finding.concern.prevents_ready());
        first.map_or(Ok(()), |finding| Err(finding.text.clone()))
    }
}
