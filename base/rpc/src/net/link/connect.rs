//! Making a link: to the first address of a name that answers, by the fastest transport that works.
//!
//! A name may have an address that drops all packets, so attempts overlap. With two addresses:
//!
//! ```text
//!   0 ms   first address:  shared memory, else a Unix socket, else TCP ...
//! 100 ms   second address: the same; sooner if the first has failed
//! ```
//!
//! # Invariants
//! 1. The address decides whether plaintext may be used. The transport does not.
//! 2. A refusal ends the attempt. After any other failure the next transport or address is tried.
//! 3. "Nobody listens" is reported only if no address is silent.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{ClusterId, Party, Role};
use tokio::time::{Instant, sleep};

use super::dial::Endpoint;
use super::names::{LookupError, NAMES, Names};
use super::sharing::Link;
use crate::net::auth::handshake::{self, HandshakeError};
use crate::net::auth::tls::Credentials;
use crate::net::clock;
use crate::net::platform::KNOWS_LOCAL_USERS;
use crate::net::polling::PollMode;
use crate::net::throttle::LogThrottle;
use crate::net::transport::Transport;
use crate::net::transport::socket::Socket;
use crate::protocol::address::Address;
use crate::protocol::identity::Identity;

/// The attempts at the addresses of a name start one after the other, all within this time. A
/// process that searches for a coordinator allows half a second for a connection.
const STAGGER: Duration = Duration::from_millis(200);

/// Why connecting failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// Nothing answers there, or the name has no address.
    #[error("cannot connect to {address}: {error}")]
    Io {
        /// The address that was tried.
        address: Address,
        error: io::Error,
    },
    /// Something answers, but the handshake failed.
    #[error("no link to {address}: {error}")]
    Handshake {
        /// The address that was tried.
        address: Address,
        error: HandshakeError,
    },
}

impl ConnectError {
    /// The refusal, if one side refused the other.
    #[must_use]
    pub fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Handshake { error, .. } => error.refusal(),
            Self::Io { .. } => None,
        }
    }

    /// The cluster of the peer, if it refused this process for belonging to another.
    #[must_use]
    pub fn other_cluster(&self) -> Option<ClusterId> {
        match self.refusal()? {
            Refusal::Cluster(cluster) if !self.is_not_a_coordinator() => Some(*cluster),
            _ => None,
        }
    }

    /// Whether a process that expected a coordinator has reached a server.
    pub(crate) fn is_not_a_coordinator(&self) -> bool {
        use HandshakeError::NotACoordinator;
        matches!(self, Self::Handshake { error: NotACoordinator(_), .. })
    }

    /// Whether a retry will fail in the same way until the configuration changes.
    #[must_use]
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Handshake { error, .. } if error.is_final())
    }

    /// Whether a process runs there, but the two sides lack a key or certificate that both accept.
    #[must_use]
    pub fn is_about_credentials(&self) -> bool {
        let Self::Handshake { error, .. } = self else { return false };
        error.is_auth_failure()
            || matches!(error, HandshakeError::NoCredentials)
            || matches!(error.refusal(), Some(Refusal::Stranger))
    }

    /// Whether the hello or TLS was rejected, so that another transport or address would fail too.
    fn is_rejection(&self) -> bool {
        use HandshakeError::{Hello, Tls};
        matches!(self, Self::Handshake { error: Hello(_) | Tls(_), .. })
    }

    /// The priority of this error. If several addresses fail, the highest rank is reported.
    fn rank(&self) -> u8 {
        match self {
            Self::Handshake { error: HandshakeError::NoCredentials, .. } => 0,
            Self::Io { error, .. } => match error.kind() {
                io::ErrorKind::TimedOut => 3,
                io::ErrorKind::ConnectionRefused => 2,
                _ => 1,
            },
            Self::Handshake { .. } => 4,
        }
    }
}

impl Link {
    /// Connects to `address`, and expects the party `to` (`NONE`: any). The link lives on the
    /// current tokio runtime, and may be used from any runtime.
    ///
    /// # Errors
    /// When the name has no address, no address answers in 0.7 seconds, or the handshake fails.
    pub async fn connect(
        address: &Address,
        identity: &Identity,
        to: Party,
        mode: PollMode,
    ) -> Result<Self, ConnectError> {
        let connector = Connector { address, identity, to, mode };
        // A coordinator admits a process that does not know its cluster yet.
        let seeks_cluster = identity.cluster() == ClusterId::default()
            && [to, identity.party()].map(Party::as_server) == [None; 2];
        let connected = connector.connect(&NAMES).await;
        connected.map_err(|error| match error.refusal() {
            Some(refusal @ (Refusal::Cluster(_) | Refusal::NoCluster)) if seeks_cluster => {
                connector.no_link(HandshakeError::NotACoordinator(refusal.clone()))
            }
            _ => error,
        })
    }
}

/// The arguments of [`Link::connect`].
struct Connector<'a> {
    address: &'a Address,
    identity: &'a Identity,
    to: Party,
    mode: PollMode,
}

impl Connector<'_> {
    async fn connect(&self, names: &Names) -> Result<Link, ConnectError> {
        match self.address {
            Address::Unix(path) => self.by_endpoint(Endpoint::Path(path), true).await,
            Address::Tcp { host, port } => match names.resolve(host, *port).await {
                Ok(addresses) => self.by_any_ip(&addresses).await,
                Err(error) => Err(self.unresolved(error)),
            },
        }
    }

    /// Races the addresses. The next attempt starts when one fails or is slow; slow ones continue.
    async fn by_any_ip(&self, addresses: &[SocketAddr]) -> Result<Link, ConnectError> {
        let head_start = STAGGER / u32::try_from(addresses.len()).unwrap_or(u32::MAX);
        let mut waiting = addresses.iter().map(|at| Box::pin(self.by_ip(*at)));
        let mut attempts: Vec<_> = waiting.next().into_iter().collect();
        let mut next = pin!(sleep(head_start));
        let mut failures = Vec::new();
        while !attempts.is_empty() {
            let first_end = poll_fn(|cx| {
                let mut polled =
                    attempts.iter_mut().map(|attempt| attempt.as_mut().poll(cx)).enumerate();
                let ended = polled.find_map(|(at, poll)| match poll {
                    Poll::Ready(end) => Some((at, end)),
                    Poll::Pending => None,
                });
                ended.map_or(Poll::Pending, Poll::Ready)
            });
            tokio::select! {
                biased;
                (at, end) = first_end => match end {
                    Err(error) if !error.is_rejection() => {
                        drop(attempts.remove(at));
                        failures.push(error);
                    }
                    end => return end,
                },
                () = &mut next, if waiting.len() > 0 => {}
            }
            attempts.extend(waiting.next());
            next.as_mut().reset(Instant::now() + head_start);
        }
        // A timeout outranks a closed port: the process may live at the silent address.
        let failure = failures.into_iter().max_by_key(ConnectError::rank);
        Err(failure.expect("a name that is resolved has an address"))
    }

    async fn by_ip(&self, at: SocketAddr) -> Result<Link, ConnectError> {
        let is_loopback = at.ip().to_canonical().is_loopback();
        let can_be_vouched_for = is_loopback && KNOWS_LOCAL_USERS;
        if !can_be_vouched_for && !self.identity.allows_remote_peers() {
            return Err(self.no_link(HandshakeError::NoCredentials));
        }
        let is_local = is_loopback || at.ip().is_unspecified();
        // Only servers offer more than TCP.
        let fastest = match self.to.as_coordinator() {
            Some(_) => Transport::Tcp,
            None => self.identity.transport(),
        };
        for transport in fastest.local_transports() {
            match self.by_endpoint(Endpoint::Ip(at, transport), is_local).await {
                Err(error) if !error.is_rejection() => {
                    tracing::trace!(%transport, %error, "trying the next transport");
                }
                end => return end,
            }
        }
        self.by_endpoint(Endpoint::Ip(at, Transport::Tcp), is_local).await
    }

    async fn by_endpoint(&self, at: Endpoint<'_>, is_local: bool) -> Result<Link, ConnectError> {
        let credentials = self.identity.credentials();
        let encrypts = |own: &Credentials| own.are_used_everywhere() || self.identity.is_portable();
        let may_use_plaintext = is_local && !credentials.is_some_and(encrypts);
        match self.open(at, may_use_plaintext).await {
            // The peer is local, but plaintext was refused: try TLS.
            Err(error) if error.refusal() == Some(&Refusal::Stranger) && credentials.is_some() => {
                self.open(at, false).await
            }
            end => end,
        }
    }

    async fn open(&self, at: Endpoint<'_>, may_use_plaintext: bool) -> Result<Link, ConnectError> {
        let stream = at.dial(self.mode, self.identity.is_portable()).await;
        let socket = Socket::from(stream.map_err(|error| self.no_stream(error))?);
        let is_plaintext = may_use_plaintext || self.identity.is_insecure();
        match handshake::connect(&socket, self.identity, self.to, is_plaintext).await {
            Ok(opened) => Ok(Link::new(socket, &opened, self.mode)),
            Err(error) => {
                if error.is_auth_failure() && self.logs_failures() {
                    error.log(self.address);
                }
                Err(self.no_link(error))
            }
        }
    }

    /// Whether to log failures. A client returns them, but servers and coordinators only retry.
    fn logs_failures(&self) -> bool {
        matches!(self.identity.party().role(), Role::Server | Role::Coordinator)
    }

    fn unresolved(&self, error: LookupError) -> ConnectError {
        static UNRESOLVED: LogThrottle = LogThrottle::new();
        if self.logs_failures()
            && let Some(times) = UNRESOLVED.count(clock::now())
        {
            tracing::warn!(%error, times, "a peer has no address: check its name and the resolver");
        }
        self.no_stream(io::Error::other(error))
    }

    fn no_stream(&self, error: io::Error) -> ConnectError {
        let address = self.address.clone();
        ConnectError::Io { address, error }
    }

    fn no_link(&self, error: HandshakeError) -> ConnectError {
        let address = self.address.clone();
        ConnectError::Handshake { address, error }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use ramkeep_wire::ServerId;

    use super::*;
    use crate::{Router, WorkerPool};

    #[tokio::test]
    async fn a_silent_first_address_is_passed_over_and_proves_no_absence() {
        let names = Names::new(|_| Ok([2, 1].map(|last| ([127, 0, 0, last], 0).into()).into()));
        let pool = WorkerPool::start(1, PollMode::Never).unwrap();
        let identity = Identity::new(None).with_cluster(ClusterId([1; 16]));
        let server = Identity::new(None)
            .with_cluster(ClusterId([1; 16]))
            .with_party(Party::server(ServerId(7)));
        let serving = pool.serve(&"127.0.0.1:0".parse().unwrap(), &server, Router::new());
        let serving = serving.unwrap();
        let port = serving.address().as_ip().unwrap().port();
        let _silent = TcpListener::bind(("127.0.0.2", port)).unwrap();
        let connector = Connector {
            address: &format!("db:{port}").parse().unwrap(),
            identity: &identity,
            to: Party::NONE,
            mode: PollMode::Never,
        };
        connector.connect(&names).await.unwrap();
        serving.stop(Duration::ZERO).await;
        let error = connector.connect(&names).await.unwrap_err().to_string();
        assert!(error.contains("did not finish the handshake"), "{error}");
    }
}
