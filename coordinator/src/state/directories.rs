//! The data directories of servers. A dead server cannot tell where its directory is, although that directory
//! may have the only copy of some data.

use std::collections::BTreeMap;

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::Refused;
use ramkeep_wire::limits::MAX_DIRECTORY_PATH;
use serde::{Deserialize, Serialize};

use super::Servers;

/// The most directories in one answer, which must fit a message.
const MAX_LISTED_DIRECTORIES: usize = 64;

/// The paths that listed servers have named.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Directories(BTreeMap<ServerId, String>);

impl Directories {
    pub(super) fn set(
        &mut self,
        server: ServerId,
        path: &str,
        servers: &Servers,
    ) -> Result<(), Refused> {
        servers.live_server(server)?;
        check_directory(path)?;
        self.0.insert(server, path.to_owned());
        Ok(())
    }

    pub(super) fn forget(&mut self, server: ServerId) {
        self.0.remove(&server);
    }

    /// The directories of the newest crashed backups whose frames have not come back, by server.
    pub(super) fn absent(&self, servers: &Servers) -> Vec<(ServerId, String)> {
        let away = servers.away().into_iter().rev();
        let known = away.filter_map(|server| Some((server, self.0.get(&server)?.clone())));
        let mut newest = Vec::from_iter(known.take(MAX_LISTED_DIRECTORIES));
        newest.reverse();
        newest
    }
}

pub(crate) fn check_directory(path: &str) -> Result<(), Refused> {
    if path.len() > MAX_DIRECTORY_PATH {
        return Err(Refused::Limit(format!("{MAX_DIRECTORY_PATH} bytes of a directory's path")));
    }
    Ok(())
}
