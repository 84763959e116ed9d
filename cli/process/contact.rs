//! Tracks whether a front is in contact with its cluster.
//!
//! The front asks the leader for the clients' rights twice a second. The answers prove the contact, even while
//! no client sends a command. But a silent leader does not prove that the contact is lost, because commands work
//! without coordinators. So the front then tries to connect to the servers in the leader's last server list.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use ramkeep_command_runtime::connect::link_to_server;
use ramkeep_rpc::{Address, Identity};
use ramkeep_wire::coordinator::{ServerEntry, ServerState};
use ramkeep_wire::{ClusterId, Party};
use tokio::time::{sleep, timeout};

/// The contact is lost after this long without an answer. Elections and failovers take far less.
pub(crate) const CONTACT_TIMEOUT: Duration = Duration::from_secs(30);
/// The servers are probed when nothing has answered for this long.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of the connection to one server, with its handshake.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The most servers that are probed at once.
const MAX_PROBES: usize = 32;

/// The time of the cluster's last answer, and the servers that can be asked for another.
pub(crate) struct ClusterContact {
    identity: Identity,
    last_answer: Cell<Instant>,
    servers: RefCell<Vec<(Party, Address)>>,
}

impl ClusterContact {
    /// `identity` must not be the one with which this process serves.
    pub(crate) fn new(identity: Identity) -> Self {
        Self { identity, last_answer: Cell::new(Instant::now()), servers: RefCell::default() }
    }

    /// Sets the cluster, so that a server of another one at a known address does not count.
    pub(crate) fn join(&self, cluster: ClusterId) {
        self.identity.join(cluster);
    }

    /// Replaces the servers to probe by the live ones of a list.
    pub(crate) fn set_servers<'a>(&self, list: impl Iterator<Item = &'a ServerEntry>) {
        let live = list.filter(|entry| entry.state != ServerState::Crashed);
        let servers = live.filter_map(|entry| {
            Some((Party::server(entry.server), entry.addresses.first()?.parse().ok()?))
        });
        self.servers.replace(servers.collect());
    }

    pub(crate) fn record_answer(&self) {
        self.last_answer.set(Instant::now());
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.last_answer.get().elapsed() >= CONTACT_TIMEOUT
    }

    /// Probes the servers whenever the leader is silent. Never returns.
    pub(crate) async fn probe_servers(&self) {
        loop {
            sleep(PROBE_INTERVAL).await;
            if self.last_answer.get().elapsed() >= PROBE_INTERVAL && self.reaches_a_server().await {
                self.record_answer();
            }
        }
    }

    async fn reaches_a_server(&self) -> bool {
        let servers = self.servers.borrow().clone();
        let probes = stream::iter(servers).map(|(party, address)| async move {
            let link = link_to_server(&address, &self.identity, party);
            matches!(timeout(PROBE_TIMEOUT, link).await, Ok(Ok(_)))
        });
        probes.buffer_unordered(MAX_PROBES).any(std::future::ready).await
    }
}
