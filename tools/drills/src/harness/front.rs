//! A front for Redis clients beside a drill's cluster.

use std::process::Stdio;

use ramkeep_cluster::watch::WAIT_TIMEOUT;
use ramkeep_cluster::{Announcement, UnexpectedExit};
use ramkeep_command_runtime::Failure;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;
use tokio::time::timeout;

use super::binary::DrillBinary;
use super::workload::ClusterAccess;

/// A running front. It is killed when this is dropped.
pub(crate) struct DrillFront {
    process: Child,
    announcement: Announcement,
    is_killed: bool,
}

impl DrillFront {
    /// Starts a front on a free port of loopback, and waits until it listens.
    pub(crate) async fn start(
        access: &ClusterAccess,
        has_fast_commits: bool,
    ) -> Result<Self, Failure> {
        let parent = std::process::id().to_string();
        let mut arguments = vec!["resp", "--listen", "127.0.0.1:0", "--parent", &parent];
        arguments.extend(has_fast_commits.then_some("--fast-commits"));
        let mut command = DrillBinary::OWN.command(access, &arguments)?;
        let mut process = command.stderr(Stdio::inherit()).spawn()?;
        let mut output = BufReader::new(process.stdout.as_mut().expect("it is piped"));
        let mut line = String::new();
        let read = timeout(WAIT_TIMEOUT, output.read_line(&mut line)).await;
        read.map_err(|_| Failure::new(format!("no front listens after {WAIT_TIMEOUT:?}")))??;
        let announcement = Announcement::parse(&line);
        let announcement = announcement.ok_or_else(|| Failure::new("the front did not start"))?;
        Ok(Self { process, announcement, is_killed: false })
    }

    /// The front's listen address.
    pub(crate) fn address(&self) -> &str {
        &self.announcement.address
    }

    /// Kills the front if it is running, and waits for its exit.
    pub(crate) async fn kill(&mut self) -> Result<(), Failure> {
        if self.process.try_wait()?.is_none() {
            self.is_killed = true;
            self.process.kill().await?;
        }
        Ok(())
    }
}

impl Drop for DrillFront {
    fn drop(&mut self) {
        if !self.is_killed
            && let Ok(Some(status)) = self.process.try_wait()
        {
            let process = format!("the front (pid {})", self.announcement.pid);
            UnexpectedExit { process, status }.record();
        }
    }
}
