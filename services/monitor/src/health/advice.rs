//! Orders the findings that need an operator, so that the first remedy is the first step to take.

use ramkeep_wire::coordinator::ClusterStatus;

use super::{Concern, Finding, Health, HealthCheck, Severity};
use crate::ways_out::awaited_servers;

/// Findings of one kind that have the same remedy.
#[derive(Debug)]
pub(crate) struct Advice<'a> {
    pub(crate) concern: Concern,
    pub(crate) texts: Vec<&'a str>,
    pub(crate) remedy: Option<&'a str>,
    /// Whether the return of the dead servers is likely to end these findings.
    pub(crate) is_effect: bool,
}

impl Health {
    /// The findings that endanger the data or its service, the most important first.
    ///
    /// A dead server whose directory a recovery needs comes before all else, because the other findings
    /// are its effects. Say that three of four servers are dead. The last one lacks backups, and one
    /// new server mends that. But only the dead servers' directories have the missing data.
    pub(crate) fn advice(&self, status: &ClusterStatus) -> Vec<Advice<'_>> {
        let awaited = awaited_servers(status);
        let is_cause = |finding: &Finding| {
            finding.concern == Concern::DeadServer
                && finding.server.is_some_and(|server| awaited.contains(&server))
        };
        let mut findings = Vec::from_iter(self.findings.iter().filter(|it| needs_operator(it)));
        // A degraded cluster lacks servers, and the dead ones say which to start.
        let is_degraded = self.has(Concern::Degraded);
        let is_lacking = |finding: &Finding| is_degraded && finding.concern == Concern::DeadServer;
        findings.sort_by_key(|it| (!is_cause(it), !is_lacking(it), it.concern));
        let has_cause = findings.first().is_some_and(|finding| is_cause(finding));
        let groups = findings.chunk_by(|a, b| (a.concern, &a.remedy) == (b.concern, &b.remedy));
        let advice = groups.map(|group| Advice {
            concern: group[0].concern,
            texts: group.iter().map(|finding| finding.text.as_str()).collect(),
            remedy: group[0].remedy.as_deref(),
            is_effect: has_cause && follows_from_crashes(group[0].concern),
        });
        advice.collect()
    }
}

fn needs_operator(Finding { concern, severity, risk, .. }: &Finding) -> bool {
    match severity {
        Severity::Problem => true,
        Severity::Warning if concern.prevents_whole() || *concern == Concern::DeadServer => true,
        _ => risk.is_some(),
    }
}

fn follows_from_crashes(concern: Concern) -> bool {
    use Concern::{CorruptMemory, LastCopy, TakenOut};
    // A last copy follows too, but the operator must know at once not to stop its server.
    matches!(concern.check(), HealthCheck::Copies | HealthCheck::Room | HealthCheck::Domains)
        && !matches!(concern, LastCopy | CorruptMemory | TakenOut)
}
