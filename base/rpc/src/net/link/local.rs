//! Opens a stream to a process on this machine, by a Unix socket or shared memory.
//!
//! # Invariants
//! 1. Any user can take the name of an abstract socket. So the owner is checked before a byte is
//!    exchanged, and another user's socket is passed over.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::linux::net::SocketAddrExt;

use tokio::net::{UnixStream, unix};

use super::dial::{CONNECT_TIMEOUT, Endpoint, within};
use crate::net::auth::same_user;
use crate::net::polling::PollMode;
use crate::net::transport::shm::ShmStream;
use crate::net::transport::{Stream, Transport};
use crate::protocol::hello::HANDSHAKE_TIMEOUT;

impl Transport {
    /// The abstract socket at which the listener of `address` offers this transport.
    pub(crate) fn abstract_address(self, address: SocketAddr) -> io::Result<unix::SocketAddr> {
        let name = format!("ramkeep/{self}/{address}");
        std::os::unix::net::SocketAddr::from_abstract_name(name).map(Into::into)
    }
}

pub(super) async fn dial(at: Endpoint<'_>, mode: PollMode) -> io::Result<Stream> {
    let socket = match at {
        Endpoint::Ip(address, transport) => {
            within(CONNECT_TIMEOUT, dial_abstract(address, transport)).await?
        }
        Endpoint::Path(path) => within(CONNECT_TIMEOUT, UnixStream::connect(path)).await?,
    };
    let peer = socket.peer_cred()?;
    let socket = socket.into_std()?;
    if let Endpoint::Ip(_, Transport::Shm) = at {
        let rings = within(HANDSHAKE_TIMEOUT, ShmStream::take(socket.into())).await?;
        return Ok(Stream::shm(rings, mode, peer));
    }
    Stream::unix(socket, peer)
}

/// Connects to a process of this user that listens at `address`, or at its port on all addresses.
async fn dial_abstract(address: SocketAddr, transport: Transport) -> io::Result<UnixStream> {
    let any: IpAddr = match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    if address.ip().is_loopback() || source_for(address, any)? == address.ip() {
        for bound in [address, SocketAddr::new(any, address.port())] {
            if let Ok(socket) = UnixStream::connect_addr(&transport.abstract_address(bound)?).await
                && same_user::is_mine(socket.peer_cred()?.uid(), false)
            {
                return Ok(socket);
            }
        }
    }
    Err(io::Error::other("no process of this user offers it here"))
}

/// The source address that this machine would use for `address`. The two are equal if `address` is
/// local. Sends nothing.
fn source_for(address: SocketAddr, any: IpAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(address)?;
    Ok(socket.local_addr()?.ip())
}
