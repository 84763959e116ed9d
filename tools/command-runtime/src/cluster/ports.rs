//! Chooses the ports of the processes that `up` starts.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener, TcpStream};

use super::args::UpArgs;
use crate::failure::Failure;
use crate::machine;

/// Distance from the first coordinator's port to the first server's port.
const SERVER_PORT_OFFSET: u16 = 10;
/// Distance from a coordinator's port to its dashboard's. The ports of five coordinators and of their
/// dashboards fit below those of the servers.
const DASHBOARD_PORT_OFFSET: u16 = 5;

pub(super) fn coordinator_ports(args: &UpArgs) -> Result<Vec<u16>, Failure> {
    if args.port == 0 {
        return free_ports(args.coordinators as usize);
    }
    let ports: Vec<u16> = (args.port..=u16::MAX).take(args.coordinators as usize).collect();
    for &port in &ports {
        machine::await_port((Ipv4Addr::LOCALHOST, port).into()).map_err(|error| {
            match error.kind() {
                ErrorKind::AddrInUse => Failure::new(format_args!(
                    "port {port} is taken, perhaps by another cluster; stop that one or choose \
                 another port with --port"
                )),
                _ => Failure::new(format_args!("cannot listen on port {port}: {error}")),
            }
        })?;
    }
    Ok(ports)
}

/// The port of each coordinator's dashboard, or 0 for any free one.
///
/// A page derives the ports of the other dashboards from its own. So if one port is taken, no
/// dashboard gets a fixed port.
pub fn dashboard_ports(args: &UpArgs) -> Vec<u16> {
    let count = args.coordinators as usize;
    if args.port == 0 {
        return vec![0; count];
    }
    let wanted = (args.port..=u16::MAX).skip(DASHBOARD_PORT_OFFSET.into()).take(count);
    let free = wanted.filter(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok());
    let ports = Vec::from_iter(free);
    if ports.len() == count {
        return ports;
    }
    tracing::warn!(
        "a port from {DASHBOARD_PORT_OFFSET} above --port is not free, so the dashboard's URL \
         changes with each start"
    );
    vec![0; count]
}

/// Finds distinct free ports. Coordinators must know each other's ports before they start.
fn free_ports(count: usize) -> Result<Vec<u16>, Failure> {
    // All listeners stay open together, so that no port is chosen twice.
    let held: std::io::Result<Vec<TcpListener>> =
        (0..count).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect();
    let ports = held.and_then(|held| held.iter().map(reserve).collect());
    ports.map_err(|error| Failure::new(format_args!("no free port to listen on: {error}")))
}

/// Returns the listener's port, and leaves a connection in TIME_WAIT there. For a minute, the kernel
/// then gives the port only to a process that asks for it by number.
fn reserve(listener: &TcpListener) -> std::io::Result<u16> {
    let address = listener.local_addr()?;
    let _client = TcpStream::connect(address)?;
    // The end that closes first enters TIME_WAIT.
    drop(listener.accept()?);
    Ok(address.port())
}

/// Finds ports that are free now. A server whose port is taken later fails with an error.
pub(super) fn server_ports(args: &UpArgs) -> Result<Vec<u16>, Failure> {
    let wanted = (args.servers + args.backups) as usize;
    if args.port == 0 {
        return Ok(vec![0; wanted]);
    }
    let first = args.port.saturating_add(SERVER_PORT_OFFSET);
    let ports: Vec<u16> = (first..=u16::MAX)
        .filter(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok())
        .take(wanted)
        .collect();
    if ports.len() < wanted {
        return Err(Failure::new(format_args!(
            "not enough free ports from {first} up; choose a lower --port"
        )));
    }
    Ok(ports)
}
