//! Opens a stream to an address, by the fastest transport that both sides allow.
//!
//! # Invariants
//! 1. Any user can take the name of an abstract socket. So the owner is checked before a byte is
//!    exchanged, and another user's socket is passed over.
//! 2. The address decides whether plaintext may be used. The transport does not.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use tokio::net::{TcpStream, UnixStream};

use crate::address::Address;
use crate::identity::Identity;
use crate::polling::PollMode;
use crate::same_user;
use crate::shm::ShmStream;
use crate::stream::Stream;
use crate::transport::Transport;

/// A connected socket.
pub(super) enum Dialed {
    /// The handshake can begin.
    Stream(Stream),
    /// The peer will send shared memory over this socket.
    ForShm(UnixStream),
}

impl Dialed {
    pub(super) async fn into_stream(self, mode: PollMode) -> io::Result<Stream> {
        match self {
            Self::Stream(stream) => Ok(stream),
            Self::ForShm(socket) => {
                let rings = ShmStream::take(socket.into_std()?.into()).await?;
                Ok(Stream::shm(rings, mode))
            }
        }
    }
}

/// Connects to the first IP address that answers, or else reports the last one's failure. Also
/// returns whether the address is loopback or a Unix socket. `None`: it is neither, and this process
/// has no credentials.
pub(super) async fn dial(
    address: &Address,
    identity: &Identity,
    fastest: Transport,
) -> io::Result<Option<(Dialed, bool)>> {
    let resolved = match address {
        Address::Tcp { host, port } => tokio::net::lookup_host((host.as_str(), *port)).await?,
        Address::Unix(path) => {
            let stream = Stream::unix(UnixStream::connect(path).await?.into_std()?)?;
            return Ok(Some((Dialed::Stream(stream), true)));
        }
    };
    let mut last = Err(io::ErrorKind::NotFound.into());
    for address in resolved {
        let is_loopback = address.ip().to_canonical().is_loopback();
        if !is_loopback && !identity.talks_to_others() {
            last = Ok(None);
            continue;
        }
        match dial_ip(address, fastest).await {
            Ok(dialed) => return Ok(Some((dialed, is_loopback || address.ip().is_unspecified()))),
            Err(error) => last = Err(error),
        }
    }
    last
}

async fn dial_ip(address: SocketAddr, fastest: Transport) -> io::Result<Dialed> {
    for transport in fastest.local_ones() {
        match dial_beside(address, transport).await {
            Some(socket) if transport == Transport::Shm => return Ok(Dialed::ForShm(socket)),
            Some(socket) => return Stream::unix(socket.into_std()?).map(Dialed::Stream),
            None => {}
        }
    }
    Stream::tcp(TcpStream::connect(address).await?.into_std()?).map(Dialed::Stream)
}

/// Connects to a process of this user that listens at `address`, or at its port on all addresses.
async fn dial_beside(address: SocketAddr, transport: Transport) -> Option<UnixStream> {
    let any: IpAddr = match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    if !address.ip().is_loopback() && source_for(address, any).ok()? != address.ip() {
        return None;
    }
    for bound in [address, SocketAddr::new(any, address.port())] {
        if let Ok(socket) = UnixStream::connect_addr(&transport.beside(bound).ok()?).await
            && same_user::is_mine(socket.peer_cred().ok()?.uid(), false)
        {
            return Some(socket);
        }
    }
    None
}

/// The address from which this machine would send to `address`: the same if it is its own. Sends
/// nothing.
fn source_for(address: SocketAddr, any: IpAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(address)?;
    Ok(socket.local_addr()?.ip())
}
