//! Measures one plain TCP connection between two hosts.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use ramkeep_benches::{BenchResult, quantile};
use ramkeep_cluster::blocking::WAIT_TIMEOUT;
use ramkeep_command_runtime::network::NamespaceNetwork;

use ramkeep_benches::region::{CLIENTS, SERVERS};

/// Round trips of which the median is taken.
const PINGS: usize = 21;

/// The time that one byte takes there and back.
pub(crate) fn round_trip(network: &NamespaceNetwork) -> BenchResult<Duration> {
    let [near, far] = connect(network)?;
    let mut times = Vec::new();
    for _ in 0..PINGS {
        let began = Instant::now();
        for [mut from, mut to] in [[&near, &far], [&far, &near]] {
            from.write_all(&[0])?;
            to.read_exact(&mut [0])?;
        }
        times.push(began.elapsed());
    }
    Ok(quantile(times, 0.5))
}

/// Both ends of a new connection.
fn connect(network: &NamespaceNetwork) -> BenchResult<[TcpStream; 2]> {
    let listener = TcpListener::bind((network.host(CLIENTS).ip, 0))?;
    let address = listener.local_addr()?;
    let connect = || TcpStream::connect_timeout(&address, WAIT_TIMEOUT);
    let ends = [network.namespace(*SERVERS.start()).within(connect)??, listener.accept()?.0];
    for end in &ends {
        end.set_nodelay(true)?;
        end.set_read_timeout(Some(WAIT_TIMEOUT))?;
        end.set_write_timeout(Some(WAIT_TIMEOUT))?;
    }
    Ok(ends)
}
