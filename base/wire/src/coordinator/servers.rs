//! How a server enlists, and the list of servers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Domain;
use crate::access::Access;
use crate::ids::{BootId, ListVersion, ServerId};
use crate::indexes::Indexes;

/// The roles of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roles {
    /// Owns tablets.
    pub master: bool,
    /// Holds replicas.
    pub backup: bool,
}

impl Roles {
    /// Owns tablets and holds replicas.
    pub const BOTH: Self = Self { master: true, backup: true };
}

/// A request to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enlist {
    /// Fresh random bytes of this process: a retry gets the same ServerId.
    pub nonce: [u8; 16],
    pub roles: Roles,
    /// Where it listens: `host:port` or `unix:/path`. The first is for clients.
    pub addresses: Vec<String>,
    /// The previous owner of its frame directory, which this request declares crashed (rule `new-process-new-id`).
    pub replaces: Option<ServerId>,
    /// The boot of its machine.
    pub boot: BootId,
    /// Frames it offers as a backup.
    pub frames: u32,
    /// Bytes it has for its log and index as a master.
    pub memory: u64,
    /// The name in its certificate, if it has one: nobody else may be this server.
    pub name: Option<String>,
}

impl Enlist {
    /// The request of a new server with both roles, which offers neither frames nor memory.
    #[must_use]
    pub fn server(nonce: [u8; 16], address: impl Into<String>) -> Self {
        Self {
            nonce,
            roles: Roles::BOTH,
            addresses: vec![address.into()],
            replaces: None,
            boot: BootId([0; 16]),
            frames: 0,
            memory: 0,
            name: None,
        }
    }
}

/// State of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerState {
    /// Enlisted, its master has no head open on its backups yet.
    Joining,
    /// In service.
    Up,
    /// Declared crashed.
    Crashed,
}

/// A server in the server list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerEntry {
    /// The server's id.
    pub server: ServerId,
    /// Its roles.
    pub roles: Roles,
    /// Where it listens.
    pub addresses: Vec<String>,
    /// Its state.
    pub state: ServerState,
    /// The server whose directory and frames it took over.
    pub replaces: Option<ServerId>,
    /// Crashed, and nothing of it is needed any more: its replicas are freed wherever they are.
    pub recovered: bool,
    /// The name in its certificate, if it has one.
    pub name: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerList {
    /// Grows with every change.
    pub version: ListVersion,
    /// All servers that have not been forgotten, by id.
    pub servers: Vec<ServerEntry>,
    pub access: Access,
    /// The servers' failure domains. They travel only in [`super::ListChanges`].
    #[serde(skip)]
    pub domains: BTreeMap<ServerId, Domain>,
    /// The draining servers, by id. They travel like the domains.
    #[serde(skip)]
    pub draining: Vec<ServerId>,
    /// The servers on probation, by id. A master works them out from `draining`.
    #[serde(skip)]
    pub probation: Vec<ServerId>,
    /// Whether masters give new backups their share of replicas. It travels like the domains.
    #[serde(skip)]
    pub is_balancing: bool,
    /// The indexes of all tables. They travel like the domains.
    #[serde(skip)]
    pub indexes: Indexes,
}

impl ServerList {
    /// Whether masters give a server replicas, and count it among their backups. Recoveries also read
    /// from servers on probation.
    #[must_use]
    pub fn takes_replicas(&self, entry: &ServerEntry) -> bool {
        entry.roles.backup
            && entry.state != ServerState::Crashed
            && self.probation.binary_search(&entry.server).is_err()
    }
}
