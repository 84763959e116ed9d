//! Keeps the ports of one test from the tests beside it.
//!
//! The kernel may give a port on which nobody listens to the next process that asks for port 0. It
//! skips a port that has a bound socket. If that socket allows reuse and never listens, connections
//! are still refused, and a process that names the port can listen there.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use parking_lot::Mutex;
use tokio::net::TcpSocket;

static RESERVED: Mutex<Vec<TcpSocket>> = Mutex::new(Vec::new());

/// Reserves an address on which nobody listens, until all tests have ended.
pub(crate) fn reserve(address: SocketAddr) -> io::Result<SocketAddr> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    let bound = socket.local_addr()?;
    RESERVED.lock().push(socket);
    Ok(bound)
}

/// Reserves a free address on loopback.
pub(crate) fn reserved_address() -> SocketAddr {
    reserve((Ipv4Addr::LOCALHOST, 0).into()).unwrap()
}
