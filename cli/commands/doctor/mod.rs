//! `ramkeep doctor`: checks a running cluster and its machines, and says what to do.

mod cluster;
mod machines;
mod tables;

use clap::Args;
use futures_util::future::join_all;
use ramkeep_cli_support::{
    ConnectArgs, CoordinatorClient, Failure, FailureKind, Printer, one_line,
};
use serde_json::json;

use self::machines::Machine;
use super::status::certificates::Certificates;
use super::status::health::REPORT_PATIENCE;
use crate::survey::{examine, listeners};

/// The findings of one check that the text lists.
const MAX_FINDINGS_SHOWN: usize = 8;

/// Flags of `doctor`.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    connect: ConnectArgs,
}

/// How bad a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    /// It may be meant, or passes by itself.
    Warning,
    /// It costs data or service, or will.
    Problem,
}

impl Severity {
    fn name(worst: Option<Self>) -> &'static str {
        match worst {
            None => "ok",
            Some(Self::Warning) => "warning",
            Some(Self::Problem) => "problem",
        }
    }
}

/// What is wrong, and after a colon what to do.
type Finding = (Severity, String);

impl DoctorArgs {
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let credentials = &self.connect.credentials;
        let coordinators = CoordinatorClient::of(&self.connect)?;
        let view = crate::survey::view(&coordinators).await?;
        let identity = credentials.identity()?;
        let listeners = listeners(&view.status);
        identity.join(view.status.cluster);
        let addresses = listeners.iter().filter_map(|(_, at)| at.parse().ok());
        let certificates = Certificates::collect(credentials, addresses).await?;
        let ask = |(party, at)| examine(party, at, identity.clone(), REPORT_PATIENCE, true);
        let answers = join_all(listeners.into_iter().map(ask)).await;
        let machines =
            Vec::from_iter(answers.iter().filter_map(|(one, asked)| Machine::of(one, (*asked)?)));
        let processes = Vec::from_iter(answers.iter().map(|(one, _)| one.clone()));
        let certificates = certificates.and_reported(&processes);
        let checks = [
            ("processes", cluster::processes(&view, &processes)),
            ("copies", cluster::copies(&view)),
            ("limits", machines::limits(&machines)),
            ("memory", machines::memory(&machines)),
            ("room", cluster::room(&view, &processes)),
            ("disks", cluster::disks(&view, &processes)),
            ("clocks", machines::clocks(&machines)),
            ("domains", cluster::domains(&view)),
            ("balance", cluster::balance(&view)),
            ("certificates", cluster::certificates(&certificates, credentials.insecure)),
            ("restores", tables::restores(&coordinators.tables().await?)),
        ];
        report(checks, output)
    }
}

/// Prints each check, and fails if one has a problem.
fn report(
    checks: impl IntoIterator<Item = (&'static str, Vec<Finding>)>,
    output: Printer,
) -> Result<(), Failure> {
    let mut lines = Vec::new();
    let mut objects = Vec::new();
    let mut failed = Vec::new();
    for (check, mut findings) in checks {
        findings.sort_by_key(|(severity, _)| std::cmp::Reverse(*severity));
        let worst = findings.first().map(|(severity, _)| *severity);
        failed.extend((worst == Some(Severity::Problem)).then_some(check));
        let result = Severity::name(worst);
        let count = findings.len();
        lines.push(format!("{result:<8} {check}"));
        let shown = findings.iter().take(MAX_FINDINGS_SHOWN);
        lines.extend(shown.map(|(_, text)| format!("         - {}", one_line(text))));
        if count > MAX_FINDINGS_SHOWN {
            lines.push(format!("         - --json lists all {count}"));
        }
        let texts = Vec::from_iter(findings.into_iter().map(|(_, text)| text));
        objects.push(json!({ "check": check, "result": result, "findings": texts }));
    }
    output.line(lines.join("\n"), &json!({ "passed": failed.is_empty(), "checks": objects }))?;
    match failed.is_empty() {
        true => Ok(()),
        false => {
            Err(FailureKind::NotPassed.saying(format_args!("problems with: {}", failed.join(", "))))
        }
    }
}
