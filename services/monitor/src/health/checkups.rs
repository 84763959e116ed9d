//! Turns the leader's checkups into findings on clocks, journals and servers that are kept out.

use std::time::Duration;

use ramkeep_wire::checkup::CheckupReport;
use ramkeep_wire::coordinator::ClusterStatus;

use super::evidence::Evidence;
use super::finding::Severity::{Detail, Problem};
use super::finding::{Concern, Finding};
use crate::failures::named;

pub(super) fn check(
    status: &ClusterStatus,
    report: &CheckupReport,
    evidence: &Evidence<'_>,
    found: &mut Vec<Finding>,
) {
    // A cluster that has healed without such a server no longer misses it.
    if evidence.redundancy.is_some_and(|known| !known.is_healed) {
        let probation = evidence.failures.map_or(&[][..], |all| &all.probation);
        for (id, why) in report.excluded.iter().filter(|(id, _)| !probation.contains(id)) {
            let text = format!("{} was taken out, because {why}", named(status, *id));
            let remedy = "repair its machine, and start it with its directory or a copy of that";
            found.push(Finding::new(Concern::TakenOut, Problem, text).remedy(remedy));
        }
    }
    for &(id, ahead_us) in &report.clocks {
        let text = format!(
            "the clock of server {id} is {:.1} s {} the cluster's time, so that server ignores it",
            Duration::from_micros(ahead_us.unsigned_abs()).as_secs_f64(),
            if ahead_us > 0 { "ahead of" } else { "behind" },
        );
        let finding =
            Finding::new(Concern::StrayClock, Problem, text).remedy("run NTP on all machines");
        found.push(finding.of_server(id));
    }
    for &(id, for_us) in &report.journals {
        let text = format!(
            "the journal of coordinator {id} has stored nothing for {} s, so it has no vote",
            for_us / 1_000_000
        );
        let remedy = "see whether its disk is full or hangs, and stop no other coordinator";
        found.push(Finding::new(Concern::HungJournal, Problem, text).remedy(remedy));
    }
    for &(id, follower) in &report.unreached_followers {
        let text = format!(
            "server {id} cannot reach coordinator {follower}, which would take it out as a leader"
        );
        let remedy = "check the network and the firewalls between them";
        found.push(Finding::new(Concern::FailingLink, Problem, text).remedy(remedy).of_server(id));
    }
    let rechecked = report.rechecked_within_us.map_or(Duration::MAX, Duration::from_micros);
    if evidence.expected.waited.is_some_and(|waited| waited < rechecked) {
        let who = report.unproven.as_deref().unwrap_or("some process");
        let text = format!("{who} has not shown yet that its disk and its links work");
        found.push(Finding::new(Concern::Unproven, Detail, text));
    }
}
