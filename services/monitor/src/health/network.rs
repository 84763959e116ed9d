//! Checks the links between the processes, and the servers that keep failing.

use ramkeep_wire::checkup::CheckupReport;
use ramkeep_wire::coordinator::{ClusterStatus, FailureReport};
use ramkeep_wire::plural;

use super::finding::Severity::{Problem, Warning};
use super::finding::{Concern, Finding};
use crate::failures::named;

pub(super) fn check(
    status: &ClusterStatus,
    failures: &FailureReport,
    checkups: Option<&CheckupReport>,
    found: &mut Vec<Finding>,
) {
    let named = |server| named(status, server);
    for link in &failures.links {
        let from = link.from.map_or("the leader".to_owned(), named);
        let text = format!("{from} cannot reach {}", named(link.to));
        let risk = format!("A link fails: {text}.");
        let remedy = "check the firewalls and routes between them";
        found.push(Finding::new(Concern::FailingLink, Problem, text).remedy(remedy).risk(risk));
    }
    if let Some(why) = &failures.obstacle {
        let text = format!("the leader cannot take out an unfit server, because {why}");
        found.push(Finding::new(Concern::LastingCut, Problem, text));
    }
    for server in &failures.probation {
        let mut reasons = checkups.iter().flat_map(|report| &report.excluded);
        let text = match reasons.find(|(id, _)| id == server) {
            Some((_, why)) => format!("{} gets no data, because {why}", named(*server)),
            None => format!("{} gets no data until its links work", named(*server)),
        };
        found.push(Finding::new(Concern::Probation, Warning, text));
    }
    for entry in &failures.backed_off {
        let text = format!(
            "{} keeps failing ({}), so balancing gives it no data for {} s",
            named(entry.server),
            plural::count(entry.failures, "time"),
            entry.left_us.div_ceil(1_000_000)
        );
        let remedy = "check its machine and its link; `ramkeep balance now` ends the wait";
        found.push(Finding::new(Concern::FlappingServer, Warning, text).remedy(remedy));
    }
}
