//! An emulated network for drills and benchmarks: one namespace per host, joined by a router
//! namespace (the middle). Its links can be delayed, rate-limited and cut.
//!
//! With a round trip of 10 ms, a packet takes this path:
//!
//! ```text
//!  host 0         |                the middle                 | host 1
//!  rate limit ----+-> cuts -> delay line, 5 ms -> rate limit -+->
//! ```
//!
//! # Invariants
//! 1. The middle forwards packets between hosts and has no link to the outside.
//! 2. No namespace has a name, so the network disappears with the process that made it.
//! 3. Cuts and delay affect only packets between hosts. The middle can always reach every host.
//! 4. A cut drops packets silently.

mod delay;
mod iproute;

use std::net::Ipv4Addr;
use std::time::Duration;

use ramkeep_cluster::Namespace;

use crate::cluster::plan::Host;
use crate::failure::Failure;
use delay::DelayLine;
use iproute::{ip, tc};

/// Maximum number of hosts.
const MAX_HOSTS: usize = 200;
/// Bytes of the largest packet. Jumbo frames keep the delay line cheap.
const MTU: usize = 9_000;
/// Burst size of a rate-limited link, in bytes.
const BURST: usize = 2 * MTU + 1_000;
/// Maximum queueing delay of a rate-limited link. Packets beyond it are dropped.
const MAX_QUEUE: Duration = Duration::from_millis(50);
/// The sysctls that make the router forward packets, including those from the delay line.
const ROUTER_SETTINGS: [(&str, &str); 3] =
    [("ip_forward", "1"), ("conf/all/rp_filter", "0"), ("conf/default/rp_filter", "0")];
/// The priority of the routing rules that drop packets.
const CUT_RULES: u32 = 100;
/// The priority of the routing rules that lead to [`DELAY_TABLE`]. They apply after the cuts.
const DELAY_RULES: u32 = 200;
/// The routing table that leads into the delay line. It is empty while there is none.
const DELAY_TABLE: u32 = 77;

/// A direction: the indexes of the sending and the receiving host.
pub type HostPair = [usize; 2];

/// The delay and the bandwidth of all links. The default adds no delay and sets no limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkShape {
    /// The latency added to a round trip between two hosts.
    pub round_trip: Duration,
    /// Each host's bandwidth in Mbit/s, in each direction.
    pub mbit: Option<u32>,
}

/// The bytes that have passed a host's link, with their headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostTraffic {
    /// Bytes from the host.
    pub sent: u64,
    /// Bytes to the host.
    pub received: u64,
}

/// The network. Make only one in a process, because the threads of libraries stay in the namespace
/// in which they began.
#[derive(Debug)]
pub struct NamespaceNetwork {
    middle: Namespace,
    hosts: Vec<Namespace>,
    delay: Option<DelayLine>,
    is_rate_limited: bool,
    /// The routing rules of the current cuts.
    cuts: Vec<String>,
    /// The hosts to which large packets are dropped.
    narrowed: Vec<usize>,
}

impl NamespaceNetwork {
    /// Creates a network with this many hosts, and moves this thread into its middle.
    pub fn make(hosts: usize) -> Result<Self, Failure> {
        if hosts > MAX_HOSTS {
            return Err(Failure::usage(format_args!("at most {MAX_HOSTS} processes")));
        }
        let middle = Namespace::make()?;
        middle.enter()?;
        ip(&middle, ["link set lo up".to_owned()])?;
        for (name, value) in ROUTER_SETTINGS {
            let path = format!("/proc/sys/net/ipv4/{name}");
            std::fs::write(&path, value).map_err(|error| {
                Failure::new(format_args!("cannot enable packet forwarding ({path}): {error}"))
            })?;
        }
        let hosts = (0..hosts).map(|host| join(&middle, host)).collect::<Result<_, _>>()?;
        Ok(Self {
            middle,
            hosts,
            delay: None,
            is_rate_limited: false,
            cuts: Vec::new(),
            narrowed: Vec::new(),
        })
    }

    /// The number of hosts.
    pub fn hosts(&self) -> usize {
        self.hosts.len()
    }

    /// The host with this index, as a cluster's plan needs it.
    pub fn host(&self, host: usize) -> Host {
        Host { ip: address(host), namespace: Some(self.hosts[host].clone()) }
    }

    /// The namespace of the host with this index.
    pub fn namespace(&self, host: usize) -> &Namespace {
        &self.hosts[host]
    }

    /// The namespace of the router.
    pub fn middle(&self) -> &Namespace {
        &self.middle
    }

    /// Applies this shape to all links. Packets in flight may be lost.
    pub fn shape(&mut self, shape: LinkShape) -> Result<(), Failure> {
        // The old line must go first, because the new one uses the same device name.
        self.delay = None;
        if !shape.round_trip.is_zero() {
            self.delay = Some(DelayLine::start(&self.middle, shape.round_trip / 2)?);
        }
        // Deleting a queue that was never added would fail.
        if shape.mbit.is_none() && !self.is_rate_limited {
            return Ok(());
        }
        let limit = |device: &str| match shape.mbit {
            Some(mbit) => format!(
                "qdisc replace dev {device} root tbf rate {mbit}mbit burst {BURST} latency {}ms",
                MAX_QUEUE.as_millis()
            ),
            None => format!("qdisc del dev {device} root"),
        };
        tc(&self.middle, (0..self.hosts()).map(|host| limit(&device(host))))?;
        // A queue limits only what leaves its device, so each end of a link needs one.
        for host in &self.hosts {
            tc(host, [limit("middle")])?;
        }
        self.is_rate_limited = shape.mbit.is_some();
        Ok(())
    }

    /// Drops all packets in these directions from now on.
    pub fn cut(&mut self, directions: &[HostPair]) -> Result<(), Failure> {
        self.drop_packets(directions, "")
    }

    /// Drops the packets in these directions that go to this TCP port, as a firewall does.
    pub fn block_port(&mut self, directions: &[HostPair], port: u16) -> Result<(), Failure> {
        // TCP has the number 6. Its name would need /etc/protocols.
        self.drop_packets(directions, &format!("ipproto 6 dport {port}"))
    }

    /// Drops the packets over this size that go to a host, as a wrong MTU does. It replaces a rate limit.
    pub fn drop_large_packets(&mut self, host: usize, bytes: usize) -> Result<(), Failure> {
        // A token bucket drops each packet that exceeds it, and sends no ICMP message.
        let bucket = format!("tbf rate 100mbit burst {bytes} latency {}ms", MAX_QUEUE.as_millis());
        tc(&self.middle, [format!("qdisc replace dev {} root {bucket}", device(host))])?;
        self.narrowed.push(host);
        Ok(())
    }

    fn drop_packets(&mut self, directions: &[HostPair], selector: &str) -> Result<(), Failure> {
        let rule = |direction: &HostPair| {
            let [from, to] = direction.map(address);
            format!("priority {CUT_RULES} from {from} to {to} {selector} blackhole")
        };
        let rules: Vec<String> = directions.iter().map(rule).collect();
        ip(&self.middle, rules.iter().map(|rule| format!("rule add {rule}")))?;
        self.cuts.extend(rules);
        Ok(())
    }

    /// Removes all cuts and firewalls.
    pub fn heal(&mut self) -> Result<(), Failure> {
        for host in std::mem::take(&mut self.narrowed) {
            tc(&self.middle, [format!("qdisc del dev {} root", device(host))])?;
        }
        ip(&self.middle, self.cuts.drain(..).map(|rule| format!("rule del {rule}")))
    }

    /// The traffic counters of this host's link.
    pub fn traffic(&self, host: usize) -> Result<HostTraffic, Failure> {
        let read = || std::fs::read_to_string("/proc/thread-self/net/dev");
        let table = self.hosts[host].within(read)?.map_err(Failure::new)?;
        parse_traffic(&table).ok_or_else(|| Failure::new("/proc/net/dev lacks a host's link"))
    }
}

fn address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, host as u8, 2)
}

/// The middle's end of a host's link. The host's end has the name `middle`.
fn device(host: usize) -> String {
    format!("host{host}")
}

/// Makes a host, with a link to the middle and nothing else.
fn join(middle: &Namespace, host: usize) -> Result<Namespace, Failure> {
    let far = address(host);
    let near = Ipv4Addr::from_bits(far.to_bits() - 1);
    let device = device(host);
    let namespace = Namespace::make()?;
    let in_middle = [
        format!("link add {device} type veth peer name middle netns {}", namespace.path()),
        format!("address add {near}/30 dev {device}"),
        format!("link set {device} mtu {MTU} up"),
        format!("rule add priority {DELAY_RULES} iif {device} lookup {DELAY_TABLE}"),
    ];
    ip(middle, in_middle)?;
    let in_host = [
        "link set lo up".to_owned(),
        format!("address add {far}/30 dev middle"),
        format!("link set middle mtu {MTU} up"),
        format!("route add default via {near}"),
    ];
    ip(&namespace, in_host)?;
    Ok(namespace)
}

/// Reads a host's `/proc/net/dev`, which has eight columns for each direction.
fn parse_traffic(table: &str) -> Option<HostTraffic> {
    let line = table.lines().find_map(|line| line.trim_start().strip_prefix("middle:"))?;
    let column = |index| line.split_whitespace().nth(index)?.parse().ok();
    Some(HostTraffic { sent: column(8)?, received: column(0)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traffic_within_a_host_is_not_counted() {
        let table = "    lo: 5 1 0 0 0 0 0 0 5 1 0 0 0 0 0 0\n\
                     middle: 700 7 0 0 0 0 0 0 900 9 0 0 0 0 0 0\n";
        assert_eq!(parse_traffic(table), Some(HostTraffic { sent: 900, received: 700 }));
    }
}
