//! Shows whether a link is cut.

use std::net::UdpSocket;
use std::time::{Duration, Instant};

use ramkeep_command_runtime::Failure;
use ramkeep_command_runtime::network::{HostPair, NamespaceNetwork};

use crate::harness::background::until;

/// The destination port of pings.
const PING_PORT: u16 = 9;
/// Pause between two pings, and between two checks of progress.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Sends packets in one direction, and sees whether any gets through.
#[derive(Debug)]
pub(super) struct Pinger {
    from: UdpSocket,
    to: UdpSocket,
}

impl Pinger {
    pub(super) fn new(network: &NamespaceNetwork, direction: HostPair) -> Result<Self, Failure> {
        let socket = |host: usize, port: u16| {
            let bound = network.namespace(host).within(|| {
                let socket = UdpSocket::bind((network.host(host).ip, port))?;
                socket.set_nonblocking(true)?;
                Ok::<_, std::io::Error>(socket)
            })?;
            bound.map_err(|error| Failure::new(format_args!("cannot ping: {error}")))
        };
        let [from, to] = direction;
        Ok(Self { from: socket(from, 0)?, to: socket(to, PING_PORT)? })
    }

    /// Pings until a packet arrives, and returns the time of arrival.
    pub(super) async fn until_through(&self) -> Result<Instant, Failure> {
        until("a packet on an intact link", POLL_INTERVAL, || self.ping()).await?;
        Ok(Instant::now())
    }

    /// Sends a packet. Returns whether any packet has arrived since the last call.
    pub(super) fn ping(&self) -> bool {
        // A failed send counts as a lost packet.
        if let Ok(to) = self.to.local_addr() {
            drop(self.from.send_to(b"ping", to));
        }
        let mut came = false;
        while self.to.recv(&mut [0; 16]).is_ok() {
            came = true;
        }
        came
    }
}
