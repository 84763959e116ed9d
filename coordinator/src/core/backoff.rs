//! Remembers the addresses whose servers keep failing, so that balancing does not refill them.
//!
//! # Invariants
//! 1. Only silence and cuts count. A process that ends closes its port, so no restart is slowed.
//! 2. The first failure costs nothing. From the second on, each doubles the wait.
//! 3. Each failure removes the records of addresses that no listed server has.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::coordinator::BackedOffServer;
use ramkeep_wire::{Micros, ServerId};

use super::Coordinator;
use crate::limits::{BACKOFF_FIRST, BACKOFF_MOST, FAILURES_FORGOTTEN};
use crate::state::Server;

/// Why the leader declares a server crashed whose process may still run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureCause {
    Silence,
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
    /// That was for a single link, so the probation lasts until all links work.
    needs_all_links: bool,
}

impl AddressRecord {
    fn wait(&self) -> Duration {
        let factor = self.failures.checked_sub(2).map_or(0, |times| 2_u32.saturating_pow(times));
        BACKOFF_FIRST.saturating_mul(factor).min(BACKOFF_MOST)
    }
}

impl FailedAddresses {
    pub(super) fn is_cut_off(&self, server: &Server) -> bool {
        self.records.get(address(server)).is_some_and(|record| record.is_cut_off)
    }

    pub(super) fn needs_all_links(&self, server: &Server) -> bool {
        self.records.get(address(server)).is_some_and(|record| record.needs_all_links)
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

    /// Ends all waits, because an operator wants the masters even.
    pub(super) fn forgive(&mut self) {
        self.records.values_mut().for_each(|record| record.failures = 0);
    }
}

impl Coordinator {
    /// Counts a failure against a server's address, once.
    pub(super) fn note_failure(&mut self, server: ServerId, cause: FailureCause) {
        let servers = self.state.servers();
        let Some(address) = servers.by_id(server).map(address) else {
            return;
        };
        let listed = BTreeSet::from_iter(servers.iter().flat_map(|(_, one)| &one.addresses));
        let records = &mut self.leader.addresses.records;
        records.retain(|known, _| listed.contains(known));
        let record = records.entry(address.to_owned()).or_default();
        if std::mem::replace(&mut record.last, server) == server {
            return;
        }
        if self.now.since(record.failed_at) >= FAILURES_FORGOTTEN {
            record.failures = 0;
        }
        record.failures = record.failures.saturating_add(1);
        record.failed_at = self.now;
        record.is_cut_off |= cause != FailureCause::Silence;
        record.needs_all_links |= cause == FailureCause::Link;
        let wait = record.wait();
        if !wait.is_zero() {
            let failures = record.failures;
            tracing::warn!(address, failures, ?wait, "a server keeps failing: balancing avoids it");
        }
    }

    /// Passes a record on with a directory, whose next server may listen at another port.
    pub(super) fn inherit_failures(&mut self, server: ServerId) {
        let servers = self.state.servers();
        let records = &mut self.leader.addresses.records;
        if let Some(heir) = servers.by_id(server)
            && let Some(former) = heir.replaces.and_then(|former| servers.by_id(former))
            && let Some(record) = records.remove(address(former))
        {
            records.insert(address(heir).to_owned(), record);
        }
    }

    /// Whether balancing must move nothing to this server.
    pub(super) fn is_backed_off(&self, server: ServerId) -> bool {
        self.backoff_of(server).is_some()
    }

    pub(super) fn backed_off(&self) -> Vec<BackedOffServer> {
        self.leader.watches.keys().filter_map(|server| self.backoff_of(*server)).collect()
    }

    fn backoff_of(&self, server: ServerId) -> Option<BackedOffServer> {
        let found = self.state.living(server).ok()?;
        let record = self.leader.addresses.records.get(address(found))?;
        let left_us = (record.failed_at + record.wait()).0.saturating_sub(self.now.0);
        (left_us > 0).then_some(BackedOffServer { server, failures: record.failures, left_us })
    }
}

fn address(server: &Server) -> &str {
    server.addresses.first().map_or("", String::as_str)
}
