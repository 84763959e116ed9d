//! The `ramkeep` binaries of a drill, and their commands against its cluster.

use std::fmt::{self, Display};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use ramkeep_cluster::{ClusterError, command};
use ramkeep_command_runtime::Failure;
use ramkeep_wire::version::LATEST_RELEASE;
use serde_json::Value;
use tokio::process::Command;
use tokio::time::timeout;

use crate::harness::workload::ClusterAccess;

/// Timeout for the `--version` probe of a binary.
const VERSION_TIMEOUT: Duration = Duration::from_secs(20);

/// The old binary of an upgrade or, without a path, the drill's own. Its commands come from
/// [`ramkeep_cluster::Binary`], but do not block the workload. Dropping one kills it.
#[derive(Clone, Debug)]
pub(crate) struct DrillBinary(Option<PathBuf>);

/// How a command with `--json` ended.
#[derive(Debug)]
pub(crate) enum CommandEnd {
    /// The command succeeded, and printed these lines.
    Printed(Vec<Value>),
    /// The command failed. `kind` is a name from `docs/errors.md`.
    Failed { kind: String, message: String },
}

impl Display for CommandEnd {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Printed(lines) => write!(f, "it printed {}", super::text::listed(lines)),
            Self::Failed { kind, message } => write!(f, "it failed with {kind}: {message}"),
        }
    }
}

impl DrillBinary {
    /// The binary that runs the drill.
    pub(crate) const OWN: Self = Self(None);

    /// The binary of `--from`, unless a cluster of it cannot be upgraded while it runs.
    pub(crate) async fn old(from: &Path) -> Result<Self, Failure> {
        let wrong =
            |why: &dyn Display| Failure::usage(format_args!("--from {}: {why}", from.display()));
        let path = std::fs::canonicalize(from).map_err(|error| wrong(&error))?;
        let old = Self(Some(path));
        let mut command = command(old.path())?;
        let output = match timeout(VERSION_TIMEOUT, command.arg("--version").output()).await {
            Ok(Ok(output)) => output,
            Ok(Err(error)) => return Err(wrong(&format_args!("it cannot be run: {error}"))),
            Err(_) => return Err(wrong(&"it does not end, so it is not a ramkeep binary")),
        };
        let Some(release) = parse_release(&String::from_utf8_lossy(&output.stdout)) else {
            return Err(wrong(&"it is not a ramkeep binary"));
        };
        if Some(release) < release_numbers(LATEST_RELEASE) {
            let release = release.map(|number| number.to_string()).join(".");
            return Err(wrong(&format_args!(
                "it is release {release}, and only {LATEST_RELEASE} or later can run in one cluster \
                 with this build; docs/upgrading.md says how to upgrade an older cluster"
            )));
        }
        Ok(old)
    }

    /// The file, unless it is the drill's own.
    pub(crate) fn path(&self) -> Option<&Path> {
        self.0.as_deref()
    }

    /// Builds a command with JSON output, and with a deadline long enough for a recovery.
    pub(crate) fn command(
        &self,
        access: &ClusterAccess,
        arguments: &[&str],
    ) -> Result<Command, Failure> {
        let mut command = command(self.path())?;
        command.args(arguments).arg("--json").args(access.flags()).stderr(Stdio::piped());
        Ok(command)
    }

    /// Runs a command against the cluster to its end.
    pub(crate) async fn run(
        &self,
        access: &ClusterAccess,
        arguments: &[&str],
    ) -> Result<CommandEnd, Failure> {
        let output = self.command(access, arguments)?.output().await;
        let cannot = |error| Failure::new(format_args!("cannot run the {self}: {error}"));
        Ok(CommandEnd::of(&output.map_err(cannot)?))
    }

    /// Runs a command that must succeed, and returns its last line of output.
    pub(crate) async fn json(
        &self,
        access: &ClusterAccess,
        arguments: &[&str],
    ) -> Result<Value, Failure> {
        match self.run(access, arguments).await? {
            CommandEnd::Printed(mut lines) => Ok(lines.pop().unwrap_or_default()),
            CommandEnd::Failed { message, .. } => Err(Failure::new(format_args!(
                "`{}` of the {self} failed: {message}",
                arguments.join(" ")
            ))),
        }
    }
}

/// The release that `ramkeep --version` has printed.
fn parse_release(printed: &str) -> Option<[u64; 3]> {
    release_numbers(printed.strip_prefix("ramkeep ")?.split([' ', '-', '\n']).next()?)
}

/// The numbers of a release such as `0.1.6`, which compare in the order of releases.
fn release_numbers(release: &str) -> Option<[u64; 3]> {
    let numbers: Option<Vec<u64>> = release.split('.').map(|number| number.parse().ok()).collect();
    numbers?.try_into().ok()
}

impl Display for DrillBinary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            Some(_) => "old binary",
            None => "new binary",
        })
    }
}

impl CommandEnd {
    /// Reads the output of a command. A line that is not JSON becomes a string.
    pub(crate) fn of(output: &Output) -> Self {
        if !output.status.success() {
            let ClusterError { kind, message } = ClusterError::of_command(output);
            return Self::Failed { kind: kind.unwrap_or_default(), message };
        }
        let json = |line: &str| serde_json::from_str(line).unwrap_or_else(|_| line.into());
        Self::Printed(String::from_utf8_lossy(&output.stdout).lines().map(json).collect())
    }
}
