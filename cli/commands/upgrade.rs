//! `ramkeep upgrade`: shows the versions of a cluster and its processes, and raises the cluster's.

use std::time::{Duration, Instant};

use clap::Subcommand;
use ramkeep_command_runtime::connect::LEADER_SEARCH_TIMEOUT;
use ramkeep_command_runtime::coordinators::refusal;
use ramkeep_command_runtime::output::printable;
use ramkeep_command_runtime::survey::survey;
use ramkeep_command_runtime::{
    Columns, ConnectArgs, CoordinatorClient, Failure, FailureKind, Printer,
};
use ramkeep_monitor::Process;
use ramkeep_wire::coordinator::{Answer, ClusterStatus, Refused, Request, ServerState};
use ramkeep_wire::{ProtocolVersion, ServerId};
use serde_json::{Value, json};

/// Timeout for a process to report its version.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before a retry, because a new leader may not have reports from all processes yet.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The version that this program upgrades a cluster to.
const TARGET: ProtocolVersion = ProtocolVersion::NEWEST;

/// The steps of an upgrade.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum UpgradeArgs {
    /// Show the version of the cluster and of each process, and what to do next
    Status(ConnectArgs),
    /// Raise the cluster's version to that of this program; there is no way back
    ///
    /// Every coordinator and server must run this version or a newer one, and no recovery may be
    /// under way. Afterwards the new operations work, and an older coordinator or server cannot
    /// start. Older clients keep working.
    Finish(ConnectArgs),
}

pub(crate) async fn run(args: &UpgradeArgs, output: Printer) -> Result<(), Failure> {
    let (UpgradeArgs::Status(connect) | UpgradeArgs::Finish(connect)) = args;
    let coordinators = CoordinatorClient::of(connect)?;
    let status = coordinators.status().await?;
    let versions = Versions {
        cluster: coordinators.cluster_version(),
        unrecovered: unrecovered(&status),
        processes: survey(&status, &connect.credentials.identity()?, SURVEY_TIMEOUT).await,
    };
    match args {
        UpgradeArgs::Status(_) => Ok(output.line(versions.text(), &versions.json())?),
        UpgradeArgs::Finish(_) => finish(&coordinators, &versions, output).await,
    }
}

async fn finish(
    coordinators: &CoordinatorClient,
    versions: &Versions,
    output: Printer,
) -> Result<(), Failure> {
    if versions.cluster < TARGET {
        // The leader's own check is not enough: an older leader could not read the request, and no
        // leader counts a server that has stopped.
        let obstacles = versions.obstacles();
        if !obstacles.is_empty() {
            return Err(not_upgraded(&Refused::NotUpgraded(obstacles.join(", "))));
        }
        raise(coordinators).await?;
    }
    let version = versions.cluster.max(TARGET);
    let text = format!("the cluster is at version {version}");
    Ok(output.line(text, &json!({ "cluster_version": version.0 }))?)
}

async fn raise(coordinators: &CoordinatorClient) -> Result<(), Failure> {
    let begin = Instant::now();
    loop {
        let answered = coordinators.answer(&Request::RaiseVersion(TARGET)).await;
        let unsure =
            "the cluster may still raise its version: downgrade no process, and run this again";
        match answered.map_err(|failure| failure.because(unsure))?.answer {
            Answer::Noted => return Ok(()),
            Answer::Refused(Refused::NotUpgraded(_)) if begin.elapsed() < LEADER_SEARCH_TIMEOUT => {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Answer::Refused(why @ Refused::NotUpgraded(_)) => return Err(not_upgraded(&why)),
            Answer::Refused(why) => return Err(refusal(&why)),
            other => return Err(Failure::unexpected(&other)),
        }
    }
}

fn not_upgraded(why: &Refused) -> Failure {
    FailureKind::Other.with_message(format_args!(
        "{why}; nothing was changed. Start each with version {TARGET}, or replace a coordinator that \
         is lost, and wait until `ramkeep status` shows no recovery"
    ))
}

/// The crashed servers whose replicas are still needed.
fn unrecovered(status: &ClusterStatus) -> Vec<ServerId> {
    let entries = status.servers.iter().map(|report| &report.entry);
    let waiting = entries.filter(|entry| entry.state == ServerState::Crashed && !entry.recovered);
    waiting.map(|entry| entry.server).collect()
}

struct Versions {
    cluster: ProtocolVersion,
    processes: Vec<Process>,
    unrecovered: Vec<ServerId>,
}

impl Versions {
    fn has_old(&self) -> bool {
        let mut versions = self.processes.iter().filter_map(|process| process.version);
        versions.any(|version| version < TARGET)
    }

    /// Lists the processes that block raising the version, each with the reason.
    fn obstacles(&self) -> Vec<String> {
        let processes = self.processes.iter();
        let behind = processes.filter_map(|process| match process.version {
            None => Some(format!("{process} does not answer")),
            Some(version) => {
                (version < TARGET).then(|| format!("{process} speaks version {version}"))
            }
        });
        let crashed = self.unrecovered.iter();
        let crashed = crashed.map(|id| format!("server {id} is down and not recovered"));
        behind.chain(crashed).collect()
    }

    fn can_finish(&self) -> bool {
        self.obstacles().is_empty()
    }

    fn next_step(&self) -> String {
        let newest = self.processes.iter().filter_map(|process| process.version).max();
        match newest {
            Some(newest) if newest > TARGET.max(self.cluster) => format!(
                "some processes speak version {newest}: finish the upgrade with their ramkeep"
            ),
            _ if self.cluster >= TARGET => "the upgrade is finished".to_owned(),
            _ if self.can_finish() => format!(
                "every process speaks version {TARGET}: `ramkeep upgrade finish` raises the \
                 cluster to it, after which you cannot downgrade"
            ),
            _ if self.has_old() => format!(
                "start the older processes with version {TARGET}, one at a time; going back works \
                 until `ramkeep upgrade finish`"
            ),
            _ => format!("{}: see `ramkeep status`", self.obstacles().join(", ")),
        }
    }

    fn text(&self) -> String {
        let mut table = Columns::new(["process", "address", "version"]);
        for process in &self.processes {
            let version = process.version.map(|version| version.to_string());
            table.row([
                process.to_string(),
                printable(&process.address).to_string(),
                version.unwrap_or_else(|| "no answer".to_owned()),
            ]);
        }
        let cluster = self.cluster;
        let next = self.next_step();
        format!("cluster version {cluster}; this program speaks version {TARGET}\n{table}{next}")
    }

    fn json(&self) -> Value {
        let processes = self.processes.iter().map(|process| {
            json!({
                "role": process.role,
                "id": process.id,
                "address": process.address,
                "version": process.version.map(|version| version.0),
            })
        });
        json!({
            "cluster_version": self.cluster.0,
            "newest_version": TARGET.0,
            "finished": self.cluster >= TARGET,
            "can_finish": self.can_finish(),
            "processes": processes.collect::<Value>(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_is_old_silent_or_unrecovered_is_named_and_prevents_the_raise() {
        let server = |version| Process {
            refuses: false,
            role: "server",
            id: 1,
            address: String::new(),
            version,
            report: None,
        };
        let too_old = format!("server 1 speaks version {}", ProtocolVersion::OLDEST);
        for (version, unrecovered, obstacle) in [
            (Some(TARGET), vec![], ""),
            (Some(ProtocolVersion::OLDEST), vec![], &too_old),
            (None, vec![], "server 1 does not answer"),
            (Some(TARGET), vec![ServerId(2)], "server 2 is down and not recovered"),
        ] {
            let versions = Versions {
                cluster: ProtocolVersion::OLDEST,
                processes: vec![server(version)],
                unrecovered,
            };
            assert_eq!(versions.obstacles().concat(), obstacle);
            assert_eq!(versions.json()["can_finish"], obstacle.is_empty());
            assert_eq!(versions.text().contains("every process"), obstacle.is_empty());
        }
    }
}
