//! Remembers the servers that refuse a rescued group (SAFETY 127).
//!
//! Their directories may have the very data that recoveries miss, and another rescue can save it. So
//! no loss is offered or accepted until they have given that data up.

use std::collections::BTreeSet;

use ramkeep_wire::coordinator::RecoveryReport;

/// Maximum number of addresses that are remembered. One is enough to hold back all losses.
const MAX_DIVERGED: usize = 64;

/// The addresses of the servers that this leader has found diverged.
#[derive(Debug, Default)]
pub(super) struct DivergedServers {
    addresses: BTreeSet<String>,
}

impl DivergedServers {
    pub(super) fn add(&mut self, addresses: &[String]) {
        if self.addresses.len() < MAX_DIVERGED {
            self.addresses.extend(addresses.first().cloned());
        }
    }

    /// Forgets the addresses at which a server enlists that has not diverged.
    pub(super) fn remove(&mut self, addresses: &[String]) {
        self.addresses.retain(|address| !addresses.contains(address));
    }

    /// Why no loss can be accepted.
    pub(super) fn objection(&self) -> Option<String> {
        let first = self.addresses.first()?;
        let others = match self.addresses.len() - 1 {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        Some(format!(
            "the rescue has missed the server at {first}{others}, which may hold the missing data: stop \
             the coordinators, start all servers, and run `ramkeep coordinator rescue` again. To give \
             that data up, start such servers with empty directories, or leave them off and restart \
             the leader"
        ))
    }

    /// Replaces a report's offer of a loss with the objection.
    pub(super) fn withhold_loss(&self, report: RecoveryReport) -> RecoveryReport {
        match self.objection().filter(|_| report.missing.is_some()) {
            Some(phase) => RecoveryReport { phase, missing: None, stuck: true, ..report },
            None => report,
        }
    }
}
