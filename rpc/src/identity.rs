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

use crate::mutants;
use crate::proved::Proved;

#[cfg(feature = "sockets")]
use crate::tls::{Credentials, CredentialsError, shared_key};
#[cfg(feature = "sockets")]
use crate::transport::Transport;

/// Party, cluster and shared key of a process. Clones share one state.
#[derive(Clone, Debug)]
pub struct Identity(Arc<IdentityState>);

#[derive(Debug, Default)]
struct IdentityState {
    party: AtomicU64,
    cluster: OnceLock<ClusterId>,
    key: Option<SharedKey>,
    /// Set to play an earlier release.
    newest: OnceLock<ProtocolVersion>,
    /// The name in its certificate.
    name: OnceLock<String>,
    /// The servers that it knows of, with the names in their certificates.
    servers: Mutex<BTreeMap<ServerId, Option<String>>>,
    blocked: Mutex<BTreeSet<Holder>>,
    /// Counts the changes of `blocked`.
    blockings: AtomicU64,
    /// For TLS with processes of other users and machines.
    #[cfg(feature = "sockets")]
    credentials: OnceLock<Option<Credentials>>,
    #[cfg(feature = "sockets")]
    transport: Mutex<Transport>,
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

    /// Makes the party known. Envelopes for another are refused from now on.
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

    /// The newest version that this process speaks.
    #[must_use]
    pub fn newest(&self) -> ProtocolVersion {
        (self.0.newest.get().copied()).unwrap_or(ProtocolVersion::NEWEST)
    }

    /// The same as a release that speaks nothing after `newest`, for tests of mixed versions.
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

    /// The name in its certificate, if it has one of its own.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.0.name.get().map(String::as_str)
    }

    /// Replaces the known servers and their certificate names.
    pub fn know_servers(&self, servers: impl IntoIterator<Item = (ServerId, Option<String>)>) {
        *self.0.servers.lock() = servers.into_iter().collect();
    }

    /// Replaces the set of blocked names.
    pub fn block(&self, blocked: BTreeSet<Holder>) {
        let mut known = self.0.blocked.lock();
        if *known != blocked {
            *known = blocked;
            self.0.blockings.fetch_add(1, Ordering::Release);
        }
    }

    /// A counter that changes whenever the result of [`Identity::admit`] may change.
    #[cfg(feature = "sockets")]
    pub(crate) fn blockings(&self) -> u64 {
        self.0.blockings.load(Ordering::Acquire)
    }

    /// Refuses a peer whose certificate is blocked.
    pub(crate) fn admit(&self, proved: &Proved) -> Result<(), Refusal> {
        let holder = proved.holder();
        if holder.is_none_or(|holder| !self.0.blocked.lock().contains(&holder)) {
            return Ok(());
        }
        Err(Refusal::Blocked(proved.to_string()))
    }

    /// Whether this process knows the certificate name of a server.
    pub(crate) fn knows_server(&self, server: ServerId) -> bool {
        self.0.servers.lock().contains_key(&server)
    }

    /// Whether the peer may be the server `said`. A known server needs the matching certificate
    /// name. An unknown server with a certificate passes in two cases: a coordinator accepts it,
    /// and checks each request later; or a process that is not an enlisted server connects to it.
    pub(crate) fn may_be_enlisted(&self, said: ServerId, proved: &Proved, accepts: bool) -> bool {
        match self.0.servers.lock().get(&said) {
            Some(name) => proved.is_named(name.as_deref()),
            None if *proved == Proved::Trusted => true,
            None if accepts => self.party().as_coordinator().is_some(),
            None => self.party().as_server().is_none(),
        }
    }
}

#[cfg(feature = "sockets")]
impl Identity {
    /// An identity from the key in `key_file`, or from the files in the directory `certificate`.
    /// Without either, the process talks only to its own user on its own machine. For `everywhere`
    /// see [`Credentials::everywhere`]. `insecure` gives [`Identity::insecure`] and excludes the
    /// other arguments.
    ///
    /// # Errors
    /// When a file can't be read or is not what it should be, or there is none to encrypt with.
    pub fn from_files(
        key_file: Option<&std::path::Path>,
        certificate: Option<&std::path::Path>,
        everywhere: bool,
        insecure: bool,
    ) -> Result<Self, CredentialsError> {
        if insecure {
            let is_alone = key_file.is_none() && certificate.is_none() && !everywhere;
            return is_alone
                .then(Self::insecure)
                .ok_or(CredentialsError::Insecure);
        }
        // A certificate replaces the shared key.
        let key_file = key_file.filter(|_| certificate.is_none());
        let identity = Self::new(key_file.map(shared_key).transpose()?);
        let credentials = match (certificate, identity.key()) {
            (Some(directory), _) => Credentials::from_directory(directory)?,
            (None, Some(key)) => Credentials::of_key(key),
            (None, None) if everywhere => return Err(CredentialsError::None),
            (None, None) => return Ok(identity),
        };
        Ok(identity.with_credentials(match everywhere {
            true => credentials.everywhere(),
            false => credentials,
        }))
    }

    /// Sets the TLS credentials. By default they are derived from the shared key.
    ///
    /// # Panics
    /// When the identity was in use before.
    #[must_use]
    pub fn with_credentials(self, credentials: Credentials) -> Self {
        if let Some(Proved::Certified { name, .. }) = credentials.proves() {
            drop(self.0.name.set(name));
        }
        let set = self.0.credentials.set(Some(credentials));
        assert!(set.is_ok(), "credentials come before connections");
        self
    }

    /// Sets the fastest transport that this process uses and offers.
    #[must_use]
    pub fn with_transport(self, transport: Transport) -> Self {
        *self.0.transport.lock() = transport;
        self
    }

    pub(crate) fn transport(&self) -> Transport {
        *self.0.transport.lock()
    }

    /// An identity that neither encrypts nor authenticates. Only insecure peers talk to it.
    #[must_use]
    pub fn insecure() -> Self {
        let identity = Self::new(Some(SharedKey::NO_SECRET));
        drop(identity.0.credentials.set(None));
        identity
    }

    /// Whether this is an [insecure](Identity::insecure) identity.
    #[must_use]
    pub fn is_insecure(&self) -> bool {
        self.key() == Some(&SharedKey::NO_SECRET)
    }

    /// Whether this process's certificate allows it to be `party`.
    #[must_use]
    pub fn may_be(&self, party: Party) -> bool {
        let proves = self.credentials().and_then(Credentials::proves);
        proves.is_none_or(|proved| proved.may_be(party))
    }

    /// Whether it talks to processes of other users or machines at all.
    pub(crate) fn talks_to_others(&self) -> bool {
        self.is_insecure() || self.credentials().is_some()
    }

    /// The TLS credentials, if there is a certificate or a shared key.
    pub(crate) fn credentials(&self) -> Option<&Credentials> {
        let of_key = || self.key().map(Credentials::of_key);
        self.0.credentials.get_or_init(of_key).as_ref()
    }
}

/// One side of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartyInCluster {
    pub(crate) party: Party,
    pub(crate) cluster: ClusterId,
}

/// Checks that both sides belong to one cluster (SAFETY 30). A side may lack a cluster only on a
/// connection to a coordinator, where it forms a group or learns its cluster. An enlisted server
/// never makes such a connection.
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
    /// The refusal to send. It names our cluster, so that the peer can learn it.
    pub(crate) fn refusal(self, ours: ClusterId) -> Refusal {
        match self {
            Self::Unknown if ours == ClusterId::default() => Refusal::NoCluster,
            Self::Cluster | Self::Unknown => Refusal::Cluster(ours),
        }
    }
}

/// Whether an envelope addressed to `to` is for `me`. `NONE` addresses any process (SAFETY 6).
pub(crate) fn is_for(me: Party, to: Party) -> bool {
    to == Party::NONE || to == me || mutants::IGNORE_SERVER_ID.is_planted()
}
