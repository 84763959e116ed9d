//! `ramkeep doctor`: checks a running cluster and its machines, and says what to do.

use clap::Args;
use futures_util::future::join_all;
use ramkeep_command_runtime::survey::{REPORT_TIMEOUT, listeners, query_timed};
use ramkeep_command_runtime::{
    ConnectArgs, CoordinatorClient, Failure, FailureKind, Printer, one_line,
};
use ramkeep_monitor::health::{
    Evidence, Expectations, Finding, Health, HealthCheck, Machine, RestoreLeftover, Severity,
    evaluate,
};
use ramkeep_snapshot::shell::StagingName;
use ramkeep_wire::coordinator::{MappedTable, TabletState};
use serde_json::json;

use super::status::certificates::Certificates;
use super::status::findings::verdict;

/// Maximum number of findings that the text lists per check.
const MAX_FINDINGS_SHOWN: usize = 8;

#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    connect: ConnectArgs,
}

impl DoctorArgs {
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let credentials = &self.connect.credentials;
        let coordinators = CoordinatorClient::of(&self.connect)?;
        let view = ramkeep_command_runtime::survey::view(&coordinators).await?;
        let identity = credentials.identity()?;
        let listeners = listeners(&view.status);
        identity.join(view.status.cluster);
        let addresses = listeners.iter().filter_map(|(_, at)| at.parse().ok());
        let certificates = Certificates::collect(credentials, addresses).await?;
        let query = |(party, at)| query_timed(party, at, identity.clone(), REPORT_TIMEOUT, true);
        let answers = join_all(listeners.into_iter().map(query)).await;
        let machines = Vec::from_iter(
            answers.iter().filter_map(|(process, queried)| Machine::of(process, (*queried)?)),
        );
        let processes = Vec::from_iter(answers.iter().map(|(process, _)| process.clone()));
        let certificates = certificates.and_reported(&processes);
        let tables = coordinators.tables().await?;
        let health = evaluate(&Evidence {
            machines: &machines,
            leftovers: &Vec::from_iter(tables.iter().filter_map(leftover)),
            expiring: &certificates.warnings(),
            is_insecure: credentials.insecure,
            // The followers of a busy leader are always a few slots behind.
            expected: Expectations { slot: Some(0), ..Expectations::default() },
            ..Evidence::of_view(&view, &processes)
        });
        report(health, output)
    }
}

/// Recognises a table that a restore has left, unless it is being dropped.
fn leftover(table: &MappedTable) -> Option<RestoreLeftover> {
    let staging = StagingName::parse(&table.name)?;
    let is_kept = table.tablets.iter().all(|tablet| tablet.state != TabletState::Dropping);
    is_kept.then(|| RestoreLeftover {
        name: table.name.clone(),
        target: staging.target.to_owned(),
        is_replaced: staging.is_replaced(),
    })
}

/// Prints each check, and fails if one has a problem.
fn report(mut health: Health, output: Printer) -> Result<(), Failure> {
    health.findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    let mut lines = Vec::new();
    let mut objects = Vec::new();
    let mut failed = Vec::new();
    // The verdict must not repeat the findings that were shortened or left out.
    let mut covered = String::new();
    for (check, name) in HealthCheck::ALL {
        let worst = health.reported(check).next().map(|finding| finding.severity);
        failed.extend((worst == Some(Severity::Problem)).then_some(name));
        let result = match worst {
            None | Some(Severity::Detail | Severity::Note) => "ok",
            Some(Severity::Warning) => "warning",
            Some(Severity::Problem) => "problem",
        };
        let texts = Vec::from_iter(health.reported(check).map(Finding::marked));
        let brief = health.brief(check);
        lines.push(format!("{result:<8} {name}"));
        let shown = brief.iter().take(MAX_FINDINGS_SHOWN);
        lines.extend(shown.map(|text| format!("         - {}", one_line(text))));
        if brief.len() > MAX_FINDINGS_SHOWN {
            lines.push(format!("         - --json lists all {}", texts.len()));
        }
        covered.extend(texts.iter().map(|text| one_line(text)));
        objects.push(json!({ "check": name, "result": result, "findings": texts }));
    }
    lines.push(verdict(&health, &covered));
    let is_whole = health.missing().is_none();
    output.line(
        lines.join("\n"),
        &json!({ "passed": failed.is_empty(), "whole": is_whole, "checks": objects }),
    )?;
    match failed.is_empty() {
        true => Ok(()),
        false => Err(FailureKind::NotPassed
            .with_message(format_args!("problems with: {}", failed.join(", ")))),
    }
}
