//! Remembers the addresses whose servers keep failing, so that balancing does not refill them.
//!
//! # Invariants
//! 1. Only silence and cuts count as failures. A closed port does not, so an ordinary restart causes
//!    no backoff.
//! 2. The first failure causes no backoff. From the second on, each doubles the backoff.
//! 3. Each failure removes the records of addresses that no listed server has.
//!
//! # Limits
//! - A server that balancing avoids still gets replicas, new tables and recovered tablets. A new
//!   leader forgets the back-off.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::coordinator::BackedOffServer;
use ramkeep_wire::{Micros, ServerId};

use crate::limits::{ADDRESS_BACKOFF, FAILURE_TTL, PROBATION};
use crate::state::{Server, State};

/// Why the leader declares a server crashed whose process may still run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureCause {
    Silence,
    /// Its links or its disk have made it unfit.
    Cut,
    /// A single link has kept its keys locked.
    Link,
}

/// The failures of servers, by their first address.
#[derive(Debug, Default)]
pub(super) struct FailedAddresses {
    records: BTreeMap<String, AddressRecord>,
}

#[derive(Debug, Default)]
struct AddressRecord {
    failures: u32,
    /// The server that has failed last, and when.
    last: ServerId,
    failed_at: Micros,
    /// A server here was cut off, and none has passed its probation since.
    is_cut_off: bool,
    /// The cut was a single link, so the probation lasts until all links work.
    needs_all_links: bool,
}

impl AddressRecord {
    fn wait(&self) -> Duration {
        self.failures.checked_sub(2).map_or(Duration::ZERO, |times| ADDRESS_BACKOFF.delay(times))
    }
}

impl FailedAddresses {
    pub(super) fn is_cut_off(&self, server: &Server) -> bool {
        self.records.get(address(server)).is_some_and(|record| record.is_cut_off)
    }

    pub(super) fn needs_all_links(&self, server: &Server) -> bool {
        self.records.get(address(server)).is_some_and(|record| record.needs_all_links)
    }

    /// How long a server that was unfit must stay fit.
    pub(super) fn probation_of(&self, server: &Server) -> Duration {
        let failures = self.records.get(address(server)).map_or(0, |record| record.failures);
        PROBATION.delay(failures.saturating_sub(1))
    }

    pub(super) fn cut_off(&mut self, server: &Server) {
        self.records.entry(address(server).to_owned()).or_default().is_cut_off = true;
    }

    pub(super) fn reconnected(&mut self, server: &Server) {
        if let Some(record) = self.records.get_mut(address(server)) {
            record.is_cut_off = false;
            record.needs_all_links = false;
        }
    }

    /// Ends all backoffs, because an operator has requested balancing.
    pub(super) fn reset_backoffs(&mut self) {
        self.records.values_mut().for_each(|record| record.failures = 0);
    }

    /// Counts a failure against a server's address, once.
    pub(super) fn record_failure(
        &mut self,
        now: Micros,
        state: &State,
        server: ServerId,
        cause: FailureCause,
    ) {
        let servers = state.servers();
        let Some(address) = servers.by_id(server).map(address) else {
            return;
        };
        let listed = BTreeSet::from_iter(servers.iter().flat_map(|(_, server)| &server.addresses));
        self.records.retain(|known, _| listed.contains(known));
        let record = self.records.entry(address.to_owned()).or_default();
        // A lost proposal declares the same server crashed again, which is no second failure.
        if std::mem::replace(&mut record.last, server) == server {
            return;
        }
        if now.since(record.failed_at) >= FAILURE_TTL {
            record.failures = 0;
        }
        record.failures = record.failures.saturating_add(1);
        record.failed_at = now;
        record.is_cut_off |= cause != FailureCause::Silence;
        record.needs_all_links |= cause == FailureCause::Link;
        let wait = record.wait();
        if !wait.is_zero() {
            let failures = record.failures;
            tracing::warn!(address, failures, ?wait, "a server keeps failing: balancing avoids it");
        }
    }

    /// Transfers a failure record to the directory's next server, which may use another port.
    pub(super) fn inherit_failures(&mut self, state: &State, server: ServerId) {
        let servers = state.servers();
        if let Some(successor) = servers.by_id(server)
            && let Some(former) = successor.replaces.and_then(|former| servers.by_id(former))
            && let Some(record) = self.records.remove(address(former))
        {
            self.records.insert(address(successor).to_owned(), record);
        }
    }

    /// A live server's backoff, during which balancing moves nothing to it.
    pub(super) fn backoff_of(
        &self,
        now: Micros,
        state: &State,
        server: ServerId,
    ) -> Option<BackedOffServer> {
        let found = state.live_server(server).ok()?;
        let record = self.records.get(address(found))?;
        let left_us = (record.failed_at + record.wait()).0.saturating_sub(now.0);
        (left_us > 0).then_some(BackedOffServer { server, failures: record.failures, left_us })
    }
}

fn address(server: &Server) -> &str {
    server.addresses.first().map_or("", String::as_str)
}
