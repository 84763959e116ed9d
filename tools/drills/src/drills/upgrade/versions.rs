//! Checks what depends on the cluster version: `upgrade status`, `upgrade finish`, and the
//! admission of an old server.
//!
//! # Invariants
//! 1. If the old binary has the newest version too, nothing must be refused.

use std::fmt::Display;
use std::process::Stdio;
use std::time::{Duration, Instant};

use ramkeep_cluster::Planned;
use ramkeep_cluster::watch::WAIT_TIMEOUT;
use ramkeep_command_runtime::Failure;
use serde_json::Value;

use crate::harness::binary::{CommandEnd, DrillBinary};
use crate::harness::counts::count_finding;
use crate::harness::report::{Report, facts};
use crate::harness::workload::ClusterAccess;

/// Delay between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The versions of the two binaries, and what was found.
pub(super) struct VersionChecks {
    access: ClusterAccess,
    /// The version of the cluster that the old binary made.
    old: u64,
    newest: u64,
    finishes_refused: u64,
    old_servers_refused: u64,
    /// Answers that broke a rule of upgrades.
    broken: u64,
}

impl VersionChecks {
    /// Asks the new cluster for its version.
    pub(super) async fn begin(access: &ClusterAccess) -> Result<Self, Failure> {
        let status = status(access).await?;
        let version = |name: &str| status[name].as_u64().unwrap_or_default();
        let old = version("cluster_version");
        let newest = version("newest_version");
        if old > newest {
            return Err(Failure::usage(format_args!(
                "--from has version {old} and this build only {newest}: run the drill with the \
                 newer binary"
            )));
        }
        Ok(Self {
            access: access.clone(),
            old,
            newest,
            finishes_refused: 0,
            old_servers_refused: 0,
            broken: 0,
        })
    }

    /// Whether there is a version to raise.
    pub(super) fn differ(&self) -> bool {
        self.old < self.newest
    }

    /// The versions, for the timeline.
    pub(super) fn describe(&self) -> String {
        let Self { old, newest, .. } = self;
        if self.differ() {
            format!("the cluster has version {old}, this build {newest}")
        } else {
            format!("both binaries have version {old}: nothing will be refused")
        }
    }

    /// Checks a cluster before `finish`, while `old_processes` processes run the old binary.
    pub(super) async fn check_unfinished(&mut self, old_processes: usize) -> Result<(), Failure> {
        if !self.differ() {
            return self.check_finished().await;
        }
        if old_processes > 0 {
            match DrillBinary::OWN.run(&self.access, &["upgrade", "finish"]).await? {
                CommandEnd::Failed { message, .. } if message.contains("is upgraded") => {
                    self.finishes_refused += 1;
                }
                end => self.find(format_args!("`finish` beside an old process: {end}")),
            }
        }
        let status = status(&self.access).await?;
        let is_early = old_processes > 0 && status["can_finish"] != false;
        if status["cluster_version"] != self.old || status["finished"] != false || is_early {
            self.find(format_args!("with {old_processes} old processes: {status}"));
        }
        Ok(())
    }

    /// Runs `upgrade finish` when `upgrade status` allows it.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        let began = Instant::now();
        while self.differ()
            && status(&self.access).await?["can_finish"] != true
            && began.elapsed() < WAIT_TIMEOUT
        {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let finished = DrillBinary::OWN.json(&self.access, &["upgrade", "finish"]).await?;
        if finished["cluster_version"] != self.newest {
            self.find(format_args!("`finish` printed {finished}"));
        }
        self.check_finished().await
    }

    /// Checks a cluster that has the newest version.
    pub(super) async fn check_finished(&mut self) -> Result<(), Failure> {
        let status = status(&self.access).await?;
        if status["cluster_version"] != self.newest || status["finished"] != true {
            self.find(format_args!("after `finish`: {status}"));
        }
        Ok(())
    }

    /// Starts a server that must end with a reason that names the upgrade. Returns that reason.
    pub(super) async fn check_refused(&mut self, server: &Planned) -> Result<String, Failure> {
        let mut command = server.command()?;
        let ended = tokio::time::timeout(WAIT_TIMEOUT, command.stderr(Stdio::piped()).output());
        let Ok(output) = ended.await else {
            self.find("an old server runs after `finish`");
            return Ok("nothing".to_owned());
        };
        // A child prints the failure in place of its announcement.
        let said: Value = serde_json::from_slice(&output?.stdout).unwrap_or_default();
        let message = said["message"].as_str().unwrap_or("nothing");
        if message.contains(&format!("version {}", self.newest)) {
            self.old_servers_refused += 1;
        } else {
            self.find(format_args!("an old server ended with {said}"));
        }
        Ok(message.to_owned())
    }

    /// Adds the counts to a report.
    pub(super) fn report(&self, report: &mut Report) {
        report.add(facts! {
            from_version: self.old,
            to_version: self.newest,
            finishes_refused: self.finishes_refused,
            old_servers_refused: self.old_servers_refused,
        });
        report.check(facts! { version_rules_broken: self.broken });
    }

    fn find(&mut self, what: impl Display) {
        count_finding(&mut self.broken, "version", what);
    }
}

async fn status(access: &ClusterAccess) -> Result<Value, Failure> {
    DrillBinary::OWN.json(access, &["upgrade", "status"]).await
}
