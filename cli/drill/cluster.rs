//! Starts the cluster that a drill breaks.
//!
//! # Invariants
//! 1. Ports are taken from below those that the system gives to outgoing connections: while a
//!    process is down, its port is not somebody else's by accident.

use std::net::{Ipv4Addr, TcpListener};

use super::values::Random;
use crate::args::Global;
use crate::cluster::Cluster;
use crate::cluster::args::UpArgs;
use crate::cluster::plan::{ClusterPlan, Host};
use crate::failure::Failure;

/// Where ports are looked for.
const PORTS: std::ops::Range<u16> = 10_000..32_000;
/// Ports that a cluster may take from its first one up.
const PORTS_WIDE: u16 = 96;

/// Starts it on these hosts, or on loopback, and waits until all are in service.
pub(super) async fn start(
    mut args: UpArgs,
    global: &Global,
    hosts: &[Host],
) -> Result<Cluster, Failure> {
    args.port = free_ports()?;
    Cluster::start(ClusterPlan::new(&args, global, hosts)?, |_| {}).await
}

/// The first of enough ports that are free now.
fn free_ports() -> Result<u16, Failure> {
    let mut random = Random::new()?;
    let free = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
    let blocks = (PORTS.end - PORTS.start) / PORTS_WIDE;
    for _ in 0..blocks {
        let block = (random.next() % u64::from(blocks)) as u16;
        let first = PORTS.start + block * PORTS_WIDE;
        if (first..first + PORTS_WIDE).all(|port| free(&port)) {
            return Ok(first);
        }
    }
    Err(Failure::new(format_args!("no free ports in {PORTS:?}")))
}
