//! Checks the masters' memory for shortages, imbalance and waste.

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{ClusterStatus, MasterStats, ShortageKind, TabletState};
use ramkeep_wire::indexes::BY_KEY;
use ramkeep_wire::limits::{MIN_SEGMENT_SIZE, SEGMENT_SIZE};
use ramkeep_wire::moves::{Balancing, MovesReport};
use ramkeep_wire::ram::{is_worth_other_segments, usable_memory};

use super::evidence::{Evidence, RestoreLeftover};
use super::finding::Severity::{Note, Problem, Warning};
use super::finding::{Concern, Finding};
use super::thresholds::NEARLY_FULL_DIVISOR;
use crate::Process;
use crate::figures::{self, size_text, up_servers};
use crate::indexes::{WaitingIndexes, name_of};

/// The findings that say that masters which are up refuse requests.
const OUTAGES: &[Concern] = &[Concern::ReadOnly, Concern::Unserved];

/// Whether a master has little capacity left for its clients.
pub(crate) fn is_nearly_full(server: ServerId, stats: MasterStats, processes: &[Process]) -> bool {
    // `room` is the capacity for recoveries. Clients cannot use the memory of sorted indexes.
    let own = processes.iter().filter(|process| process.id == server.0);
    let sorted: u64 = own.filter_map(Process::traffic).map(|traffic| traffic.indexes.bytes).sum();
    stats.room.saturating_sub(sorted) < stats.live.saturating_add(stats.room) / NEARLY_FULL_DIVISOR
}

/// Whether the cluster has too few servers to lose one, however much room they have.
pub(super) fn is_small(status: &ClusterStatus) -> bool {
    let masters = up_servers(status).filter(|server| server.entry.roles.master).count();
    let lacks_backups = status.shortages.iter().any(|short| short.kind == ShortageKind::Backups);
    masters < 2 || lacks_backups
}

pub(super) fn masters(status: &ClusterStatus, evidence: &Evidence<'_>, found: &mut Vec<Finding>) {
    let processes = evidence.processes;
    let after_crash =
        if is_small(status) { Concern::ShortageByDesign } else { Concern::ShortageAfterCrash };
    for shortage in &status.shortages {
        let finding = if shortage.is_now {
            Finding::new(Concern::Shortage, Problem, &shortage.text)
        } else {
            Finding::new(after_crash, Warning, &shortage.text)
        };
        let finding = finding.risk(format!("Short: {}.", shortage.text));
        found.push(match (shortage.kind, shortage.is_now) {
            (ShortageKind::Backups, true) => {
                finding.effect("the masters have too few backups for their logs").repeating(OUTAGES)
            }
            // The finding on the dead server says which server to start.
            (ShortageKind::Backups, false) => {
                finding.repeating(&[Concern::DeadServer, Concern::ReadOnly, Concern::Unserved])
            }
            (_, true) => finding,
            // What a further crash would cause can wait until the present outage is over.
            (_, false) => finding.repeating(OUTAGES),
        });
    }
    for server in up_servers(status) {
        let Some(stats) = server.heartbeat.as_ref().and_then(|report| report.master) else {
            continue;
        };
        if is_nearly_full(server.entry.server, stats, processes) {
            let text = format!("server {} is nearly full", server.entry.server);
            let remedy = "add servers, or remove data";
            found.push(Finding::new(Concern::NearlyFull, Warning, text).remedy(remedy));
        }
    }
}

/// Names a better segment size. Only a new cluster can have another, so the advice ends with the first object.
pub(super) fn segment_size(status: &ClusterStatus) -> Option<Finding> {
    // No master counts the objects of a tablet that is down.
    let may_have_objects = figures::masters(status).any(|stats| stats.objects > 0)
        || status.count_tablets(|state| state != TabletState::Normal) > 0;
    let usable = |size| -> u64 {
        figures::masters(status).map(|stats| usable_memory(stats.memory, size)).sum()
    };
    let present = u64::from(status.settings.segment_size);
    let sizes = (MIN_SEGMENT_SIZE.ilog2()..=SEGMENT_SIZE.ilog2()).map(|power| 1 << power);
    let best = sizes.max_by_key(|size| usable(*size))?;
    let gain = usable(best).saturating_sub(usable(present));
    if may_have_objects || !is_worth_other_segments(usable(present), usable(best)) {
        return None;
    }
    let [present, best, gain] = [present, best, gain].map(size_text);
    let text =
        format!("with segments of {best} instead of {present}, the servers would hold {gain} more");
    let remedy = format!(
        "while the cluster is empty, start it anew with empty directories, and give the \
         coordinators `--segment-size {best}`"
    );
    Some(Finding::new(Concern::SegmentSize, Note, text).remedy(&remedy))
}

pub(super) fn indexes(evidence: &Evidence<'_>, found: &mut Vec<Finding>) {
    for ((id, name), servers) in WaitingIndexes::of(evidence.processes).0 {
        let table =
            name_of(id, evidence.tables).map_or_else(|| format!("#{}", id.0), str::to_owned);
        let (what, alternative) = match name.as_str() {
            BY_KEY => ("the order".to_owned(), "drop an index"),
            name => (format!("index {name}"), "drop it"),
        };
        let noun = if servers.len() == 1 { "server" } else { "servers" };
        let servers = Vec::from_iter(servers.iter().map(u64::to_string)).join(", ");
        let text = format!(
            "{what} of table {table} waits for memory on {noun} {servers}, and answers nothing \
             meanwhile"
        );
        let remedy = format!("add a server, remove objects, or {alternative}");
        found.push(Finding::new(Concern::WaitingIndex, Warning, text).remedy(&remedy));
    }
}

pub(super) fn balance(moves: &MovesReport) -> Option<Finding> {
    let (text, remedy) = match moves.obstacle.as_deref() {
        Some(obstacle) => (obstacle, "see `ramkeep balance status`"),
        None if moves.is_even => return None,
        None if moves.balancing == Balancing::Off => {
            ("the masters are uneven, and balancing is off", "run `ramkeep balance on`")
        }
        None => ("the masters are uneven, and data is moving", "wait until the moves end"),
    };
    // Balancing waits for recoveries and adoptions, which have findings of their own.
    let repeats = &[Concern::Recovery, Concern::StuckRecovery, Concern::Adoption];
    Some(Finding::new(Concern::Imbalance, Warning, text).remedy(remedy).repeating(repeats))
}

pub(super) fn leftover(table: &RestoreLeftover) -> Finding {
    let RestoreLeftover { name, target, .. } = table;
    if table.is_replaced {
        let text = format!(
            "table {name} is the old table {target} that a restore has replaced, and programs that \
             had it open still write to it"
        );
        let remedy = "copy what you need of it, and remove it with `ramkeep table drop`";
        return Finding::new(Concern::Leftover, Problem, text).remedy(remedy);
    }
    let text = format!("table {name} belongs to an unfinished restore of table {target}");
    let remedy =
        "unless that restore still runs, repeat it, or free the memory with `ramkeep table drop`";
    Finding::new(Concern::Leftover, Warning, text).remedy(remedy)
}
