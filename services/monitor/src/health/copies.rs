//! Checks whether all data is served, and its replicas are placed correctly.

use ramkeep_wire::coordinator::{
    ClusterStatus, ServerReport, ServerState, ShortageKind, TabletState,
};
use ramkeep_wire::{ListVersion, plural};

use super::evidence::Evidence;
use super::finding::Severity::{Detail, Problem, Warning};
use super::finding::{Concern, Finding};
use crate::Process;
use crate::adoptions::Adoption;
use crate::domains::Domains;
use crate::figures::{masters, total, up_servers};
use crate::promise::Shortfall;

/// The newest server list that any server has reported.
pub fn newest_list(status: &ClusterStatus) -> ListVersion {
    let lists = status.servers.iter().filter_map(|server| Some(server.heartbeat.as_ref()?.list));
    lists.max().unwrap_or_default()
}

/// Counts the segments that lack a copy. `None` until each server that is up has reported `list`.
pub fn lacking_segments(status: &ClusterStatus, list: ListVersion) -> Option<u32> {
    let lacking = |server: &ServerReport| {
        let report = server.heartbeat.as_ref().filter(|report| report.list >= list)?;
        Some(report.master.map_or(0, |master| master.under_replicated))
    };
    up_servers(status).map(lacking).sum()
}

pub(super) fn check(status: &ClusterStatus, evidence: &Evidence<'_>, found: &mut Vec<Finding>) {
    found.extend(server_count(status, evidence.expected.servers));
    found.extend(no_master(status, evidence.expected.servers));
    if status.settings.replicas == 0 {
        let text = "the cluster has --replicas 0, so a crash loses the data of its server";
        let remedy = "for data that matters, make a cluster with --replicas 2";
        found.push(Finding::new(Concern::SingleCopy, Warning, text).remedy(remedy));
    }
    recoveries(status, found);
    tablets(status, found);
    servers(status, evidence, found);
    segments(status, found);
    if let Some(all) = evidence.domains {
        domains(all, status, found);
    }
}

fn server_count(status: &ClusterStatus, expected: Option<usize>) -> Option<Finding> {
    let up = up_servers(status).count();
    let expected = expected.filter(|expected| *expected != up)?;
    let text = match up < expected {
        true => format!("{up} of {} up", plural::count_with(expected, "server is", "servers are")),
        false => {
            format!("{} up, not {expected}", plural::count_with(up, "server is", "servers are"))
        }
    };
    Some(Finding::new(Concern::ServerCount, Warning, text))
}

fn has_master(status: &ClusterStatus) -> bool {
    up_servers(status).any(|server| server.entry.roles.master)
}

fn no_master(status: &ClusterStatus, expected: Option<usize>) -> Option<Finding> {
    let is_none_up = up_servers(status).next().is_none();
    // A caller that expects a number of servers has a finding on that number.
    if has_master(status) || (is_none_up && expected.is_some()) {
        return None;
    }
    let entries = || status.servers.iter().map(|server| &server.entry);
    let remedy = if entries().any(|it| it.roles.master && it.state == ServerState::Joining) {
        "wait for the servers that are joining, and start the backups that they lack"
    } else if is_none_up {
        "start the servers"
    } else {
        "start a server without --no-master"
    };
    let text = if is_none_up { "no server is up" } else { "no master is up" };
    let finding = Finding::new(Concern::NoMaster, Problem, text).remedy(remedy);
    Some(if is_none_up { finding.effect(text) } else { finding })
}

fn recoveries(status: &ClusterStatus, found: &mut Vec<Finding>) {
    for recovery in &status.recoveries {
        let id = recovery.master;
        let finding = if recovery.stuck {
            let text = format!("the recovery of server {id} is stuck");
            Finding::new(Concern::StuckRecovery, Problem, text)
                .remedy("`ramkeep status` says what it needs")
        } else {
            let text = format!("the recovery of server {id} is under way");
            Finding::new(Concern::Recovery, Warning, text).remedy("wait until it ends")
        };
        let risk = format!("The data of server {id} is not served until it is recovered.");
        found.push(finding.risk(risk));
    }
}

fn tablets(status: &ClusterStatus, found: &mut Vec<Finding>) {
    use TabletState::{Assigning, Down, Dropping, Recovering};
    if status.count_tablets(|state| matches!(state, Down | Recovering)) > 0 {
        found.push(Finding::new(Concern::TabletsDown, Detail, "tablets are down"));
    }
    if status.count_tablets(|state| matches!(state, Assigning | Dropping)) > 0 {
        let text = "tablets are being assigned or dropped";
        found.push(Finding::new(Concern::TabletsChanging, Detail, text));
    }
}

/// Finds the servers whose reports cannot be relied on yet.
fn servers(status: &ClusterStatus, evidence: &Evidence<'_>, found: &mut Vec<Finding>) {
    use Concern::{UnconfirmedServer, UnsettledServer};
    let expected = evidence.expected;
    let newest = newest_list(status);
    let adoptions = Adoption::all(status, None, evidence.processes);
    for server in &status.servers {
        let id = server.entry.server;
        let list = server.heartbeat.as_ref().map(|report| report.list);
        let is_recovering = status.recoveries.iter().any(|recovery| recovery.master == id);
        let refuses =
            |process: &Process| process.refuses && process.role == "server" && process.id == id.0;
        let is_unresponsive = !evidence.processes.iter().any(refuses)
            && evidence.answers.is_some_and(|all| all.iter().all(|answer| answer.server != id));
        let (concern, what) = match server.entry.state {
            ServerState::Crashed if server.entry.recovered || is_recovering => continue,
            ServerState::Crashed if adoptions.iter().any(|adoption| adoption.master == id) => {
                continue;
            }
            ServerState::Crashed => (UnsettledServer, "is not recovered yet"),
            ServerState::Joining
                if evidence.failures.is_some_and(|all| all.probation.contains(&id)) =>
            {
                continue;
            }
            ServerState::Joining => (UnconfirmedServer, "is joining"),
            ServerState::Up if expected.stopped.contains(&id) => {
                (UnsettledServer, "is not declared crashed yet")
            }
            ServerState::Up if is_unresponsive || list < Some(expected.list) => {
                (UnconfirmedServer, "has not reported yet")
            }
            ServerState::Up if list < Some(newest) => (UnsettledServer, "has an old server list"),
            ServerState::Up => continue,
        };
        found.push(Finding::new(concern, Detail, format!("server {id} {what}")));
    }
}

fn segments(status: &ClusterStatus, found: &mut Vec<Finding>) {
    let sum = total(masters(status));
    let lacks_servers = found.iter().any(|finding| finding.effect.is_some())
        || status.shortages.iter().any(|it| it.is_now && it.kind == ShortageKind::Backups);
    let all_lacking = plural::count_with(sum.under_replicated, "segment lacks", "segments lack");
    for report in status.servers.iter().filter_map(|server| server.heartbeat.as_ref()) {
        let id = report.server;
        let stats = report.master.unwrap_or_default();
        if stats.under_replicated > 0 {
            let verb = if stats.under_replicated == 1 { "lacks" } else { "lack" };
            let segments = plural::count(stats.under_replicated, "segment");
            let text = format!("{segments} of server {id} {verb} a copy");
            let finding = Finding::new(Concern::LackingCopies, Warning, text)
                .remedy("if that lasts, add a server")
                .risk(format!("Segments that lack a copy: {}.", sum.under_replicated));
            // With enough servers, a repair is under way, or something else than a dead server blocks it.
            let effect = lacks_servers.then(|| format!("{all_lacking} a copy"));
            found.push(Finding { effect, ..finding });
        }
        if stats.rotten > 0 {
            let text = format!(
                "server {id} has {} in its memory",
                plural::count(stats.rotten, "corrupt segment")
            );
            found.push(
                Finding::new(Concern::CorruptMemory, Problem, text)
                    .remedy("check that machine's RAM")
                    .of_server(id)
                    .risk(format!("Segments with corrupt memory: {}.", sum.rotten)),
            );
        }
    }
}

fn domains(domains: &Domains, status: &ClusterStatus, found: &mut Vec<Finding>) {
    if domains.servers.is_empty() {
        return;
    }
    let promise = domains.promise;
    // Compare with the servers that are up, because more domains cannot make up for a missing server.
    let replicas = promise.possible.servers;
    if has_master(status) && promise.possible.domains < replicas {
        let (concern, text) = match promise.possible.domains {
            0 => (
                Concern::SingleDomain,
                "all backups are in one failure domain, so the data does not survive its loss"
                    .to_owned(),
            ),
            _ => (
                Concern::FewDomains,
                format!(
                    "there are fewer failure domains than copies, so the data survives the loss of \
                     {} instead of {replicas}",
                    plural::count(promise.survived.domains, "domain")
                ),
            ),
        };
        let remedy = format!(
            "spread the servers over {} machines, or name their failure domains with --domain",
            status.settings.replicas + 1
        );
        found.push(Finding::new(concern, Warning, text).remedy(&remedy));
    }
    if let Some(why) = promise.shortfall {
        let text = format!(
            "the data survives the loss of {} or {}, because {why}",
            plural::count(promise.survived.servers, "server"),
            plural::count(promise.survived.domains, "failure domain")
        );
        let risk = format!("{}, because {why}.", domains.sentence());
        let is_in_one = matches!(why, Shortfall::SharedDomain(_)) && promise.survived.domains == 0;
        let concern = if is_in_one { Concern::CopiesInOneDomain } else { Concern::MisplacedCopies };
        let repeats: &[Concern] = match why {
            Shortfall::Recovery(_) => &[Concern::Recovery, Concern::StuckRecovery],
            Shortfall::Adoption(_) => &[Concern::Adoption],
            Shortfall::Replicas(_) => &[Concern::LackingCopies],
            Shortfall::Disk(_) => &[Concern::BadDisk],
            Shortfall::Unreported(_) | Shortfall::SharedDomain(_) => &[],
        };
        found.push(Finding::new(concern, Warning, text).risk(risk).repeating(repeats));
    }
}
