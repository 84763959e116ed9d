//! Checks what depends on the cluster version: `upgrade status`, `upgrade finish`, a new operation,
//! and the admission of an old server.
//!
//! # Invariants
//! 1. The new operation uses one client from the start of the drill to its end.
//! 2. If the old binary has the newest version too, nothing must be refused.

use std::fmt::Display;
use std::process::Stdio;
use std::time::{Duration, Instant};

use ramkeep_client::{Error, Table};
use ramkeep_cluster::Planned;
use ramkeep_cluster::watch::WAIT_TIMEOUT;
use ramkeep_command_runtime::Failure;
use ramkeep_wire::ProtocolVersion;
use serde_json::Value;

use crate::harness::binary::{CommandEnd, DrillBinary};
use crate::harness::counts::{count_finding, ms};
use crate::harness::report::{Report, facts};
use crate::harness::text::listed;
use crate::harness::workload::ClusterAccess;

const TABLE: &str = "new operations";
const COUNTER: &str = "counter";
/// A time to live that outlasts the drill.
const LONG_TTL: Duration = Duration::from_secs(100 * 3_600);
/// Timeout for a connected client to learn the new cluster version.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The versions of the two binaries, and what was found.
pub(super) struct VersionChecks {
    access: ClusterAccess,
    table: Table,
    /// The version of the cluster that the old binary made.
    old: u64,
    newest: u64,
    /// Increments that were acknowledged.
    sum: i64,
    finishes_refused: u64,
    operations_refused: u64,
    old_servers_refused: u64,
    /// From the end of `finish` until the connected client could use the new operation.
    propagation_time: Duration,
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
        let client = access.connect_for_recovery().await?;
        Ok(Self {
            access: access.clone(),
            table: client.create_spread_table(TABLE).await?,
            old,
            newest,
            sum: 0,
            finishes_refused: 0,
            operations_refused: 0,
            old_servers_refused: 0,
            propagation_time: Duration::ZERO,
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
        let is_known = self.old >= u64::from(ProtocolVersion::V13.0);
        match self.increment().await {
            Ok(sum) if is_known && sum == self.sum => {}
            Err(Error::NeedsUpgrade { .. }) if !is_known => self.operations_refused += 1,
            Ok(sum) => self.find(format_args!("an increment before `finish` returns {sum}")),
            Err(error) => self.find(format_args!("an increment before `finish`: {error}")),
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
        let began = Instant::now();
        while let Err(Error::NeedsUpgrade { .. }) = self.increment().await
            && began.elapsed() < PROPAGATION_TIMEOUT
        {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        self.propagation_time = began.elapsed();
        self.check_finished().await
    }

    /// Checks a cluster that has the newest version.
    pub(super) async fn check_finished(&mut self) -> Result<(), Failure> {
        let status = status(&self.access).await?;
        if status["cluster_version"] != self.newest || status["finished"] != true {
            self.find(format_args!("after `finish`: {status}"));
        }
        let counted = self.increment().await;
        let found = self.table.read(COUNTER).await?;
        let is_right = found
            .as_ref()
            .is_some_and(|object| object.counter() == Some(self.sum) && object.ttl.is_some());
        if counted != Ok(self.sum) || !is_right {
            let sum = self.sum;
            let counted = counted.map_or_else(|error| error.to_string(), |sum| sum.to_string());
            let found = listed(found.filter(|one| one.ttl.is_some()).and_then(|one| one.counter()));
            self.find(format_args!("increment {sum}: {counted}; the expiring counter is {found}"));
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
            new_operations_refused: self.operations_refused,
            old_servers_refused: self.old_servers_refused,
            raise_heard_ms: ms(self.propagation_time),
        });
        report.check(facts! { version_rules_broken: self.broken });
    }

    /// An operation that needs version 13.
    async fn increment(&mut self) -> Result<i64, Error> {
        let sum = self.table.increment_for(COUNTER, 1, LONG_TTL).await?;
        self.sum += 1;
        Ok(sum)
    }

    fn find(&mut self, what: impl Display) {
        count_finding(&mut self.broken, "version", what);
    }
}

async fn status(access: &ClusterAccess) -> Result<Value, Failure> {
    DrillBinary::OWN.json(access, &["upgrade", "status"]).await
}
