//! Checks that this server can connect to every coordinator, and not only to the leader.
//!
//! A bad link to a follower goes unnoticed until that one leads. It then declares this server crashed, just
//! when the cluster has lost the former leader's machine. A handshake shows that packets pass both ways.
//!
//! # Limits
//! - Connections that a follower would open as a leader are not tested.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_rpc::outbound::{OutboundId, OutboundRules, OutboundTable};
use ramkeep_wire::{Micros, Party};

/// How long a handshake counts.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const OUTBOUND: OutboundRules =
    OutboundRules { backoff: Duration::from_millis(200), max_waiting: 0 };

/// The handshakes with the coordinators, by address.
#[derive(Debug)]
pub(super) struct CoordinatorChecks {
    pub(super) outbound: OutboundTable<String>,
    reached: BTreeSet<String>,
    next_check: Micros,
}

impl CoordinatorChecks {
    pub(super) fn new(id_space: u8) -> Self {
        let outbound = OutboundTable::new(id_space, OUTBOUND);
        Self { outbound, reached: BTreeSet::new(), next_check: Micros(0) }
    }

    /// Connects to the addresses that have not answered yet, and returns them. `anew` discounts all
    /// earlier answers.
    pub(super) fn check(&mut self, now: Micros, addresses: &[String], anew: bool) -> Vec<String> {
        if anew || now >= self.next_check {
            self.reached.clear();
            self.next_check = now + CHECK_INTERVAL;
        }
        let unreached = addresses.iter().filter(|address| !self.reached.contains(*address));
        let unreached = Vec::from_iter(unreached.cloned());
        self.outbound.retain(|address| unreached.contains(address));
        for address in &unreached {
            self.outbound.ensure(now, address, std::slice::from_ref(address), Party::NONE);
        }
        unreached
    }

    pub(super) fn handle_up(&mut self, connection: OutboundId) {
        if let Some(address) = self.outbound.key(connection).cloned() {
            self.outbound.forget(&address);
            self.reached.insert(address);
        }
    }
}
