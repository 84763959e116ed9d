//! Checks the processes' own reports, and their authentication.

use ramkeep_wire::ServerId;
use ramkeep_wire::plural;

use super::evidence::Evidence;
use super::finding::Severity::{Note, Problem, Warning};
use super::finding::{Concern, Finding};
use crate::Process;

const SEE_UPGRADE: &str = "see `ramkeep upgrade status`";

pub(super) fn answers(evidence: &Evidence<'_>, found: &mut Vec<Finding>) {
    let coordinators = evidence.status.map_or(&[][..], |status| &status.coordinators);
    for process in evidence.processes.iter().filter(|process| process.report.is_none()) {
        let is_learner = process.role == "coordinator"
            && coordinators
                .iter()
                .any(|report| !report.member && u64::from(report.peer.0) == process.id);
        found.push(match process.version {
            None if process.refuses => {
                let text =
                    format!("{process} runs, but refuses this user, so only the leader checks it");
                let remedy = "set RAMKEEP_CERTIFICATE to an operator's certificate, or check that machine's clock";
                Finding::new(Concern::NoReport, Warning, text).remedy(remedy)
            }
            None if is_learner => {
                let text = format!("{process} does not answer, but it has no vote");
                Finding::new(Concern::AbsentLearner, Note, text)
            }
            None => Finding::new(Concern::NoAnswer, Problem, format!("{process} does not answer"))
                .remedy("start it if it has ended, restart it if it hangs, or check the network to it")
                .risk(sentence(process, "does not answer")),
            Some(_) => {
                let text = format!("{process} gives no report, so it is not checked");
                Finding::new(Concern::NoReport, Warning, text).remedy(SEE_UPGRADE)
            }
        });
    }
}

pub(super) fn reports(processes: &[Process], found: &mut Vec<Finding>) {
    for process in processes {
        let Some(report) = &process.report else {
            continue;
        };
        if report.has_lost_files {
            let text = format!(
                "the data directory of {process} was moved, removed or replaced, so a restart will not \
                 find its files"
            );
            found.push(
                Finding::new(Concern::LostFiles, Problem, text)
                    .remedy("its log says what to do")
                    .giving_up_directory_of(
                        (process.role == "server").then_some(ServerId(process.id)),
                    )
                    .risk(sentence(process, "has lost its data directory")),
            );
        }
        if report.dropped_lines > 0 {
            let text = format!(
                "{process} has dropped {} of its log, including {} of the audit log",
                plural::count(report.dropped_lines, "line"),
                report.dropped_audit_lines
            );
            let remedy =
                "check whether the log's disk is full, or the program that reads the log is stuck";
            found.push(Finding::new(Concern::DroppedLines, Warning, text).remedy(remedy));
        }
    }
}

pub(super) fn upgrade(evidence: &Evidence<'_>) -> Option<Finding> {
    let cluster = evidence.version?;
    let newest = evidence.processes.iter().filter_map(|process| process.version).max()?;
    (newest > cluster).then(|| {
        let text = format!("the upgrade from version {cluster} to {newest} is not finished");
        Finding::new(Concern::UnfinishedUpgrade, Warning, text).remedy(SEE_UPGRADE)
    })
}

pub(super) fn access(evidence: &Evidence<'_>, found: &mut Vec<Finding>) {
    for warning in evidence.expiring {
        found.push(Finding::new(Concern::ExpiringCertificate, Problem, warning));
    }
    if evidence.is_insecure {
        let text =
            "INSECURE: anybody who reaches the cluster may read, change and remove everything";
        found.push(
            Finding::new(Concern::Insecure, Warning, text)
                .remedy("make certificates with `ramkeep cert`, and leave out --insecure"),
        );
    }
}

/// A sentence that begins with the name of a process.
fn sentence(process: &Process, trouble: &str) -> String {
    let mut sentence = format!("{process} {trouble}.");
    sentence[..1].make_ascii_uppercase();
    sentence
}
