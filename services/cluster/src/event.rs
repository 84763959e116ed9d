//! The lines that processes and `ramkeep up` print about themselves, as text and as JSON.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// An event in the life of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
pub enum ClusterEvent {
    /// A process has announced itself.
    Process(Announcement),
    /// All processes are in service.
    Ready {
        /// Where the coordinators listen.
        coordinators: Vec<String>,
        /// The URL of the dashboard.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        dashboard: Option<String>,
    },
    /// A coordinator stops because of `ramkeep shutdown`, which has dealt with the servers.
    Shutdown,
    /// A process has ended.
    Exited {
        role: ProcessRole,
        /// Its `ServerId` or `PeerId`.
        id: u64,
        pid: u32,
        /// `exit code N` or `signal N`.
        status: String,
        /// The line for a shell that starts the process again, with its directory.
        #[serde(default)]
        restart: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProcessRole {
    /// Decides the cluster's metadata.
    Coordinator,
    /// A master, with a backup or without.
    Server,
    /// Holds replicas only.
    Backup,
    /// A front for Redis clients.
    Resp,
}

impl ProcessRole {
    /// The name in text and JSON output.
    pub fn name(self) -> &'static str {
        match self {
            Self::Coordinator => "coordinator",
            Self::Server => "server",
            Self::Backup => "backup",
            Self::Resp => "resp",
        }
    }
}

/// The first line on a process's standard output. It says that the process is running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    pub role: ProcessRole,
    /// Its `ServerId` or `PeerId`.
    pub id: u64,
    pub pid: u32,
    /// The address on which it listens.
    pub address: String,
    /// Where it serves HTTP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<SocketAddr>,
}

impl Announcement {
    pub fn text(&self) -> String {
        let role = self.role.name();
        let id = self.id;
        let pid = self.pid;
        let http = self.http.map(|at| format!("  http://{at}")).unwrap_or_default();
        format!("{role:<11} {id:>3}  pid {pid:<8} {}{http}", self.address)
    }

    pub fn json(&self) -> Value {
        json!(ClusterEvent::Process(self.clone()))
    }

    /// Parses the JSON form.
    pub fn parse(line: &str) -> Option<Self> {
        serde_json::from_str(line).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parent_reads_what_its_child_announces() {
        let announcement = Announcement {
            http: None,
            role: ProcessRole::Backup,
            id: 5,
            pid: 4711,
            address: "127.0.0.1:7114".to_owned(),
        };
        let line = announcement.json().to_string();
        assert_eq!(Announcement::parse(&line), Some(announcement));
        assert_eq!(Announcement::parse("listening"), None);
    }
}
