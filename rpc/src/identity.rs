//! Who this process is on its sockets.
//!
//! A server enlists after it listens, so its party, and for a first coordinator its cluster, may
//! be set later. Each is set once: a process never becomes another.
//! It also knows by which names others may be a server: whoever has its certificate, and nobody else. And it knows
//! whose certificates are blocked: they are not talked to, also on connections that are open.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use ramkeep_wire::access::Holder;
use ramkeep_wire::hello::{Refusal, SharedKey};
use ramkeep_wire::{ClusterId, Party, ServerId};

use crate::mutants;
use crate::proved::Proved;

#[cfg(feature = "sockets")]
use crate::tls::Credentials;

/// Party, cluster and shared key of a process. Clones share one state.
#[derive(Clone, Debug)]
pub struct Identity(Arc<IdentityState>);

#[derive(Debug)]
struct IdentityState {
    party: AtomicU64,
    cluster: OnceLock<ClusterId>,
    key: Option<SharedKey>,
    /// The name in its certificate.
    name: OnceLock<String>,
    /// The servers that it knows of, with the names in their certificates.
    servers: Mutex<BTreeMap<ServerId, Option<String>>>,
    blocked: Mutex<BTreeSet<Holder>>,
    /// How often that has changed.
    blockings: AtomicU64,
    /// By which the peers are known that run for others.
    #[cfg(feature = "sockets")]
    credentials: OnceLock<Option<Credentials>>,
}

impl Identity {
    /// A process that knows neither its party nor its cluster yet.
    #[must_use]
    pub fn new(key: Option<SharedKey>) -> Self {
        Self(Arc::new(IdentityState {
            party: AtomicU64::new(Party::NONE.0),
            cluster: OnceLock::new(),
            key,
            name: OnceLock::new(),
            servers: Mutex::default(),
            blocked: Mutex::default(),
            blockings: AtomicU64::new(0),
            #[cfg(feature = "sockets")]
            credentials: OnceLock::new(),
        }))
    }

    /// The party; `NONE` until it is known.
    #[must_use]
    pub fn party(&self) -> Party {
        Party(self.0.party.load(Ordering::Acquire))
    }

    /// Makes the party known. Envelopes for another are refused from now on.
    pub fn set_party(&self, party: Party) {
        self.0.party.store(party.0, Ordering::Release);
    }

    /// The cluster; all zero until it is known.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.0.cluster.get().copied().unwrap_or_default()
    }

    /// The process is of this cluster from now on, and connections of another are refused: unless it is
    /// of another already, or this is none. Returns whether it is of this one.
    pub fn join(&self, cluster: ClusterId) -> bool {
        cluster != ClusterId::default() && *self.0.cluster.get_or_init(|| cluster) == cluster
    }

    /// Whether the process is of this cluster, or may become so: one side does not know its own yet.
    #[must_use]
    pub fn may_join(&self, cluster: ClusterId) -> bool {
        let (ours, unknown) = (self.cluster(), ClusterId::default());
        ours == cluster || ours == unknown || cluster == unknown
    }

    /// The same with the party set, for building one in an expression.
    #[must_use]
    pub fn with_party(self, party: Party) -> Self {
        self.set_party(party);
        self
    }

    /// The same with the cluster set, for building one in an expression.
    #[must_use]
    pub fn with_cluster(self, cluster: ClusterId) -> Self {
        self.join(cluster);
        self
    }

    /// The cluster's shared key.
    #[must_use]
    pub fn key(&self) -> Option<&SharedKey> {
        self.0.key.as_ref()
    }

    /// The name in its certificate, if it has one of its own.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.0.name.get().map(String::as_str)
    }

    /// The servers of the cluster, each with the name in its certificate, take the place of those known before.
    pub fn know_servers(&self, servers: impl IntoIterator<Item = (ServerId, Option<String>)>) {
        *self.0.servers.lock() = servers.into_iter().collect();
    }

    /// These, and nobody else, are not talked to from now on.
    pub fn block(&self, blocked: BTreeSet<Holder>) {
        let mut known = self.0.blocked.lock();
        if *known != blocked {
            *known = blocked;
            self.0.blockings.fetch_add(1, Ordering::Release);
        }
    }

    /// As long as this is the same, so is what [`Identity::admit`] says.
    pub(crate) fn blockings(&self) -> u64 {
        self.0.blockings.load(Ordering::Acquire)
    }

    /// Whether who has proved that is talked to at all.
    pub(crate) fn admit(&self, proved: &Proved) -> Result<(), Refusal> {
        let holder = proved.holder();
        if holder.is_none_or(|holder| !self.0.blocked.lock().contains(&holder)) {
            return Ok(());
        }
        Err(Refusal::Blocked(proved.to_string()))
    }

    /// Whether who has proved that may be this server, as far as is known. A server takes nobody for one that it has
    /// not heard of, and takes in none before it is one itself. A coordinator judges each request, and others have
    /// looked for just this one.
    pub(crate) fn may_be_enlisted(&self, said: ServerId, proved: &Proved, accepts: bool) -> bool {
        match self.0.servers.lock().get(&said) {
            Some(name) => proved.is_named(name.as_deref()),
            None if *proved == Proved::Trusted => true,
            None if accepts => self.party().as_coordinator().is_some(),
            None => self.party().as_server().is_none(),
        }
    }

    /// The same with a certificate of its own; without one, the shared key is made into one.
    ///
    /// # Panics
    /// When the identity was in use before.
    #[cfg(feature = "sockets")]
    #[must_use]
    pub fn with_credentials(self, credentials: Credentials) -> Self {
        if let Some(name) = credentials.name() {
            drop(self.0.name.set(name));
        }
        let set = self.0.credentials.set(Some(credentials));
        assert!(set.is_ok(), "credentials come before connections");
        self
    }

    /// A process that talks to anybody in plain, and takes everybody at their word. Others like it are all that talk
    /// to it.
    #[cfg(feature = "sockets")]
    #[must_use]
    pub fn insecure() -> Self {
        let identity = Self::new(Some(SharedKey::NO_SECRET));
        drop(identity.0.credentials.set(None));
        identity
    }

    /// Whether it talks to anybody in plain.
    #[cfg(feature = "sockets")]
    #[must_use]
    pub fn is_insecure(&self) -> bool {
        self.key() == Some(&SharedKey::NO_SECRET)
    }

    /// Whether others will believe that it is this party.
    #[cfg(feature = "sockets")]
    #[must_use]
    pub fn may_be(&self, party: Party) -> bool {
        let proves = self.credentials().and_then(Credentials::proves);
        proves.is_none_or(|proved| proved.may_be(party))
    }

    /// Whether it talks to processes of other users or machines at all.
    #[cfg(feature = "sockets")]
    pub(crate) fn talks_to_others(&self) -> bool {
        self.is_insecure() || self.credentials().is_some()
    }

    /// What it proves itself with to processes that run for others, if it can.
    #[cfg(feature = "sockets")]
    pub(crate) fn credentials(&self) -> Option<&Credentials> {
        let of_key = || self.key().map(Credentials::of_key);
        self.0.credentials.get_or_init(of_key).as_ref()
    }
}

/// One side of a connection, as it says or as it is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartyInCluster {
    pub(crate) party: Party,
    pub(crate) cluster: ClusterId,
}

/// Why one side may not connect to another, whatever they want of each other (SAFETY 30). A side that does
/// not know its cluster may only be, or ask, a coordinator: one that forms a group or finds it, or one that
/// says of which cluster who asks is. A server asks as a server only those of its own cluster.
pub(crate) fn may_meet(connecting: PartyInCluster, accepting: PartyInCluster) -> Result<(), Apart> {
    let unknown = ClusterId::default();
    if connecting.cluster != unknown && accepting.cluster != unknown {
        return if connecting.cluster == accepting.cluster {
            Ok(())
        } else {
            Err(Apart::Cluster)
        };
    }
    let asks = accepting.party.as_coordinator().is_some() && connecting.party.as_server().is_none();
    if asks || mutants::HELLO_UNKNOWN_CLUSTER.is_planted() {
        Ok(())
    } else {
        Err(Apart::Unknown)
    }
}

/// Why two sides may not connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Apart {
    /// They are of different clusters.
    Cluster,
    /// One does not know its cluster.
    Unknown,
}

impl Apart {
    /// What a side of this cluster tells the other: who has to know it may learn it from that.
    pub(crate) fn refusal(self, ours: ClusterId) -> Refusal {
        match self {
            Self::Unknown if ours == ClusterId::default() => Refusal::NoCluster,
            Self::Cluster | Self::Unknown => Refusal::Cluster(ours),
        }
    }
}

/// Whether what is meant for `to` is for `me`: by name, or for whoever is there (SAFETY 6).
pub(crate) fn is_for(me: Party, to: Party) -> bool {
    to == Party::NONE || to == me || mutants::IGNORE_SERVER_ID.is_planted()
}
