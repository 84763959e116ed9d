//! `ramkeep snapshot verify`.

use clap::Args;
use ramkeep_command_runtime::{Failure, Printer, Size};
use ramkeep_snapshot::shell::{Finding, Label, verify};
use ramkeep_transfer::StepProgress;
use ramkeep_transfer::snapshots::failure;
use ramkeep_wire::plural::count;
use serde_json::{Value, json};

use super::LocationArgs;
use super::list::warn_of_several;
use crate::terminal::Activity;

#[derive(Clone, Debug, Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    place: LocationArgs,
    /// Only the snapshot with this id or name [default: all]
    #[arg(long, value_name = "ID|NAME")]
    snapshot: Option<String>,
}

impl VerifyArgs {
    pub(super) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let location = self.place.open()?;
        let activity = Activity::counting("verifying");
        let progress = |done, total| activity.show(done, total);
        let verified = verify(&location, self.snapshot.as_deref(), &progress).await;
        drop(activity);
        let verified = verified.map_err(failure)?;
        warn_of_several(&verified.newest, output);
        let findings = &verified.findings;
        let mut lines: Vec<_> = findings.iter().map(line).collect();
        lines.push(format!(
            "{} with {} and {}: {}",
            count(verified.snapshots.len(), "snapshot"),
            count(verified.files, "file"),
            Size(verified.bytes),
            match findings.len() {
                0 => "all whole".to_owned(),
                some => count(some, "problem"),
            }
        ));
        let json = json!({
            "snapshots": ids(&verified.snapshots),
            "files": verified.files,
            "bytes": verified.bytes,
            "problems": Vec::from_iter(findings.iter().map(finding_json)),
        });
        output.line(lines.join("\n"), &json)?;
        match &findings[..] {
            [] => Ok(()),
            [only] => Err(failure(only.error.clone())),
            [first, more @ ..] => Err(failure(first.error.clone())
                .because(format_args!("and {}", count(more.len(), "more problem")))),
        }
    }
}

fn ids(labels: &[Label]) -> Vec<String> {
    labels.iter().map(|label| label.id.to_string()).collect()
}

fn line(finding: &Finding) -> String {
    match &finding.snapshots[..] {
        [] => finding.error.to_string(),
        some => format!("{}; it belongs to {}", finding.error, ids(some).join(", ")),
    }
}

fn finding_json(finding: &Finding) -> Value {
    let problem = finding.error.to_string();
    let snapshots = ids(&finding.snapshots);
    json!({ "file": finding.file, "problem": problem, "snapshots": snapshots })
}
