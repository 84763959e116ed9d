//! Checks whether the coordinators keep up with their leader.

use std::time::Duration;

use ramkeep_wire::coordinator::{ClusterStatus, CoordinatorReport};

use super::evidence::Evidence;
use super::finding::Severity::{Detail, Problem, Warning};
use super::finding::{Concern, Finding};
use super::thresholds::{CAUGHT_UP_TIMEOUT, FOLLOWER_TIMEOUT, MAX_SLOTS_BEHIND, SILENCE_TIMEOUT};

const SILENCE_REMEDY: &str =
    "start it, check its disk and its link, or replace it, before you stop another";

/// Whether a coordinator is alive, and has learned the decisions up to `slot`.
pub fn has_caught_up(coordinator: &CoordinatorReport, slot: u64) -> bool {
    silence(coordinator) < CAUGHT_UP_TIMEOUT
        && coordinator.decided.is_some_and(|known| known >= slot)
}

/// Whether a coordinator is the leader, or keeps up with it.
pub fn follows(status: &ClusterStatus, coordinator: &CoordinatorReport) -> bool {
    let least = status.decided.saturating_sub(MAX_SLOTS_BEHIND);
    let is_near = coordinator.decided.is_some_and(|known| known >= least);
    coordinator.peer == status.leader || (silence(coordinator) < FOLLOWER_TIMEOUT && is_near)
}

/// Whether a coordinator seems to be down.
pub fn is_silent(status: &ClusterStatus, coordinator: &CoordinatorReport) -> bool {
    coordinator.peer != status.leader && silence(coordinator) > SILENCE_TIMEOUT
}

fn silence(coordinator: &CoordinatorReport) -> Duration {
    coordinator.silent_us.map_or(Duration::MAX, Duration::from_micros)
}

pub(super) fn check(status: &ClusterStatus, evidence: &Evidence<'_>, found: &mut Vec<Finding>) {
    let slot = evidence.expected.slot.unwrap_or(status.decided);
    // A coordinator that is no member has no vote, and learns nothing until it replaces one.
    for follower in status
        .coordinators
        .iter()
        .filter(|follower| follower.member && follower.peer != status.leader)
    {
        let id = follower.peer.0;
        let is_stale = evidence.expected.waited.is_some_and(|waited| silence(follower) > waited);
        if !follows(status, follower) {
            let mut absent = evidence.processes.iter().filter(|process| process.is_silent());
            let is_absent =
                absent.any(|process| process.role == "coordinator" && process.id == u64::from(id));
            // A process that does not answer has a finding of its own.
            let severity = if is_absent { Detail } else { Problem };
            // With a hung journal, it cannot store its promise to a new leader. It then answers
            // everybody but that leader.
            let mut text = format!("coordinator {id} does not follow the leader");
            let mut remedy = "see its log, and check its disk and its link to the leader";
            if is_silent(status, follower) {
                text += &format!(", and is silent at {}", follower.address);
                remedy = SILENCE_REMEDY;
            }
            found.push(
                Finding::new(Concern::LaggingCoordinator, severity, text)
                    .remedy(remedy)
                    .risk(format!("Coordinator {id} does not follow.")),
            );
        } else if is_stale || !has_caught_up(follower, slot) {
            let text = format!("coordinator {id} has not caught up");
            found.push(Finding::new(Concern::CatchingUp, Detail, text));
        }
        if is_silent(status, follower) {
            let text = format!("coordinator {id} at {} is silent", follower.address);
            let finding = Finding::new(Concern::SilentCoordinator, Detail, text);
            found.push(finding.remedy(SILENCE_REMEDY));
        }
    }
    let members = status.coordinators.iter().filter(|coordinator| coordinator.member).count();
    for learner in status.coordinators.iter().filter(|it| !it.member && !is_silent(status, it)) {
        let id = learner.peer;
        let text = format!(
            "coordinator {id} has no vote, because the group cannot grow beyond its size of {members}"
        );
        let remedy = format!(
            "stop it, or put it in a member's place with `ramkeep coordinator replace MEMBER --by {id}`"
        );
        found.push(Finding::new(Concern::IdleLearner, Warning, text).remedy(&remedy));
    }
    if members == 1 {
        let text =
            "the cluster has only one coordinator, so no crash is recovered while it is down";
        let remedy = "for data that matters, make a cluster with three coordinators";
        found.push(Finding::new(Concern::SingleCoordinator, Warning, text).remedy(remedy));
    }
}
