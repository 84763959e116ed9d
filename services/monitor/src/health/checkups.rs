//! Turns the leader's checkups into findings on paths, clocks, coordinators and servers that are kept out.

use std::time::Duration;

use ramkeep_wire::checkup::{CheckupDetails, CheckupReport};
use ramkeep_wire::coordinator::ClusterStatus;

use super::evidence::Evidence;
use super::finding::Severity::{Detail, Problem, Warning};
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
            let remedy =
                "repair its machine, and start it with its directory or a copy of the directory";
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
            "server {id} cannot reach coordinator {follower}, which would take the server out if it became the leader"
        );
        let remedy = "check the network and the firewalls between them";
        found.push(Finding::new(Concern::FailingLink, Problem, text).remedy(remedy).of_server(id));
    }
    paths(status, &report.details, found);
    coordinators(&report.details, found);
    let rechecked = report.rechecked_within_us.map_or(Duration::MAX, Duration::from_micros);
    if evidence.expected.waited.is_some_and(|waited| waited < rechecked) {
        let who = report.unproven.as_deref().unwrap_or("some process");
        let text = format!("{who} has not shown yet that its disk and its links work");
        found.push(Finding::new(Concern::Unproven, Detail, text));
    }
}

fn paths(status: &ClusterStatus, details: &CheckupDetails, found: &mut Vec<Finding>) {
    let servers = details.server_paths.iter().map(|(from, to, why)| {
        format!("{} cannot work with {}: {why}", named(status, *from), named(status, *to))
    });
    let members = details.member_paths.iter().map(|(from, to, why)| {
        format!("coordinator {from} cannot work with coordinator {to}: {why}")
    });
    found.extend(servers.chain(members).map(|text| {
        Finding::new(Concern::FailingLink, Problem, text)
            .risk("New connections or large messages fail between two machines.".to_owned())
    }));
}

fn coordinators(details: &CheckupDetails, found: &mut Vec<Finding>) {
    for id in &details.full_journals {
        let text = format!("the disk of coordinator {id} is full, so it will soon have no vote");
        let remedy = "make room there, but remove nothing from its --data";
        found.push(Finding::new(Concern::FullJournal, Problem, text).remedy(remedy));
    }
    if let Some(crowded) = &details.crowded {
        let ids = Vec::from_iter(crowded.coordinators.iter().map(ToString::to_string)).join(", ");
        let text = format!(
            "coordinators {ids} share a machine, and no crash is recovered while that machine is down"
        );
        let finding = if crowded.is_avoidable {
            Finding::new(Concern::CrowdedCoordinators, Problem, text)
        } else {
            Finding::new(Concern::SingleCoordinator, Warning, text)
        };
        let remedy = "start a coordinator on a machine that has none, and put it in the place of one \
                      of these with `ramkeep coordinator replace`";
        found.push(finding.remedy(remedy));
    }
}
