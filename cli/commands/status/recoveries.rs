//! Recoveries and losses as text, for `status` and `recovery`.

use ramkeep_command_runtime::Columns;
use ramkeep_monitor::ways_out::{bring_back, give_up, make_room};
use ramkeep_monitor::{ClusterView, Process, losses};
use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{ClusterStatus, Loss, MappedTable, PowerLoss};

/// Maximum number of losses that `status` lists without `--all`.
const MAX_LOSSES_SHOWN: usize = 4;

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

pub(crate) fn describe(loss: &Loss) -> String {
    let mut parts = Vec::new();
    match loss.segments.len() {
        0 => {}
        1 => parts.push("one segment".to_owned()),
        count => parts.push(format!("{count} segments")),
    }
    if let Some(after) = loss.tail {
        parts.push(format!("the tail after position {}+{}", after.segment(), after.offset()));
    }
    parts.join(" and ")
}

/// The steps for the data that is missing. `cut` are the losses of a power failure.
fn missing_data(
    status: &ClusterStatus,
    directories: &[(ServerId, String)],
    cut: &[PowerLoss],
) -> String {
    let ways = bring_back(status, directories).into_iter().chain(give_up(status, cut));
    ways.map(|way| way.to_string()).collect()
}

/// What `recovery list` says about the data that is missing, and about what was given up of each log.
pub(crate) fn notes(
    status: &ClusterStatus,
    directories: &[(ServerId, String)],
    cut: &[PowerLoss],
) -> String {
    let accepted = status.losses.iter().map(|accepted| {
        format!("Given up from server {}'s log: {}\n", accepted.master, describe(&accepted.loss))
    });
    missing_data(status, directories, cut) + &String::from_iter(accepted)
}

/// What an operator can do about the recoveries that are stuck.
pub(super) fn ways_out(
    view: &ClusterView,
    processes: &[Process],
    tables: &[MappedTable],
) -> String {
    let room = make_room(&view.status, processes, tables).into_iter().map(|way| way.to_string());
    String::from_iter(room) + &missing_data(&view.status, &view.directories, &view.power_losses)
}

/// A line for each of the latest losses, or with `all` for every loss.
pub(super) fn lost_data(view: &ClusterView, all: bool) -> String {
    let hidden = if all { 0 } else { view.losses.len().saturating_sub(MAX_LOSSES_SHOWN) };
    let shown = view.losses[hidden..].iter();
    let lines = shown.map(|record| format!("LOST: {}\n", losses::sentences(view, record)));
    let earlier = (hidden > 0).then(|| format!("Earlier losses: {hidden} (--all lists them)\n"));
    earlier.into_iter().chain(lines).collect()
}
