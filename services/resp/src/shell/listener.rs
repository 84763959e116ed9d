//! Accepts connections, and authenticates their peers.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::time::Duration;

use ramkeep_rpc::tls::FIRST_BYTE;
use ramkeep_rpc::{Identity, PeerPrincipal};
use ramkeep_wire::Role;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsAcceptor;

use super::Front;
use super::clients::ClientRecord;
use super::connection::RespConnection;
use super::session::RespSession;
use super::socket::RespSocket;
use crate::core::User;
use crate::limits::{LOGIN_TIMEOUT, MAX_CONNECTIONS};

/// Backoff after a failed accept, for example for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Idle time before the first TCP keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const ACCESS_DENIED: &str = "DENIED this front admits its own user on its own machine (not with --encrypt). All \
    others need TLS, with a certificate or a password, or a front with --allow-plaintext; \
    see docs/redis.md";
const UNIDENTIFIED: &str = "it needs TLS, or has closed before the front could identify its user; its \
    commands do not run";

/// Lists and counts a connection while it lives.
struct OpenClient {
    front: Rc<Front>,
    record: Rc<ClientRecord>,
}

impl OpenClient {
    fn new(front: &Rc<Front>, ends: [SocketAddr; 2], descriptor: i32) -> Self {
        let mut report = front.settings.report.lock();
        report.connections_opened += 1;
        report.connections += 1;
        let record = Rc::new(ClientRecord::new(report.connections_opened, ends, descriptor));
        front.clients.borrow_mut().insert(record.id, record.clone());
        Self { front: front.clone(), record }
    }
}

impl Drop for OpenClient {
    fn drop(&mut self) {
        self.front.clients.borrow_mut().remove(&self.record.id);
        self.front.settings.report.lock().connections -= 1;
    }
}

pub(super) async fn accept(front: Rc<Front>, listener: TcpListener, identity: Identity) {
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let Ok(ours) = stream.local_addr() else {
            continue;
        };
        let open = OpenClient::new(&front, [from, ours], stream.as_raw_fd());
        let record = open.record.clone();
        let is_surplus = front.clients.borrow().len() > MAX_CONNECTIONS;
        // The kernel soon forgets the user of a client that has closed, so no command may run before this.
        let is_trusted = !is_surplus && identity.allows_plaintext(from, ours);
        let identity = identity.clone();
        let task = tokio::task::spawn_local(async move {
            let OpenClient { front, record } = &open;
            let result = if is_surplus {
                refuse(front, stream, "ERR max number of clients reached").await
            } else {
                handle_connection(front, stream, &identity, record, is_trusted).await
            };
            if let Err(error) = result {
                tracing::debug!(%from, %error, "a connection has failed");
            }
        });
        record.task.get_or_init(|| task.abort_handle());
    }
}

async fn refuse(front: &Front, stream: TcpStream, why: &str) -> io::Result<()> {
    front.settings.report.lock().refused += 1;
    RespConnection::new(stream).close_with(why.to_owned()).await
}

async fn handle_connection(
    front: &Rc<Front>,
    stream: TcpStream,
    identity: &Identity,
    record: &ClientRecord,
    is_trusted: bool,
) -> io::Result<()> {
    let ends = record.ends;
    let deadline = Instant::now() + LOGIN_TIMEOUT;
    stream.set_nodelay(true)?;
    let probes = TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_IDLE / 3);
    SockRef::from(&stream).set_tcp_keepalive(&probes.with_retries(3))?;
    let mut first = [0];
    let peeked = if is_trusted {
        stream.peek(&mut first).await?
    } else {
        timeout_at(deadline, stream.peek(&mut first)).await??
    };
    if first != [FIRST_BYTE] {
        if is_trusted || front.settings.allows_plaintext {
            let connection =
                RespConnection::new(RespSocket::new(stream, &record.caller, &front.tcp_budget));
            let user = is_trusted.then_some(User::Trusted);
            return connection.serve(RespSession::new(front, record, user), deadline).await;
        }
        if peeked > 0 {
            front.logins.warn(ends[0], UNIDENTIFIED);
        }
        return refuse(front, stream, ACCESS_DENIED).await;
    }
    let Some(config) = identity.accepting_tls_of_operator().await else {
        front
            .logins
            .warn(ends[0], "TLS needs a front with --certificate, from `ramkeep cert resp`");
        return refuse(front, stream, ACCESS_DENIED).await;
    };
    let stream = RespSocket::new(stream, &record.caller, &front.tcp_budget);
    let handshake = timeout_at(deadline, TlsAcceptor::from(config).accept(stream)).await?;
    let stream = handshake.inspect_err(|error| {
        front.settings.report.lock().refused += 1;
        front.logins.warn(ends[0], &format!("TLS has failed: {error}"));
    })?;
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let user = match certificate.and_then(ramkeep_rpc::tls::principal_of) {
        Some(PeerPrincipal::Certified { role: Role::Client, name }) => {
            Some(User::Client(name.into()))
        }
        Some(PeerPrincipal::Certified { role: Role::Operator, name }) => {
            Some(User::Operator(name.into()))
        }
        _ => None,
    };
    // TLS makes the future large, and most connections have none.
    Box::pin(RespConnection::new(stream).serve(RespSession::new(front, record, user), deadline))
        .await
}
