//! Formats the masters' standbys and the unfinished takeovers as text.

use ramkeep_command_runtime::output::printable;
use ramkeep_command_runtime::{Columns, one_line};
use ramkeep_monitor::adoptions::Adoption;
use ramkeep_monitor::health::{Concern, Health};
use ramkeep_monitor::outage::outage_text;
use ramkeep_monitor::standbys::Failover;
use ramkeep_monitor::work_left::WorkLeft;
use ramkeep_monitor::{ClusterView, Process};

use super::findings::lines;

/// A row for each master, and a line for each adoption and finding.
pub(super) fn text(view: &ClusterView, processes: &[Process], health: &Health) -> String {
    let failovers = Failover::of_view(view, processes);
    let mut text = String::new();
    if view.status.settings.replicas > 0 && !failovers.is_empty() {
        text += &format!("Standbys\n{}", table(&failovers));
    }
    for adoption in Adoption::of_view(view, processes) {
        // If the adoption is stuck, the warning below gives the reason already.
        let is_told =
            |why: &String| health.about(Concern::StuckAdoption).any(|it| it.text.contains(why));
        let wait = adoption
            .wait()
            .filter(|why| !is_told(why))
            .map(|why| format!("; {why}"))
            .unwrap_or_default();
        text += &one_line(&format!("Copying: {}{wait}", adoption.text()));
        text.push('\n');
    }
    if let Some(left) = WorkLeft::of_repair(view, processes) {
        // A replica that leaves a draining server counts as lacking, although no copy is missing.
        let drains = !view.moves.draining.is_empty();
        let cause = if drains && view.redundancy.is_healed { "Drain" } else { "Repair" };
        text += &format!("{cause}: {left}\n");
    }
    text += &lines(health, &[Concern::StuckAdoption, Concern::NoStandby]);
    if text.is_empty() { text } else { text + "\n" }
}

fn table(failovers: &[Failover]) -> Columns<4> {
    let mut columns = Columns::new([">master", ">outage after a kill", ">behind", "standby"]);
    for failover in failovers {
        let behind = failover.standby.appointed().map(|(_, progress)| progress.behind.to_string());
        let without_time = if failover.needs_server { "until a server starts" } else { "?" };
        columns.row([
            failover.master.to_string(),
            failover.outage.map_or_else(|| without_time.to_owned(), outage_text),
            behind.unwrap_or_else(|| "-".to_owned()),
            printable(&failover.standby.text()).to_string(),
        ]);
    }
    columns
}
