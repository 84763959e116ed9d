//! Whether servers hold the last copy of anything (rule `keep-the-last-copy`).
//!
//! The leader asks before it takes out a server, a server before it stops, and `shutdown` and `status`
//! before they act or advise. Each brings the copies that it can vouch for. Say that server 1 has
//! crashed with a single backup, and both backups of server 2 are lost:
//!
//! ```text
//!  log   master    backups   if server 2 goes
//!  1     crashed   1         its directory may be that backup
//!  2     runs      0         its memory has the only copy
//!  3     runs      0         nothing is lost, because server 3 has it
//! ```

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::coordinator::{ServerEntry, ServerState};
use crate::ids::ServerId;

/// The copies of a log that has data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogCopies {
    pub master: ServerId,
    /// Whether the master still has the log in its memory.
    pub is_running: bool,
    /// The fewest backups that are known to hold a segment.
    pub backups: usize,
}

impl LogCopies {
    /// The log of a master that awaits its recovery, for a caller that cannot count its backups.
    #[must_use]
    pub fn of_crashed(entry: &ServerEntry) -> Option<Self> {
        let is_needed =
            entry.roles.master && entry.state == ServerState::Crashed && !entry.recovered;
        is_needed.then_some(Self { master: entry.server, is_running: false, backups: 0 })
    }
}

/// The logs that may have no copy outside some servers, each named by its master.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastCopies {
    /// These end with the processes, unless those save them.
    pub in_memory: Vec<ServerId>,
    /// These end with the directories.
    pub in_directories: Vec<ServerId>,
}

impl LastCopies {
    /// Finds the last copies on `servers`. Each of them may be a backup of every log but its own.
    #[must_use]
    pub fn on(servers: &[ServerId], logs: impl IntoIterator<Item = LogCopies>) -> Self {
        let mut found = Self::default();
        for log in logs {
            let holders = servers.iter().filter(|server| **server != log.master).count();
            if log.backups > holders {
                continue;
            }
            if !log.is_running {
                found.in_directories.push(log.master);
            } else if servers.contains(&log.master) {
                found.in_memory.push(log.master);
            }
        }
        found
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.in_memory.is_empty() && self.in_directories.is_empty()
    }
}

/// Names the logs, as in "the data of servers 1, 2".
impl fmt::Display for LastCopies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let masters = self.in_memory.iter().chain(&self.in_directories);
        let masters = Vec::from_iter(masters.map(ServerId::to_string));
        let plural = if masters.len() == 1 { "" } else { "s" };
        write!(f, "the data of server{plural} {}", masters.join(", "))
    }
}

#[cfg(test)]
#[test]
fn a_copy_is_the_last_if_the_servers_could_be_all_of_its_holders() {
    let found = |servers: &[u64], is_running, backups| {
        let servers = Vec::from_iter(servers.iter().copied().map(ServerId));
        let last =
            LastCopies::on(&servers, [LogCopies { master: ServerId(1), is_running, backups }]);
        (last.in_memory.len(), last.in_directories.len())
    };
    assert_eq!(found(&[1], true, 0), (1, 0));
    assert_eq!(found(&[1], true, 1), (0, 0));
    assert_eq!(found(&[1, 2], true, 1), (1, 0));
    assert_eq!(found(&[2], true, 0), (0, 0));
    assert_eq!(found(&[2], false, 1), (0, 1));
    assert_eq!(found(&[2], false, 2), (0, 0));
}
