//! A cluster that `ramkeep up` runs for a test or a benchmark.

use std::process::Stdio;

use serde_json::Value;

use crate::binary::Binary;
use crate::blocking::{self, Supervised};
use crate::error::ClusterError;
use crate::event::{Announcement, ProcessRole};

/// A running `ramkeep up`. Dropping it stops the cluster.
pub struct Up {
    /// The process of `ramkeep up` itself.
    pub process: Supervised,
    /// The processes of the cluster, as they announced themselves at the start.
    pub members: Vec<Announcement>,
    pub coordinators: Vec<String>,
    /// The cluster's own binary, whose commands go to this cluster.
    pub binary: Binary,
}

impl Up {
    /// The arguments that start a cluster on free ports.
    pub const ARGUMENTS: [&str; 4] = ["up", "--json", "--port", "0"];

    /// Starts a cluster with these further flags, and waits until it is ready.
    pub fn start(binary: &Binary, flags: &[&str]) -> Result<Self, ClusterError> {
        Self::start_logging(binary, flags, Stdio::piped())
    }

    /// Starts a cluster whose processes log to `log`, as [`Supervised::start_logging`] describes.
    pub fn start_logging(
        binary: &Binary,
        flags: &[&str],
        log: Stdio,
    ) -> Result<Self, ClusterError> {
        let mut command = binary.command();
        command.args(Self::ARGUMENTS).args(flags);
        let process = Supervised::start_logging(&mut command, log).map_err(|error| {
            ClusterError::new(format!("cannot start {}: {error}", binary.path().display()))
        })?;
        Self::adopt(binary, process)
    }

    /// Takes a process that the caller has started with [`Self::ARGUMENTS`], and waits until its
    /// cluster is ready.
    pub fn adopt(binary: &Binary, process: Supervised) -> Result<Self, ClusterError> {
        let (members, coordinators) = process.until_ready()?;
        let binary = binary.clone().against(&coordinators.join(","));
        Ok(Self { process, members, coordinators, binary })
    }

    /// The members of one role.
    pub fn of_role(&self, role: ProcessRole) -> impl Iterator<Item = &Announcement> {
        self.members.iter().filter(move |member| member.role == role)
    }

    /// Kills a server or a backup, and waits until the coordinators have declared it crashed.
    pub fn kill(&self, server: &Announcement) -> Result<(), ClusterError> {
        blocking::kill(server.pid.cast_signed())?;
        self.binary.until_crashed(server.id)
    }

    /// Waits until the cluster is whole with `servers` servers, and returns its status.
    pub fn until_whole(&self, servers: usize) -> Result<Value, ClusterError> {
        self.binary.until_whole(servers)
    }
}
