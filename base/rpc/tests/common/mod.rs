//! An echo service and what the tests need around it.
#![allow(dead_code, reason = "each binary of tests uses its part")]

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ramkeep_rpc::tls::Credentials;
use ramkeep_rpc::{
    Address, Batch, Identity, Link, Peer, PollMode, Router, Service, Serving, Session, Transport,
    Wake, WorkerPool,
};
use ramkeep_wire::envelope::{self, HEADER_LEN, Header, Kind};
use ramkeep_wire::hello::{Hello, Proof, Refusal, SharedKey};
use ramkeep_wire::{ClusterId, Micros, Party, ServerId, postcards};

/// A timeout that no passing test reaches.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) const TRANSPORTS: [Transport; 3] = [Transport::Tcp, Transport::Unix, Transport::Shm];

pub(crate) fn key(seed: u8) -> SharedKey {
    SharedKey([seed; 32])
}

pub(crate) fn cluster(seed: u8) -> ClusterId {
    ClusterId([seed; 16])
}

/// A process of the server's cluster that has no id.
pub(crate) fn member(key: Option<SharedKey>) -> Identity {
    Identity::new(key).with_cluster(cluster(1))
}

pub(crate) fn server_identity(key: Option<SharedKey>) -> Identity {
    Identity::new(key).with_cluster(cluster(1)).with_party(Party::server(ServerId(7)))
}

pub(crate) fn loopback() -> Address {
    "127.0.0.1:0".parse().unwrap()
}

/// How a link is made.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Way {
    pub(crate) mode: PollMode,
    pub(crate) encrypted: bool,
    pub(crate) transport: Transport,
}

impl From<PollMode> for Way {
    fn from(mode: PollMode) -> Self {
        Self { mode, encrypted: false, transport: Transport::default() }
    }
}

/// A process of the server's cluster that always uses TLS.
pub(crate) fn encrypting(key: &SharedKey) -> Identity {
    member(Some(key.clone())).with_credentials(Credentials::of_key(key).everywhere())
}

/// Answers each request with its payload.
pub(crate) struct Echo {
    pub(crate) largest_out: Arc<AtomicUsize>,
}

impl Session for Echo {
    fn handle_batch(
        &mut self,
        _now: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        while out.len() <= ramkeep_wire::limits::MAX_UNSENT {
            let Some(request) = batch.next() else { break };
            let header = request.header.reply(Kind::StatusResponse);
            envelope::append(out, header, request.payload);
        }
        self.largest_out.fetch_max(out.len(), Ordering::Relaxed);
        Ok(())
    }
}

pub(crate) fn echo_service(largest_out: &Arc<AtomicUsize>) -> Arc<dyn Service> {
    let largest_out = largest_out.clone();
    Arc::new(move |_peer: &Peer, _wake: Wake| -> Box<dyn Session> {
        Box::new(Echo { largest_out: largest_out.clone() })
    })
}

pub(crate) fn echo_router(largest_out: &Arc<AtomicUsize>) -> Router {
    Router::new().route(&[Kind::StatusRequest], echo_service(largest_out))
}

/// An echo server on loopback.
pub(crate) struct Server {
    pub(crate) pool: WorkerPool,
    key: Option<SharedKey>,
    pub(crate) serving: Option<Serving>,
    pub(crate) address: Address,
    pub(crate) largest_out: Arc<AtomicUsize>,
}

impl Server {
    pub(crate) fn start(way: impl Into<Way>) -> Self {
        let Way { mode, encrypted, .. } = way.into();
        Self::start_as(mode, &server_identity(encrypted.then(|| key(1))))
    }

    pub(crate) fn start_as(mode: PollMode, identity: &Identity) -> Self {
        let largest_out = Arc::new(AtomicUsize::new(0));
        Self::serving(mode, identity, echo_router(&largest_out), largest_out)
    }

    pub(crate) fn routed(way: impl Into<Way>, router: Router) -> Self {
        let Way { mode, encrypted, .. } = way.into();
        let identity = server_identity(encrypted.then(|| key(1)));
        Self::serving(mode, &identity, router, Arc::default())
    }

    fn serving(
        mode: PollMode,
        identity: &Identity,
        router: Router,
        largest_out: Arc<AtomicUsize>,
    ) -> Self {
        let pool = WorkerPool::start(1, mode).unwrap();
        let serving = pool.serve(&loopback(), identity, router).unwrap();
        let serving = pool.offer_transports(serving);
        Self {
            address: serving.address().clone(),
            pool,
            key: identity.key().cloned(),
            serving: Some(serving),
            largest_out,
        }
    }

    /// Has the key of [`Self::start`] if the way is encrypted, and is one of this user's processes
    /// otherwise.
    pub(crate) fn peer_identity(&self, way: Way) -> Identity {
        let identity = match way.encrypted {
            true => encrypting(&key(1)),
            false => member(self.key.clone()),
        };
        identity.with_transport(way.transport)
    }

    /// The abstract socket at which the transport `unix` or `shm` is offered.
    pub(crate) fn local_name(&self, transport: &str) -> SocketAddr {
        SocketAddr::from_abstract_name(format!("ramkeep/{transport}/{}", self.address)).unwrap()
    }

    pub(crate) async fn link(&self, way: impl Into<Way>) -> Link {
        let way = way.into();
        let identity = self.peer_identity(way);
        Link::connect(&self.address, &identity, Party::NONE, way.mode).await.unwrap()
    }
}

/// A connection on which a test writes raw bytes.
pub(crate) struct Raw<S = TcpStream>(pub(crate) S);

impl Raw {
    /// Connects and sends nothing.
    pub(crate) fn silent(address: &Address) -> Self {
        let stream = TcpStream::connect(address.as_ip().unwrap()).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self(stream)
    }

    /// Connects and completes the handshake.
    pub(crate) fn open(address: &Address) -> Self {
        Self::silent(address).greet()
    }
}

impl<S: Read + Write> Raw<S> {
    /// Completes the handshake, without a key or an id.
    pub(crate) fn greet(mut self) -> Self {
        let hello = hello(Party::NONE);
        self.0.write_all(&enveloped(Kind::Hello, &postcards::encode(&hello))).unwrap();
        let (header, _) = self.receive().unwrap();
        assert_eq!(header.kind, Kind::Welcome);
        let proof = Proof { mac: [0; 32] };
        self.0.write_all(&enveloped(Kind::Proof, &postcards::encode(&proof))).unwrap();
        self
    }

    /// Sends an envelope.
    pub(crate) fn send(&mut self, header: Header, payload: &[u8]) {
        let mut bytes = Vec::new();
        envelope::append(&mut bytes, header, payload);
        self.0.write_all(&bytes).unwrap();
    }

    /// The next envelope; `None` when the server has closed.
    pub(crate) fn receive(&mut self) -> Option<(Header, Vec<u8>)> {
        let mut bytes = vec![0; HEADER_LEN];
        match self.0.read_exact(&mut bytes) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return None,
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return None,
            Err(error) => panic!("the server neither answered nor closed: {error}"),
        }
        let header = envelope::parse_header(&bytes).unwrap().unwrap();
        bytes.resize(HEADER_LEN + header.len as usize, 0);
        self.0.read_exact(&mut bytes[HEADER_LEN..]).unwrap();
        let (envelope, _) = envelope::parse(&bytes).unwrap().unwrap();
        Some((envelope.header, envelope.payload.to_vec()))
    }

    /// Everything that still comes until the server closes.
    pub(crate) fn receive_all(&mut self) -> Vec<(Header, Vec<u8>)> {
        std::iter::from_fn(|| self.receive()).collect()
    }

    /// The refusal that the server closes with, after any answers.
    pub(crate) fn refusal(&mut self) -> Option<Refusal> {
        let (header, payload) = self.receive_all().pop()?;
        (header.kind == Kind::Refusal).then(|| postcards::decode(&payload).unwrap())
    }
}

pub(crate) fn hello(to: Party) -> Hello {
    Hello { cluster: cluster(1), from: Party::NONE, to, nonce: [3; 16] }
}

/// An envelope whose sender and addressee are `NONE`.
pub(crate) fn enveloped(kind: Kind, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    // A hello names its version in the place of the correlation.
    let correlation =
        if kind == Kind::Hello { ramkeep_wire::ProtocolVersion::NEWEST.0.into() } else { 9 };
    let header = Header::new(kind, correlation, Party::NONE, Party::NONE);
    envelope::append(&mut out, header, payload);
    out
}

/// Runs the action on a thread that belongs to another user.
pub(crate) fn as_another_user<T: Send>(act: impl FnOnce() -> T + Send) -> T {
    let acting = || {
        let nobody = rustix::process::Uid::from_raw(65_534);
        rustix::thread::set_thread_res_uid(nobody, nobody, nobody)
            .expect("only root can act as another user");
        act()
    };
    std::thread::scope(|scope| scope.spawn(acting).join().unwrap())
}
