//! The text output of `status`.

use std::collections::BTreeMap;
use std::fmt::Write;

use ramkeep_command_runtime::{Columns, Size};
use ramkeep_monitor::availability::{Availability, MasterService};
use ramkeep_monitor::figures::{frames_bound, masters, total, write_cost};
use ramkeep_monitor::health::{Concern, Health, is_silent};
use ramkeep_monitor::json::{roles, server_state, tablet_state};
use ramkeep_monitor::{ClusterView, Process, headroom};
use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{
    ClusterStatus, DamagedReplica, MappedTable, MasterStats, ServerReport, Tablet, TabletState,
};
use ramkeep_wire::plural;

use super::disks;
use super::findings::paragraph;
use super::recoveries::{lost_data, recoveries, ways_out};
use crate::commands::moves::progress;

const NOTHING: &str = "-";

/// With more tablets than this, the text gives only their number.
const MAX_TABLETS_SHOWN: usize = 32;

/// Whether the text lists each table and tablet.
pub(super) fn lists_tables(status: &ClusterStatus, all: bool) -> bool {
    all || status.count_tablets(|_| true) <= MAX_TABLETS_SHOWN
}

/// The status of the cluster. `all` also lists recovered servers, and any number of tables.
pub(super) fn status(
    view: &ClusterView,
    processes: &[Process],
    health: &Health,
    known_tables: &[MappedTable],
    all: bool,
) -> String {
    let ClusterView { status, ballot, domains, moves, .. } = view;
    let listed = if lists_tables(status, all) { known_tables } else { &[] };
    let availability = &health.availability;
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = writeln!(
        text,
        "cluster {}: {}; coordinator {} leads, ballot {ballot}\n",
        status.cluster,
        writes(view, availability),
        status.leader
    );
    let settings = crate::settings::cluster::text(&status.settings);
    let _ = writeln!(text, "{settings}\nmin-replicas is {}\n", view.redundancy.min_replicas);
    let _ = writeln!(text, "Coordinators\n{}", coordinators(view));
    let _ = writeln!(text, "Servers\n{}", servers(status, processes, all));
    text += &super::standbys::text(view, processes, health);
    text += &super::domains::text(domains, status.settings.replicas, all);
    let moves = progress::text(status, moves);
    if !moves.is_empty() {
        let _ = writeln!(text, "{moves}");
    }
    text += &disks::text(processes, health);
    if !listed.is_empty() {
        let _ = writeln!(text, "Tables\n{}", tables(listed, availability));
        let _ = writeln!(text, "Tablets\n{}", tablets(listed, availability));
    } else if status.tables == 0 {
        text.push_str("No tables\n\n");
    } else {
        let tables = status.tables;
        let counts = tablet_counts(status, availability);
        let _ = writeln!(text, "Tables: {tables} (--all lists them)\n{counts}");
    }
    if !status.recoveries.is_empty() {
        let _ = writeln!(text, "Recoveries\n{}", recoveries(status));
    }
    text += &paragraph(health, &[Concern::SilentCoordinator]);
    text += &paragraph(
        health,
        &[Concern::Shortage, Concern::ShortageAfterCrash, Concern::ShortageByDesign],
    );
    if !status.damaged.is_empty() {
        let _ = writeln!(text, "Replicas found damaged\n{}", damaged(&status.damaged));
    }
    for notes in [lost_data(view, all), ways_out(view, processes, known_tables)] {
        if !notes.is_empty() {
            let _ = writeln!(text, "{notes}");
        }
    }
    let _ = writeln!(text, "{}", summary(status, availability));
    let _ = writeln!(text, "Headroom: {}", headroom::text(view));
    text
}

/// Says how many backups a write reaches.
fn writes(view: &ClusterView, availability: &Availability) -> String {
    let replicas = view.status.settings.replicas;
    let copies = plural::count_with(replicas, "copy", "copies");
    match view.redundancy.of_new_writes {
        _ if !availability.has_writer() => "no server takes writes".to_owned(),
        backups if backups < replicas => {
            format!("only {backups} of {copies} of each write on backups")
        }
        _ => format!("{copies} of each write on backups"),
    }
}

fn coordinators(view: &ClusterView) -> Columns<5> {
    let status = &view.status;
    let mut columns = Columns::new([">id", "address", "", ">decided", ">heard"]);
    for coordinator in &status.coordinators {
        let role = match coordinator.member {
            true if view.has_hung_journal(coordinator.peer) => "hangs",
            true if coordinator.peer == status.leader => "leads",
            _ if is_silent(status, coordinator) => "silent",
            true => "follows",
            false => "learns",
        };
        let decided = coordinator.decided.map(|slot| slot.to_string());
        let heard = coordinator.silent_us.map(|us| format!("{} ms ago", us / 1_000));
        columns.row([
            coordinator.peer.to_string(),
            coordinator.address.clone(),
            role.to_owned(),
            decided.unwrap_or_else(|| "?".to_owned()),
            heard.unwrap_or_else(|| "not by this leader".to_owned()),
        ]);
    }
    columns
}

fn servers(status: &ClusterStatus, processes: &[Process], all: bool) -> String {
    let mut columns = Columns::new([
        ">id",
        "address",
        "roles",
        "state",
        ">objects",
        ">used",
        ">live",
        ">of",
        ">resident",
        ">frames",
        ">busy",
    ]);
    let mut hidden = 0;
    for report in &status.servers {
        if report.entry.recovered && !all {
            hidden += 1;
        } else {
            columns.row(server(report, processes));
        }
    }
    match hidden {
        0 => columns.to_string(),
        _ => format!("{columns}  crashed and recovered: {hidden} (--all lists them)\n"),
    }
}

fn server(report: &ServerReport, processes: &[Process]) -> [String; 11] {
    let heartbeat = report.heartbeat.as_ref();
    let master = heartbeat.and_then(|heartbeat| heartbeat.master);
    let backup = heartbeat.and_then(|heartbeat| heartbeat.backup);
    let size = |bytes: Option<u64>| shown(bytes.map(Size));
    [
        report.entry.server.to_string(),
        shown(report.entry.addresses.first()),
        roles(report.entry.roles).join("+"),
        server_state(report.entry.state).to_owned(),
        shown(master.map(|stats| stats.objects)),
        size(master.map(|stats| stats.used)),
        size(master.map(|stats| stats.live)),
        size(master.map(|stats| stats.memory)),
        size(heartbeat.map(|heartbeat| heartbeat.resident)),
        shown(backup.map(|stats| format!("{}/{}", stats.used, stats.frames))),
        shown(headroom::busy_percent(processes, report.entry.server).map(|it| format!("{it} %"))),
    ]
}

fn shown(value: Option<impl ToString>) -> String {
    value.map_or_else(|| NOTHING.to_owned(), |value| value.to_string())
}

fn tablet_counts(status: &ClusterStatus, availability: &Availability) -> Columns<3> {
    let mut columns = Columns::new([">owner", ">tablets", "state"]);
    for group in availability.counts(status) {
        let state = state_name(group.state, availability.of_master(group.owner)).to_owned();
        columns.row([group.owner.to_string(), group.count.to_string(), state]);
    }
    columns
}

/// The name of a tablet's state, which also tells if its master takes no writes.
fn state_name(state: TabletState, service: Option<MasterService>) -> &'static str {
    match (state, service) {
        (TabletState::Normal, Some(MasterService::ReadOnly { .. })) => "read-only",
        _ => tablet_state(state),
    }
}

/// Lists the tables. Names come last, so that a long name does not widen the other rows.
fn tables(listed: &[MappedTable], availability: &Availability) -> Columns<4> {
    let mut columns = Columns::new([">id", ">tablets", ">not served", "name"]);
    for table in listed {
        let is_unserved = |tablet: &&Tablet| availability.state(tablet) != TabletState::Normal;
        let unserved = table.tablets.iter().filter(is_unserved).count();
        columns.row([
            table.table.to_string(),
            table.tablets.len().to_string(),
            unserved.to_string(),
            table.name.clone(),
        ]);
    }
    columns
}

fn tablets(listed: &[MappedTable], availability: &Availability) -> Columns<5> {
    let mut columns = Columns::new([">table", "first hash", "last hash", ">owner", "state"]);
    for table in listed {
        for tablet in &table.tablets {
            let state =
                state_name(availability.state(tablet), availability.of_master(tablet.owner));
            columns.row([
                table.table.to_string(),
                format!("{:016x}", tablet.first.0),
                format!("{:016x}", tablet.last.0),
                tablet.owner.to_string(),
                match availability.reason(tablet, &[]) {
                    None => state.to_owned(),
                    Some(reason) => format!("{state}: {reason}"),
                },
            ]);
        }
    }
    columns
}

/// Lists each backup's number of damaged replicas, and the one found last.
fn damaged(all: &[DamagedReplica]) -> Columns<3> {
    let mut by_backup: BTreeMap<ServerId, Vec<&DamagedReplica>> = BTreeMap::new();
    for replica in all {
        by_backup.entry(replica.backup).or_default().push(replica);
    }
    let mut columns = Columns::new([">on server", ">found", "last"]);
    for (backup, replicas) in by_backup {
        let last = replicas.last();
        let last = last.map(|last| format!("segment {} of server {}", last.segment, last.master));
        columns.row([backup.to_string(), replicas.len().to_string(), shown(last)]);
    }
    columns
}

fn summary(status: &ClusterStatus, availability: &Availability) -> String {
    let sum = total(masters(status));
    let mut text = format!(
        "{}, {} of keys and values; {} live of {} used of {}",
        plural::count(sum.objects, "object"),
        Size(sum.payload),
        Size(sum.live),
        Size(sum.used),
        Size(sum.memory)
    );
    let _ = write!(text, "; {}", overhead(&sum));
    if sum.under_replicated > 0 {
        let _ = write!(
            text,
            "; {} a copy",
            plural::count_with(sum.under_replicated, "segment lacks", "segments lack")
        );
    }
    let backups = status.servers.iter();
    let backups = backups.filter_map(|report| report.heartbeat.as_ref()?.backup);
    match backups.map(|stats| stats.damaged).sum::<u32>() {
        0 => {}
        count => drop(write!(
            text,
            "; {} found torn at the start",
            plural::count_with(count, "frame was", "frames were")
        )),
    }
    match availability.count(status, |state| state != TabletState::Normal) {
        0 => {}
        1 => text.push_str("; one tablet is not served"),
        count => drop(write!(text, "; {count} tablets are not served")),
    }
    match status.recoveries.len() {
        0 => text.push_str("; no recoveries under way"),
        1 => text.push_str("; one recovery under way"),
        count => drop(write!(text, "; {count} recoveries under way")),
    }
    text + "\n" + &cleaning(status, &sum)
}

/// The memory that cleaning has freed and could free, and the cost of cleaning.
fn cleaning(status: &ClusterStatus, sum: &MasterStats) -> String {
    let stats = sum.cleaning;
    let share = |bytes: u64| bytes as f64 / sum.used.max(1) as f64 * 100.0;
    let frames = status.servers.iter();
    let frames = frames.filter_map(|server| Some(server.heartbeat.as_ref()?.backup?.used));
    let mut text = format!(
        "{} free or reserved, {} reclaimable; tombstones take {:.1} %, results {:.1} %; \
         {} in use, and {} if the masters were full\n\
         Cleaned {} so far, copying {:.2} bytes for each byte written; writers waited {} ms",
        Size(sum.free()),
        Size(sum.reclaimable()),
        share(sum.tombstones),
        share(sum.results),
        plural::count(frames.sum::<u32>(), "frame"),
        frames_bound(status),
        Size(stats.emptied),
        write_cost(&stats),
        stats.waited_us / 1_000
    );
    if sum.rotten > 0 {
        let _ = write!(
            text,
            "; the memory of {} is corrupt, and is repaired from backups",
            plural::count(sum.rotten, "segment")
        );
    }
    text
}

/// Formats the overhead. The index has a minimum size, so its share per object would mislead.
pub(super) fn overhead(stats: &MasterStats) -> String {
    let index = format!("the index takes {}", Size(stats.index));
    let headers = stats.live.saturating_sub(stats.payload);
    match headers.checked_div(stats.objects) {
        Some(bytes) => format!("{index}, an object's header {bytes} bytes"),
        None => index,
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::{Ballot, PeerId};

    #[test]
    fn a_ballot_shows_its_generation_apart() {
        let peer = PeerId(2);
        let shown = [3, (1 << 32) + 1].map(|round| Ballot { round, peer }.to_string());
        assert_eq!(shown, ["3.2", "1.2 of generation 1"]);
    }
}
