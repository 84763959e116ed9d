//! Checks whether all data is served, and its replicas are placed correctly.

use ramkeep_wire::ListVersion;
use ramkeep_wire::coordinator::{ClusterStatus, ServerReport, ServerState, TabletState};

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
        let text = "there is one copy of the data, which a crash loses";
        let remedy = "for data that matters, make a cluster with --replicas 2";
        found.push(Finding::new(Concern::SingleCopy, Warning, text).remedy(remedy));
    }
    recoveries(status, found);
    tablets(status, found);
    servers(status, evidence, found);
    segments(status, found);
    if let Some(all) = evidence.domains {
        domains(all, has_master(status), found);
    }
}

fn server_count(status: &ClusterStatus, expected: Option<usize>) -> Option<Finding> {
    let up = up_servers(status).count();
    let text = match expected? {
        expected if up < expected => format!("{up} of {expected} servers are up"),
        expected if up > expected => format!("{up} servers are up, not {expected}"),
        _ => return None,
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
        "wait for those that are joining, and start the backups that they lack"
    } else if is_none_up {
        "start some"
    } else {
        "start a server without --no-master"
    };
    let text = if is_none_up { "no server is up" } else { "no master is up" };
    Some(Finding::new(Concern::NoMaster, Problem, text).remedy(remedy))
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
            Finding::new(Concern::Recovery, Warning, text).remedy("wait for it")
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
    for report in status.servers.iter().filter_map(|server| server.heartbeat.as_ref()) {
        let id = report.server;
        let stats = report.master.unwrap_or_default();
        if stats.under_replicated > 0 {
            let text = format!("{} segments of server {id} lack a copy", stats.under_replicated);
            found.push(
                Finding::new(Concern::LackingCopies, Warning, text)
                    .remedy("if that stays, add servers")
                    .risk(format!("Segments that lack a copy: {}.", sum.under_replicated)),
            );
        }
        if stats.rotten > 0 {
            let text =
                format!("{} segments of server {id} are corrupt in its memory", stats.rotten);
            found.push(
                Finding::new(Concern::CorruptMemory, Problem, text)
                    .remedy("check that machine's RAM")
                    .of_server(id)
                    .risk(format!("Segments with corrupt memory: {}.", sum.rotten)),
            );
        }
    }
}

fn domains(domains: &Domains, has_master: bool, found: &mut Vec<Finding>) {
    if domains.servers.is_empty() {
        return;
    }
    let promise = domains.promise;
    // Where servers are missing, no spreading of the others makes up for them.
    let replicas = promise.possible.servers;
    if has_master && promise.possible.domains < replicas {
        let text = format!(
            "the data survives the loss of {} failure domains, where its copies would allow \
             {replicas}",
            promise.survived.domains
        );
        let remedy = format!(
            "spread the servers over {} machines, or name what fails together with --domain",
            replicas + 1
        );
        let concern =
            if promise.possible.domains == 0 { Concern::SingleDomain } else { Concern::FewDomains };
        found.push(Finding::new(concern, Warning, text).remedy(&remedy));
    }
    if let Some(why) = promise.shortfall {
        let text = format!(
            "the data survives the loss of {} servers or {} failure domains, because {why}",
            promise.survived.servers, promise.survived.domains
        );
        let risk = format!("{}, because {why}.", domains.sentence());
        let is_in_one = matches!(why, Shortfall::SharedDomain(_)) && promise.survived.domains == 0;
        let concern = if is_in_one { Concern::CopiesInOneDomain } else { Concern::MisplacedCopies };
        found.push(Finding::new(concern, Warning, text).risk(risk));
    }
}
