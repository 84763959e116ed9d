//! [`ClientSession`], which composes the parts of a session. Only this module sees its fields.
//!
//! Each part owns its state, and takes the parts that it needs as arguments. `OpenCommits` uses the
//! `Dispatcher`, which uses the `KnownCluster`. All three report their results to `OpenCalls`.

mod callers;
mod driver;

use ramkeep_rpc::Identity;
use ramkeep_wire::coordinator::{MappedTable, Tablet};
use ramkeep_wire::{ClientId, KeyHasher, TableId};

use super::calls::OpenCalls;
use super::cluster::KnownCluster;
use super::commits::OpenCommits;
use super::connections::SessionConnections;
use super::dispatcher::Dispatcher;
use crate::counters::Counters;
use crate::error::Error;

/// One client of a cluster, with at most one connection to each server and coordinator.
#[derive(Debug)]
pub struct ClientSession<L> {
    calls: OpenCalls,
    cluster: KnownCluster,
    dispatcher: Dispatcher,
    commits: OpenCommits,
    connections: SessionConnections<L>,
    /// Whether something has begun to wait for a timer or a coordinator since the driver last asked.
    needs_driver: bool,
    /// The counts that the dispatcher does not keep.
    counters: Counters,
}

impl<L: Clone> ClientSession<L> {
    /// Creates a session for the cluster of these coordinators, and queues a request for the map. `nonce`
    /// identifies the client's request for a lease. It must be random, or come from the seed in a simulation.
    #[must_use]
    pub fn new(identity: Identity, coordinators: Vec<String>, nonce: [u8; 16]) -> Self {
        let mut session = Self {
            calls: OpenCalls::default(),
            cluster: KnownCluster::new(identity, coordinators, nonce),
            dispatcher: Dispatcher::new(),
            commits: OpenCommits::default(),
            connections: SessionConnections::new(),
            needs_driver: false,
            counters: Counters::default(),
        };
        session.refresh_map();
        session
    }

    /// Requests a fresh map. [`ClientSession::map_number`] reaches the returned number with the
    /// answer.
    pub fn refresh_map(&mut self) -> u64 {
        self.needs_driver = true;
        self.cluster.request_map()
    }

    /// Number of the latest refresh of the map that was answered; 0: there is no map yet.
    #[must_use]
    pub fn map_number(&self) -> u64 {
        self.cluster.map_number()
    }

    /// Whether the refresh `number` was answered.
    ///
    /// # Errors
    /// If all coordinators refuse this client, or another cluster has replaced theirs.
    pub fn has_map(&self, number: u64) -> Result<bool, Error> {
        if self.map_number() >= number {
            return Ok(true);
        }
        self.cluster.fatal_error().cloned().map_or(Ok(false), Err)
    }

    /// The id of the table with this name in the latest map.
    #[must_use]
    pub fn table_named(&self, name: &str) -> Option<TableId> {
        self.cluster.routes().table_named(name)
    }

    #[cfg(feature = "shell")]
    pub(crate) fn table_name(&self, table: TableId) -> Option<&str> {
        Some(&self.cluster.routes().table(table)?.name)
    }

    /// The tables of the latest map.
    #[must_use]
    pub fn tables(&self) -> &[MappedTable] {
        self.cluster.routes().tables()
    }

    /// The tablets of a table; none if the map does not route it.
    pub(crate) fn tablets(&self, table: TableId) -> &[Tablet] {
        self.cluster.routes().table(table).map_or(&[], |mapped| &mapped.tablets)
    }

    /// The cluster's key hasher, seeded from the map.
    #[must_use]
    pub fn key_hasher(&self) -> &KeyHasher {
        self.cluster.routes().hasher()
    }

    /// Whether a map has brought the hash seed, without which no commit can begin.
    #[cfg(feature = "shell")]
    pub(crate) fn has_hash_seed(&self) -> bool {
        self.cluster.has_hash_seed()
    }

    /// The highest cluster version that the session has heard of.
    pub(crate) fn cluster_version(&self) -> ramkeep_wire::ProtocolVersion {
        self.cluster.version()
    }

    /// The version of the tablet map that this session has.
    #[must_use]
    pub fn map_version(&self) -> ramkeep_wire::MapVersion {
        self.cluster.routes().version()
    }

    /// This client's id; 0 until it has a client lease.
    #[must_use]
    pub fn client(&self) -> ClientId {
        self.cluster.lease().client
    }

    /// Whether the session holds a client lease, so that mutations need no coordinator.
    #[cfg(feature = "shell")]
    pub(crate) fn has_lease(&self) -> bool {
        self.cluster.lease().is_some()
    }

    /// Asks for a client lease before the first mutation.
    #[cfg(any(test, feature = "shell"))]
    pub(crate) fn request_lease(&mut self) {
        self.cluster.want_lease();
        self.needs_driver = true;
    }

    /// The last error of each coordinator, while no leader can be reached.
    #[must_use]
    pub fn last_error(&self) -> Option<&str> {
        self.cluster.conversation().peers().last_error()
    }

    /// The addresses of the configured and the discovered coordinators.
    #[cfg(feature = "shell")]
    pub(crate) fn coordinator_addresses(&self) -> Vec<String> {
        let peers = self.cluster.conversation().peers();
        peers.addresses().map(|(_, address)| address.clone()).collect()
    }

    /// The session's counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.counters + self.dispatcher.counters()
    }

    #[cfg(feature = "shell")]
    pub(crate) fn counters_mut(&mut self) -> &mut Counters {
        &mut self.counters
    }
}
