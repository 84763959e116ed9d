//! Listening, accepting, and stopping.
//!
//! # Invariants
//! 1. Without a key or a certificate a process listens on this machine only.
//! 2. Open connections are bounded ([`super::slots`]); a further one is refused as `Busy`.
//! 3. Connections never use up the process's file descriptors.
//! 4. Only processes of this user get shared memory. The handshake follows as on any stream.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ramkeep_wire::Party;
use ramkeep_wire::hello::Refusal;
use rustix::process::{Resource, getrlimit};
use socket2::{Domain, Protocol, Type};
use tokio::net::{TcpListener, UnixListener};

use super::connection::Connection;
use super::shared::{ConnectionPermit, ListenerState};
use crate::net::auth::same_user;
use crate::net::clock;
use crate::net::throttle::LogThrottle;
use crate::net::transport::Transport;
use crate::net::transport::socket::Unwatched;
use crate::net::transport::stream::Source;
use crate::net::worker::{WorkerHandle, WorkerPool};
use crate::protocol::address::Address;
use crate::protocol::hello::refusal_envelope;
use crate::protocol::identity::Identity;
use crate::protocol::service::Router;

/// The listen backlog; the kernel may cap it. When it overflows, the peer's kernel retries after a
/// second, which is longer than the peer waits.
const BACKLOG: i32 = 4_096;
/// File descriptors kept for other uses, such as a journal or outgoing connections. At most an
/// eighth of the process's limit is kept.
const RESERVED_FILES: u64 = 128;
/// The delay after an accept that failed for lack of descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Why binding an address failed.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Other machines can reach the address, and this process cannot authenticate them.
    #[error(
        "{0} can be reached from other machines and this process cannot authenticate them: listen on 127.0.0.1, or use a key file or a certificate"
    )]
    NotLoopback(SocketAddr),
    /// The host name does not resolve.
    #[error("{address} does not resolve: {error}")]
    Resolve {
        /// The address to listen on.
        address: Address,
        /// The resolver's error.
        error: io::Error,
    },
    /// The system refused.
    #[error("cannot listen on {address}: {error}")]
    Io {
        /// The address to listen on.
        address: Address,
        error: io::Error,
    },
}

enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
    /// An abstract socket beside a TCP address.
    Abstract(UnixListener, Transport),
}

impl Listener {
    async fn accept(&self) -> io::Result<(Unwatched, Source)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                Ok((Unwatched::Tcp(stream.into_std()?), from.ip().into()))
            }
            Self::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                let peer = stream.peer_cred()?;
                Ok((Unwatched::Unix(stream.into_std()?, peer), Source::User(peer.uid())))
            }
            Self::Abstract(listener, transport) => {
                let (stream, _) = listener.accept().await?;
                let peer = stream.peer_cred()?;
                // An abstract socket has no file permissions that would keep other users out.
                if !same_user::is_mine(peer.uid(), false) {
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
                let socket = match transport {
                    Transport::Shm => Unwatched::Shm(stream.into_std()?, peer),
                    _ => Unwatched::Unix(stream.into_std()?, peer),
                };
                Ok((socket, Source::User(peer.uid())))
            }
        }
    }
}

/// Allows only loopback addresses, unless the process can talk to other machines.
pub(crate) fn check_bind(address: SocketAddr, allows_remote: bool) -> Result<(), BindError> {
    if allows_remote || address.ip().to_canonical().is_loopback() {
        Ok(())
    } else {
        Err(BindError::NotLoopback(address))
    }
}

fn bind(address: &Address, allows_remote: bool) -> Result<(Listener, Address), BindError> {
    let failed = |error| BindError::Io { address: address.clone(), error };
    match address {
        Address::Tcp { host, port } => {
            let resolved = (host.as_str(), *port).to_socket_addrs();
            let resolved = resolved.and_then(|mut all| {
                all.next().ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))
            });
            let at =
                resolved.map_err(|error| BindError::Resolve { address: address.clone(), error })?;
            check_bind(at, allows_remote)?;
            let listener = bind_tcp(at).map_err(failed)?;
            let bound = listener.local_addr().map_err(failed)?;
            Ok((Listener::Tcp(listener), bound.into()))
        }
        Address::Unix(path) => {
            let listener = bind_unix(path).map_err(failed)?;
            Ok((Listener::Unix(listener), address.clone()))
        }
    }
}

fn bind_tcp(at: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket2::Socket::new(Domain::for_address(at), Type::STREAM, Some(Protocol::TCP))?;
    // A restarted process needs its port while old connections are in TIME_WAIT.
    socket.set_reuse_address(true)?;
    socket.bind(&at.into())?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    TcpListener::from_std(socket.into())
}

fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    match UnixListener::bind(path) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            // A killed process leaves a socket without a listener. Remove no other file.
            let is_socket = std::fs::symlink_metadata(path)?.file_type().is_socket();
            match UnixStream::connect(path) {
                Err(refused) if is_socket && refused.kind() == io::ErrorKind::ConnectionRefused => {
                    std::fs::remove_file(path)?;
                    UnixListener::bind(path)
                }
                _ => Err(error),
            }
        }
        other => other,
    }
}

/// A listening socket being served. Dropping it changes nothing; see [`Serving::stop`].
pub struct Serving {
    address: Address,
    shared: Arc<ListenerState>,
    accepting: Vec<tokio::task::JoinHandle<()>>,
}

impl WorkerPool {
    /// Listens at `address` and assigns connections to the workers round-robin. Envelopes go to the
    /// services of `router`.
    ///
    /// # Errors
    /// When the address cannot be bound, or needs credentials that this process lacks.
    pub fn serve(
        &self,
        address: &Address,
        identity: &Identity,
        router: Router,
    ) -> Result<Serving, BindError> {
        let _entered = self.runtime().enter();
        let (listener, bound) = bind(address, identity.allows_remote_peers())?;
        if identity.is_insecure() {
            tracing::warn!(address = %bound, "INSECURE: whoever reaches this process may read, change and remove everything");
        }
        let mut serving = Serving {
            address: bound,
            shared: ListenerState::new(identity, router, self.limits),
            accepting: Vec::new(),
        };
        self.accept(&mut serving, listener);
        Ok(serving)
    }

    /// Offers the faster transports that the identity allows beside a TCP address. If one cannot be
    /// offered, this logs why, and peers use a slower one.
    #[must_use]
    pub fn offer_transports(&self, mut serving: Serving) -> Serving {
        let _entered = self.runtime().enter();
        let Some(address) = serving.address.as_ip() else {
            return serving;
        };
        for transport in serving.shared.identity.transport().local_transports() {
            match transport
                .abstract_address(address)
                .and_then(|name| UnixListener::bind_addr(&name))
            {
                Ok(listener) => self.accept(&mut serving, Listener::Abstract(listener, transport)),
                Err(error) => {
                    tracing::warn!(%address, %transport, %error, "cannot offer this transport: local peers use a slower one");
                }
            }
        }
        serving
    }

    fn accept(&self, serving: &mut Serving, listener: Listener) {
        let unlink = match &serving.address {
            Address::Unix(path) => Some(Unlink(path.clone())),
            Address::Tcp { .. } => None,
        };
        serving.accepting.push(self.runtime().spawn(accept_all(Accept {
            listener,
            shared: serving.shared.clone(),
            workers: self.workers.clone(),
            turn: self.next.clone(),
            _unlink: unlink,
        })));
    }
}

/// Removes a Unix socket's file when dropped.
struct Unlink(PathBuf);

impl Drop for Unlink {
    fn drop(&mut self) {
        // The file may be gone already. If it stays, the next bind replaces it.
        let _ = std::fs::remove_file(&self.0);
    }
}

struct Accept {
    listener: Listener,
    shared: Arc<ListenerState>,
    workers: Vec<WorkerHandle>,
    turn: Arc<AtomicUsize>,
    _unlink: Option<Unlink>,
}

async fn accept_all(accept: Accept) {
    let failures = LogThrottle::new();
    loop {
        match accept.listener.accept().await {
            Ok((socket, source)) => accept.assign(socket, source),
            Err(error) if is_connection_error(&error) => {}
            Err(error) => {
                if let Some(times) = failures.count(clock::now()) {
                    tracing::warn!(%error, times, "cannot accept connections for now");
                }
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::Interrupted
            | io::ErrorKind::NotConnected
            | io::ErrorKind::InvalidInput
    )
}

impl Accept {
    fn assign(&self, socket: Unwatched, source: Source) {
        let Some(permit) = self.permit(&socket, source) else {
            let party = self.shared.identity.party();
            // Best effort: a new socket takes these few bytes, or the peer sees it closed.
            let _ = socket.send(&refusal_envelope(&Refusal::Busy, party, Party::NONE));
            return;
        };
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let worker = &self.workers[turn % self.workers.len()];
        let shared = self.shared.clone();
        let on = worker.clone();
        worker.runtime.spawn(Connection::serve(socket, turn as u64, shared, on, permit));
    }

    /// A permit for the new connection, if slots and file descriptors allow it.
    fn permit(&self, socket: &Unwatched, source: Source) -> Option<ConnectionPermit> {
        let max_files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let kept = RESERVED_FILES.min(max_files / 8);
        // The system gives each file the lowest number that is free.
        let left = max_files.saturating_sub(socket.as_fd().as_raw_fd().unsigned_abs().into());
        let is_low_on_files = left <= 2 * kept;
        (left > kept)
            .then(|| ListenerState::permit(&self.shared, clock::now(), source, is_low_on_files))?
    }
}

impl Serving {
    /// The bound address, with the port that the system chose.
    #[must_use]
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Shuts down gracefully: stops accepting, sends held replies, notifies peers, and closes.
    /// Replies that are not sent within `grace` are dropped.
    pub async fn stop(self, grace: Duration) {
        // The port comes last, so that a successor that gets it finds the other names free.
        for accepting in self.accepting.into_iter().rev() {
            accepting.abort();
            // Wait until the address is free again. An aborted task has no result.
            let _ = accepting.await;
        }
        self.shared.stop(clock::now() + grace).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_file_that_is_no_socket_stays() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notes");
        std::fs::write(&path, "mine").unwrap();
        assert!(bind_unix(&path).is_err());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "mine");
        std::fs::remove_file(&path).unwrap();
        drop(bind_unix(&path).unwrap());
        assert!(bind_unix(&path).is_ok(), "left by who was killed");
    }

    #[test]
    fn without_a_key_only_loopback_is_listened_at() {
        for text in ["0.0.0.0:1", "[::]:1", "192.0.2.7:1", "[2001:db8::1]:1"] {
            let address = text.parse().expect(text);
            assert!(matches!(check_bind(address, false), Err(BindError::NotLoopback(_))));
            assert!(check_bind(address, true).is_ok());
        }
        for text in ["127.0.0.1:1", "127.8.9.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
            assert!(check_bind(text.parse().expect(text), false).is_ok());
        }
    }
}
