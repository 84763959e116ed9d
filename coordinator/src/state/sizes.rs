//! The recorded size of each master's data. Heartbeats die with the leader, and a recovery without a size must
//! fetch its log twice. A size is only an estimate, and may be out of date.

use std::collections::BTreeMap;

use ramkeep_wire::ServerId;
use ramkeep_wire::order::Estimate;
use serde::{Deserialize, Serialize};

use super::Servers;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterSizes(BTreeMap<ServerId, Estimate>);

impl MasterSizes {
    #[must_use]
    pub fn of(&self, master: ServerId) -> Option<Estimate> {
        self.0.get(&master).copied()
    }

    /// Takes the sizes of live masters, and forgets those of recovered ones.
    pub(super) fn record(&mut self, sizes: &[(ServerId, Estimate)], servers: &Servers) {
        self.0.extend(sizes.iter().copied().filter(|(id, _)| servers.live_server(*id).is_ok()));
        self.0.retain(|id, _| servers.by_id(*id).is_some_and(|server| !server.recovered));
    }
}
