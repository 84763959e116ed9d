//! The drill's network: one namespace per host, joined by a router namespace (the middle). The
//! drill runs in the middle.
//!
//! # Invariants
//! 1. The middle forwards packets between hosts and has no link to the outside.
//! 2. No namespace has a name, so the network disappears with the drill's process.
//! 3. A cut silently drops packets in one direction between two hosts. The drill can always reach
//!    every host.

use std::io::Write;
use std::net::{Ipv4Addr, UdpSocket};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ramkeep_cli_support::Failure;
use ramkeep_cli_support::cluster::plan::Host;
use ramkeep_cluster::Namespace;

use crate::harness::background::until;

/// The kernel setting that enables packet forwarding.
const FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";
/// Where pings are sent to.
const PING_PORT: u16 = 9;
/// Pause between two pings, and between two checks of progress.
pub(super) const POLL_EVERY: Duration = Duration::from_millis(5);
/// Maximum number of hosts.
const MAX_HOSTS: usize = 200;

/// The network.
#[derive(Debug)]
pub(super) struct NamespaceNetwork {
    middle: Namespace,
    pub(super) hosts: Vec<Host>,
    /// The `ip` commands that remove the current cuts.
    undo: Vec<String>,
}

impl NamespaceNetwork {
    /// Creates a network with this many hosts, and moves this thread into its middle.
    pub(super) fn make(hosts: usize) -> Result<Self, Failure> {
        if hosts > MAX_HOSTS {
            return Err(Failure::usage(format_args!("at most {MAX_HOSTS} processes")));
        }
        let middle = Namespace::make()?;
        middle.enter()?;
        ip(["link set lo up".to_owned()])?;
        std::fs::write(FORWARD, "1").map_err(|error| {
            Failure::new(format_args!("cannot enable packet forwarding ({FORWARD}): {error}"))
        })?;
        let mut network = Self { middle, hosts: Vec::new(), undo: Vec::new() };
        for number in 1..=hosts {
            let host = network.join(number)?;
            network.hosts.push(host);
        }
        Ok(network)
    }

    /// Makes a host, with a link to the middle and nothing else.
    fn join(&self, number: usize) -> Result<Host, Failure> {
        let address = |last| Ipv4Addr::new(10, 77, number as u8, last);
        let near = address(1);
        let far = address(2);
        let host = Namespace::make()?;
        ip([
            format!("link add host{number} type veth peer name middle netns {}", host.path()),
            format!("address add {near}/30 dev host{number}"),
            format!("link set host{number} up"),
        ])?;
        host.within(|| {
            ip([
                "link set lo up".to_owned(),
                format!("address add {far}/30 dev middle"),
                "link set middle up".to_owned(),
                format!("route add default via {near}"),
            ])
        })??;
        Ok(Host { ip: far, namespace: Some(host) })
    }

    /// Drops all packets in these directions from now on.
    pub(super) fn cut(&mut self, directions: &[HostPair]) -> Result<(), Failure> {
        let rule = |direction: &HostPair| {
            let [from, to] = direction.map(|host| self.hosts[host].ip);
            format!("from {from} to {to} blackhole")
        };
        let rules: Vec<String> = directions.iter().map(rule).collect();
        self.undo.extend(rules.iter().map(|rule| format!("rule del {rule}")));
        self.middle.within(|| ip(rules.iter().map(|rule| format!("rule add {rule}"))))?
    }

    /// Removes all cuts.
    pub(super) fn heal(&mut self) -> Result<(), Failure> {
        let undo = std::mem::take(&mut self.undo);
        self.middle.within(|| ip(undo))?
    }

    /// Creates a pinger for this direction.
    pub(super) fn pinger(&self, direction: HostPair) -> Result<Pinger, Failure> {
        let socket = |host: &Host, port| {
            let bind = || {
                let socket = UdpSocket::bind((host.ip, port))?;
                socket.set_nonblocking(true)?;
                Ok::<_, std::io::Error>(socket)
            };
            let bound = match &host.namespace {
                Some(namespace) => namespace.within(bind)?,
                None => bind(),
            };
            bound.map_err(|error| Failure::new(format_args!("cannot ping: {error}")))
        };
        let [from, to] = direction.map(|host| &self.hosts[host]);
        Ok(Pinger { from: socket(from, 0)?, to: socket(to, PING_PORT)? })
    }
}

/// A direction: the indexes of the sending and the receiving host.
pub(super) type HostPair = [usize; 2];

/// Sends packets in one direction, and sees whether any gets through.
#[derive(Debug)]
pub(super) struct Pinger {
    from: UdpSocket,
    to: UdpSocket,
}

impl Pinger {
    /// Pings until a packet arrives, and returns the time of arrival.
    pub(super) async fn until_through(&self) -> Result<Instant, Failure> {
        until("a packet on an intact link", POLL_EVERY, || self.ping()).await?;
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

/// Runs these `ip` commands as one batch in this thread's namespace.
fn ip(commands: impl IntoIterator<Item = String>) -> Result<(), Failure> {
    let why = |error: &str| Failure::new(format_args!("ip (of iproute2): {error}"));
    let mut child = Command::new("ip")
        .args(["-batch", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| why(&error.to_string()))?;
    let mut words = commands.into_iter().collect::<Vec<_>>().join("\n");
    words.push('\n');
    if let Some(mut input) = child.stdin.take() {
        // If this write fails, `ip` has ended and explains why on standard error.
        let _ = input.write_all(words.as_bytes());
    }
    let done = child.wait_with_output().map_err(|error| why(&error.to_string()))?;
    if done.status.success() {
        return Ok(());
    }
    Err(why(String::from_utf8_lossy(&done.stderr).trim()))
}
