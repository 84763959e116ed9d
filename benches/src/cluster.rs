//! A Ramkeep cluster of real processes, as `ramkeep up` starts it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde::Deserialize;
use serde_json::Value;

use crate::BenchResult;
use crate::process::{Child, Cores, find};

/// A line of `ramkeep up --json`.
#[derive(Debug, Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
enum UpLine {
    Process { role: String, pid: u32 },
    Ready { coordinators: Vec<SocketAddr> },
}

/// A running cluster, gone when it is dropped.
pub struct BenchCluster {
    up: Child,
    processes: Vec<(String, u32)>,
    /// Where its coordinators listen.
    pub coordinators: Vec<SocketAddr>,
}

impl BenchCluster {
    /// Starts `ramkeep up` with these flags, and waits until the cluster is ready.
    ///
    /// # Errors
    /// If there is no such program, or it ends before that.
    pub fn start(cores: Cores, flags: &str) -> BenchResult<Self> {
        let up = format!("up --json --port 0 {flags}");
        let mut cluster = Self {
            up: Child::start(cores, &program()?, &up)?,
            processes: Vec::new(),
            coordinators: Vec::new(),
        };
        while cluster.coordinators.is_empty() {
            match serde_json::from_str(&cluster.up.line()?)? {
                UpLine::Process { role, pid } => cluster.processes.push((role, pid)),
                UpLine::Ready { coordinators } => cluster.coordinators = coordinators,
            }
        }
        Ok(cluster)
    }

    /// The process ids of all `"coordinator"`, `"server"` or `"backup"` processes.
    #[must_use]
    pub fn pids(&self, role: &str) -> Vec<u32> {
        let of_role = self.processes.iter().filter(|(known, _)| known == role);
        of_role.map(|(_, pid)| *pid).collect()
    }

    /// What a `ramkeep` command prints as JSON when it is run on this cluster.
    ///
    /// # Errors
    /// If the command fails; it has said why on standard error.
    pub fn run(&self, command: &str) -> BenchResult<Value> {
        let coordinators: Vec<_> = self.coordinators.iter().map(ToString::to_string).collect();
        let done = Command::new(program()?)
            .args(command.split_whitespace())
            .args(["--json", "--coordinators", &coordinators.join(",")])
            .stderr(Stdio::inherit())
            .output()?;
        if !done.status.success() {
            return Err(format!("`ramkeep {command}` failed").into());
        }
        Ok(serde_json::from_slice(&done.stdout)?)
    }
}

/// The `ramkeep` that was built beside this program, or else the one on `PATH`.
fn program() -> BenchResult<PathBuf> {
    let own = std::env::current_exe()?.with_file_name("ramkeep");
    let own = Some(own).filter(|file| file.is_file());
    own.or_else(|| find("ramkeep")).ok_or_else(|| {
        "there is no ramkeep beside this program: `cargo build --release` first".into()
    })
}
