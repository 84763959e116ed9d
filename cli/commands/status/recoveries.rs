//! Recoveries and losses as text, for `status` and `recovery`.

use ramkeep_cli_support::Columns;
use ramkeep_monitor::recoveries::accept_command;
use ramkeep_wire::coordinator::{ClusterStatus, Loss};

/// The recoveries under way.
pub(crate) fn recoveries(status: &ClusterStatus) -> Columns<5> {
    let mut columns = Columns::new([">master", ">tablets", ">for", "", "phase"]);
    for report in &status.recoveries {
        columns.row([
            report.master.to_string(),
            report.tablets.to_string(),
            format!("{} ms", report.since_us / 1_000),
            if report.stuck { "STUCK" } else { "" }.to_owned(),
            report.phase.clone(),
        ]);
    }
    columns
}

/// What is lost, for people.
pub(crate) fn describe(loss: &Loss) -> String {
    let mut parts = Vec::new();
    match loss.segments.len() {
        0 => {}
        1 => parts.push("one segment".to_owned()),
        count => parts.push(format!("{count} segments")),
    }
    if let Some(after) = loss.tail {
        parts.push(format!("the tail after {after:?}"));
    }
    parts.join(" and ")
}

/// One line for each loss that an operator can accept or has accepted.
pub(crate) fn notes(status: &ClusterStatus) -> String {
    let missing = status.recoveries.iter().filter_map(|report| {
        let command = accept_command(report.master, report.missing.as_ref()?);
        let master = report.master;
        Some(format!(
            "The missing part of server {master}'s log returns if its backups do. To give it up \
             for good: {command}\n"
        ))
    });
    let lost = status.losses.iter().map(|accepted| {
        let what = describe(&accepted.loss);
        format!("Given up from server {}'s log: {what}\n", accepted.master)
    });
    missing.chain(lost).collect()
}
