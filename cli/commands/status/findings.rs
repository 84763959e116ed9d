//! Prints findings as lines of `status`.

use ramkeep_command_runtime::one_line;
use ramkeep_monitor::health::{Concern, Finding, Health};

/// The kinds of findings that are printed first.
pub(super) const TOP_CONCERNS: &[Concern] = &[
    Concern::Insecure,
    Concern::ExpiringCertificate,
    Concern::LastCopy,
    Concern::NoMaster,
    Concern::Unserved,
    Concern::ReadOnly,
    Concern::DeadServer,
    Concern::Degraded,
    Concern::FailingLink,
    Concern::LastingCut,
    Concern::TakenOut,
    Concern::Probation,
    Concern::FlappingServer,
    Concern::HungJournal,
    Concern::FullJournal,
    Concern::CrowdedCoordinators,
    Concern::StrayClock,
    Concern::IdleLearner,
    Concern::LostFiles,
    Concern::DroppedLines,
    Concern::UnfinishedUpgrade,
    Concern::WaitingIndex,
    Concern::SegmentSize,
];

/// A line for each finding of these kinds, in their order.
pub(super) fn lines(health: &Health, concerns: &[Concern]) -> String {
    let findings = concerns.iter().flat_map(|concern| health.about(*concern));
    findings.map(|finding| one_line(&marked(finding)) + "\n").collect()
}

/// The [`lines`], and an empty line after them if there are any.
pub(super) fn paragraph(health: &Health, concerns: &[Concern]) -> String {
    let text = lines(health, concerns);
    if text.is_empty() { text } else { text + "\n" }
}

/// Says whether the cluster is whole. It repeats no reason that has been `printed`.
pub(crate) fn verdict(health: &Health, printed: &str) -> String {
    let further = health.obstacles().map(|finding| one_line(&finding.text));
    let further = Vec::from_iter(further.filter(|text| !printed.contains(text.as_str())));
    match (health.missing(), health.caveats().next()) {
        (None, None) => "The cluster is whole".to_owned(),
        (None, Some(_)) => {
            "The cluster is whole, but too small to ride out the loss of a machine".to_owned()
        }
        (Some(_), _) if further.is_empty() => {
            "The cluster is NOT whole, so stop no machine".to_owned()
        }
        (Some(_), _) => {
            format!("The cluster is NOT whole, so stop no machine: {}", further.join("; "))
        }
    }
}

/// Formats a finding with its prefix. Deliberate choices of the operator get no remedy.
fn marked(finding: &Finding) -> String {
    match finding.concern {
        Concern::Insecure => finding.text.clone(),
        Concern::ReplicasInMemory | Concern::NoStandby => format!("note: {}", finding.text),
        Concern::UnfinishedUpgrade | Concern::LimitingDisk => finding.to_string(),
        Concern::SegmentSize => format!("note: {finding}"),
        Concern::Shortage => format!("LACKING: {finding}"),
        _ => format!("warning: {finding}"),
    }
}
