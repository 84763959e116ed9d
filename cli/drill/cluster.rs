//! Starts the cluster that a drill breaks.
//!
//! # Invariants
//! 1. Ports lie below the ephemeral range, so no outgoing connection takes the port of a process
//!    that is down.

use std::net::{Ipv4Addr, TcpListener};

use ramkeep_cluster::Cluster;

use crate::cluster::args::UpArgs;
use crate::cluster::plan::{Host, plan_cluster};
use crate::failure::Failure;
use crate::global::Global;

/// The range to search for free ports.
const PORTS: std::ops::Range<u16> = 10_000..32_000;
/// Ports that a cluster may take from its first one up.
const PORTS_WIDE: u16 = 96;

/// Starts a cluster on `hosts`, or on loopback, and waits until it is in service.
pub(super) async fn start(
    mut args: UpArgs,
    global: &Global,
    hosts: &[Host],
) -> Result<Cluster, Failure> {
    args.port = free_ports()?;
    Ok(Cluster::start(plan_cluster(&args, global, hosts)?, |_| {}).await?)
}

/// Finds a block of free ports, and returns the first.
fn free_ports() -> Result<u16, Failure> {
    let free = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
    let blocks = (PORTS.end - PORTS.start) / PORTS_WIDE;
    for _ in 0..blocks {
        let block = (getrandom::u64()? % u64::from(blocks)) as u16;
        let first = PORTS.start + block * PORTS_WIDE;
        if (first..first + PORTS_WIDE).all(|port| free(&port)) {
            return Ok(first);
        }
    }
    Err(Failure::new(format_args!("no free ports in {PORTS:?}")))
}
