//! Recoveries and losses as text, for `status` and `recovery`.

use std::collections::BTreeSet;

use ramkeep_cli_support::{Columns, one_line};
use ramkeep_monitor::recoveries::{ACCEPT_POWER_LOSS, accept_command, power_loss_text};
use ramkeep_wire::LogPosition;
use ramkeep_wire::coordinator::{ClusterStatus, Loss, PowerLoss};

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

/// The losses of a power failure, and the one command for all of them.
fn power_note(cut: &[PowerLoss]) -> Option<String> {
    let lines = cut
        .iter()
        .map(|loss| format!("  {}\n", power_loss_text(loss)));
    let lines: String = lines.collect();
    (!cut.is_empty()).then(|| {
        format!(
            "The power failed without warning:\n{lines}Start all servers. Then give these writes up \
             for good, and serve the rest: {ACCEPT_POWER_LOSS}\n"
        )
    })
}

/// Where the backups ran that may have what is missing.
fn absent_note(status: &ClusterStatus) -> Option<String> {
    let losses = status
        .recoveries
        .iter()
        .filter_map(|one| one.missing.as_ref());
    let dead = BTreeSet::from_iter(losses.flat_map(|loss| &loss.dead));
    let entries = status.servers.iter().map(|one| &one.entry);
    let absent = entries.filter(|entry| dead.contains(&entry.server));
    let addresses = BTreeSet::from_iter(absent.filter_map(|entry| entry.addresses.first()));
    let addresses = Vec::from_iter(
        addresses
            .into_iter()
            .map(|address| one_line(address).to_string()),
    );
    let addresses = addresses.join(", ");
    (!addresses.is_empty()).then(|| {
        format!("First start the servers that were at {addresses}, with their directories.\n")
    })
}

/// The losses that an operator can accept or has accepted. `cut` are those of a power failure.
pub(crate) fn notes(status: &ClusterStatus, cut: &[PowerLoss]) -> String {
    let others = status.recoveries.iter();
    let others = others.filter(|report| cut.iter().all(|one| one.accept.master != report.master));
    let missing = others.filter_map(|report| {
        let (master, loss) = (report.master, report.missing.as_ref()?);
        let command = accept_command(master, loss);
        let what = match loss.tail {
            Some(LogPosition::ZERO) => "All",
            _ => "The missing part",
        };
        Some(format!(
            "{what} of server {master}'s log returns if its backups do. To give it up \
             for good: {command}\n"
        ))
    });
    let lost = status.losses.iter().map(|accepted| {
        let what = describe(&accepted.loss);
        format!("Given up from server {}'s log: {what}\n", accepted.master)
    });
    power_note(cut)
        .into_iter()
        .chain(absent_note(status))
        .chain(missing)
        .chain(lost)
        .collect()
}
