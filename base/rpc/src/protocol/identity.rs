//! The identity that this process shows on its connections, and the peers that it admits.
//!
//! A server enlists after it listens, so its party may be set later. So may the cluster of a first
//! coordinator. Each is set once. The identity also holds the certificate name of each known
//! server, and the blocked names. A blocked peer is refused in the handshake, and on open
//! connections that this process accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use ramkeep_wire::access::Holder;
use ramkeep_wire::hello::{Refusal, SharedKey};
use ramkeep_wire::{ClusterId, Party, ProtocolVersion, ServerId};

use crate::protocol::principal::PeerPrincipal;

/// Party, cluster and shared key of a process. Clones share one state.
#[derive(Clone, Debug)]
pub struct Identity(pub(crate) Arc<IdentityState>);

#[derive(Debug, Default)]
pub(crate) struct IdentityState {
    party: AtomicU64,
    cluster: OnceLock<ClusterId>,
    key: Option<SharedKey>,
    /// Overrides the newest protocol version, to emulate the latest release.
    newest: OnceLock<ProtocolVersion>,
    /// The name in this process's certificate.
    pub(crate) name: OnceLock<String>,
    /// The known servers, with the names in their certificates.
    servers: Mutex<BTreeMap<ServerId, Option<String>>>,
    blocked: Mutex<BTreeSet<Holder>>,
    /// Counts the changes of `blocked`.
    blocklist_version: AtomicU64,
    #[allow(dead_code, reason = "only `net` reads it")]
    pub(crate) sockets: crate::SocketSettings,
}

impl Identity {
    /// A process that knows neither its party nor its cluster yet.
    #[must_use]
    pub fn new(key: Option<SharedKey>) -> Self {
        Self(Arc::new(IdentityState {
            party: AtomicU64::new(Party::NONE.0),
            key,
            ..IdentityState::default()
        }))
    }

    /// The party; `NONE` until it is known.
    #[must_use]
    pub fn party(&self) -> Party {
        Party(self.0.party.load(Ordering::Acquire))
    }

    /// Sets the party. Envelopes for another party are refused from now on.
    pub fn set_party(&self, party: Party) {
        self.0.party.store(party.0, Ordering::Release);
    }

    /// The cluster; all zero until it is known.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.0.cluster.get().copied().unwrap_or_default()
    }

    /// Sets the cluster, unless one is set already or `cluster` is all zero. Returns whether the
    /// process now belongs to `cluster`. Connections from other clusters are refused from now on.
    pub fn join(&self, cluster: ClusterId) -> bool {
        cluster != ClusterId::default() && *self.0.cluster.get_or_init(|| cluster) == cluster
    }

    /// Whether `cluster` is this process's cluster, or one of the two is not known yet.
    #[must_use]
    pub fn may_join(&self, cluster: ClusterId) -> bool {
        let ours = self.cluster();
        let unknown = ClusterId::default();
        ours == cluster || ours == unknown || cluster == unknown
    }

    /// The builder form of [`Self::set_party`].
    #[must_use]
    pub fn with_party(self, party: Party) -> Self {
        self.set_party(party);
        self
    }

    /// The builder form of [`Self::join`].
    #[must_use]
    pub fn with_cluster(self, cluster: ClusterId) -> Self {
        self.join(cluster);
        self
    }

    /// The newest version that this process speaks.
    #[must_use]
    pub fn newest(&self) -> ProtocolVersion {
        self.0.newest.get().copied().unwrap_or(ProtocolVersion::NEWEST)
    }

    /// Limits the protocol version to `newest`, for tests of mixed versions.
    #[must_use]
    pub fn speaking(self, newest: ProtocolVersion) -> Self {
        self.0.newest.get_or_init(|| newest);
        self
    }

    /// The cluster's shared key.
    #[must_use]
    pub fn key(&self) -> Option<&SharedKey> {
        self.0.key.as_ref()
    }

    /// The name in this process's certificate, if it has one of its own.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.0.name.get().map(String::as_str)
    }

    /// Replaces the known servers and their certificate names.
    pub fn set_known_servers(&self, servers: impl IntoIterator<Item = (ServerId, Option<String>)>) {
        *self.0.servers.lock() = servers.into_iter().collect();
    }

    /// Replaces the set of blocked names.
    pub fn block(&self, blocked: BTreeSet<Holder>) {
        let mut known = self.0.blocked.lock();
        if *known != blocked {
            *known = blocked;
            self.0.blocklist_version.fetch_add(1, Ordering::Release);
        }
    }

    /// A counter that changes whenever the set of blocked names changes.
    #[must_use]
    pub fn blocklist_version(&self) -> u64 {
        self.0.blocklist_version.load(Ordering::Acquire)
    }

    /// Refuses a peer whose certificate is blocked.
    pub(crate) fn admit(&self, principal: &PeerPrincipal) -> Result<(), Refusal> {
        let holder = principal.holder();
        if holder.is_none_or(|holder| !self.0.blocked.lock().contains(&holder)) {
            return Ok(());
        }
        Err(Refusal::Blocked(principal.to_string()))
    }

    /// Whether this process knows the certificate name of a server.
    pub(crate) fn knows_server(&self, server: ServerId) -> bool {
        self.0.servers.lock().contains_key(&server)
    }

    /// Whether the peer may be the server `claimed`. A known server needs the matching certificate
    /// name. An unknown server with a certificate passes in two cases: a coordinator accepts it,
    /// and checks each request later; or a process that is not an enlisted server connects to it.
    pub(crate) fn may_be_enlisted(
        &self,
        claimed: ServerId,
        principal: &PeerPrincipal,
        accepts: bool,
    ) -> bool {
        match self.0.servers.lock().get(&claimed) {
            Some(name) => principal.is_named(name.as_deref()),
            None if *principal == PeerPrincipal::Trusted => true,
            None if accepts => self.party().as_coordinator().is_some(),
            None => self.party().as_server().is_none(),
        }
    }
}

/// One side of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartyInCluster {
    pub(crate) party: Party,
    pub(crate) cluster: ClusterId,
}

/// Checks that both sides belong to one cluster (rule `one-process-per-identity`). A side may lack a cluster only on a
/// connection to a coordinator, where it forms a group or learns its cluster. An enlisted server
/// never makes such a connection.
pub(crate) fn check_same_cluster(
    connecting: PartyInCluster,
    accepting: PartyInCluster,
) -> Result<(), IdentityMismatch> {
    let unknown = ClusterId::default();
    if connecting.cluster != unknown && accepting.cluster != unknown {
        return if connecting.cluster == accepting.cluster {
            Ok(())
        } else {
            Err(IdentityMismatch::Cluster)
        };
    }
    let asks = accepting.party.as_coordinator().is_some() && connecting.party.as_server().is_none();
    planted::hook!(HELLO_UNKNOWN_CLUSTER => return Ok(()));
    if asks { Ok(()) } else { Err(IdentityMismatch::Unknown) }
}

/// Why two sides may not connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdentityMismatch {
    /// The sides belong to different clusters.
    Cluster,
    /// One side does not know its cluster.
    Unknown,
}

impl IdentityMismatch {
    /// The refusal to send. It names our cluster, so that the peer can learn it.
    pub(crate) fn refusal(self, ours: ClusterId) -> Refusal {
        match self {
            Self::Unknown if ours == ClusterId::default() => Refusal::NoCluster,
            Self::Cluster | Self::Unknown => Refusal::Cluster(ours),
        }
    }
}

/// Whether an envelope addressed to `to` is for `me`. `NONE` addresses any process (rule `new-process-new-id`).
pub(crate) fn is_for(me: Party, to: Party) -> bool {
    planted::hook!(IGNORE_SERVER_ID => return true);
    to == Party::NONE || to == me
}
