//! The RAM that the processes of one machine have promised themselves, so that a new server takes only what is left.
//!
//! A process states its *claim* as the name of an abstract socket, such as
//! `ramkeep-ram/server/4096/1700/9f3c…/812/5120`: its role, its RAM and its bound in MiB, its directory, its pid, and
//! the cgroups that limit it. Every user can list those names, and a name ends with its process. Containers with networks of their
//! own do not see each other's names, so each needs a limit of its own.
//!
//! # Invariants
//! 1. A server reads the claims and makes its own under one lock, so that no RAM is promised twice.
//! 2. A claim for the reader's own directory does not count. It is that of a killed process, which keeps its sockets
//!    until the kernel has freed its memory.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

use ramkeep_command_runtime::machine;

const MIB: u64 = 1 << 20;
const PREFIX: &str = "ramkeep-ram/";
const LOCK_NAME: &str = "ramkeep-ram-lock";
const SOCKET_LIST: &str = "/proc/self/net/unix";
/// The limits that a claim names, because a socket's name has at most 107 bytes.
const MAX_CGROUPS: usize = 3;

/// Who makes a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claimant {
    Coordinator,
    Server,
    /// A server that is about to choose its size. Those that start together get equal shares.
    Starting,
}

impl Claimant {
    fn name(self) -> &'static str {
        match self {
            Self::Coordinator => "coordinator",
            Self::Server => "server",
            Self::Starting => "starting",
        }
    }
}

/// A name that this process holds until the value is dropped.
#[derive(Debug)]
pub(crate) struct HeldName {
    _socket: Option<UnixDatagram>,
}

fn bind(name: &str) -> io::Result<UnixDatagram> {
    UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name)?)
}

fn hold(bound: io::Result<UnixDatagram>) -> HeldName {
    let warn = |error: &io::Error| {
        tracing::warn!(%error, "cannot agree on the RAM with other processes of this machine");
    };
    HeldName { _socket: bound.inspect_err(warn).ok() }
}

/// Claims `ram` for the process that has `directory`. The kernel cannot take `bound` of that back.
pub(crate) fn claim(claimant: Claimant, ram: u64, bound: u64, directory: &Path) -> HeldName {
    let cgroups = machine::binding_cgroups().into_iter().take(MAX_CGROUPS);
    let cgroups = Vec::from_iter(cgroups.map(|limit| limit.inode.to_string())).join(",");
    let owner = format!("{}/{}", directory_id(directory), std::process::id());
    let [ram, bound] = [ram, bound].map(|bytes| bytes.div_ceil(MIB));
    hold(bind(&format!("{PREFIX}{}/{ram}/{bound}/{owner}/{cgroups}", claimant.name())))
}

/// Takes the lock of invariant 1.
pub(super) fn lock() -> HeldName {
    hold(machine::retry_until_released(|| bind(LOCK_NAME), machine::is_taken))
}

fn directory_id(directory: &Path) -> String {
    let path = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
    blake3::hash(path.as_os_str().as_encoded_bytes()).to_hex()[..12].to_owned()
}

/// A limit on the RAM of this process, and what others have claimed within it.
#[derive(Clone, Copy, Debug, Default)]
struct SharedLimit {
    bytes: u64,
    /// Whether it is that of the process's own cgroup. The machine, or a cgroup further up, has other programs too.
    is_own: bool,
    servers: u64,
    /// The part of `servers` that the kernel cannot take back.
    server_bounds: u64,
    coordinators: u64,
    /// The other servers that are starting.
    starting: u64,
}

impl SharedLimit {
    fn left(&self) -> u64 {
        self.bytes.saturating_sub(self.servers.saturating_add(self.coordinators))
    }

    /// An equal share of all that is left.
    fn whole_share(&self) -> u64 {
        self.left() / (self.starting + 1)
    }

    /// The first servers share three quarters of a machine. A later one takes half of the rest, so that a few more
    /// can follow.
    fn preferred_share(&self) -> u64 {
        let most = (self.bytes / 4 * 3).saturating_sub(self.servers).min(self.left());
        match self.is_own {
            true => self.whole_share(),
            false => (most / (self.starting + 1)).max(self.left() / (self.starting + 2)),
        }
    }
}

/// All limits on the RAM of this process, the lowest first.
#[derive(Debug)]
pub(super) struct RamSupply(Vec<SharedLimit>);

impl RamSupply {
    /// Reads the claims of other processes. A coordinator may still start beside this server, and then takes
    /// `coordinator_bound`.
    pub(super) fn read(directory: &Path, coordinator_bound: u64) -> io::Result<Self> {
        let sockets = String::from_utf8_lossy(&std::fs::read(SOCKET_LIST)?).into_owned();
        let installed = machine::installed().ok_or(io::ErrorKind::NotFound)?;
        let cgroups = machine::binding_cgroups().into_iter();
        let limits = cgroups.map(|limit| (Some(limit.inode), limit.size, limit.is_own));
        let limits = limits.chain([(None, installed, false)]).map(|(cgroup, size, is_own)| {
            let mut limit = SharedLimit { bytes: size.0, is_own, ..SharedLimit::default() };
            add_claims(&mut limit, &sockets, cgroup, &directory_id(directory));
            if !is_own {
                limit.coordinators = limit.coordinators.max(coordinator_bound);
            }
            limit
        });
        Ok(Self(limits.collect()))
    }

    /// The highest bound with which this server gets no process killed.
    pub(super) fn safe_bound(&self) -> u64 {
        let beside_bounds =
            |limit: &SharedLimit| SharedLimit { servers: limit.server_bounds, ..*limit }.left();
        self.0.iter().map(beside_bounds).min().unwrap_or(0)
    }

    pub(super) fn lowest_limit(&self) -> u64 {
        self.0[0].bytes
    }

    /// What other servers have claimed within the lowest limit.
    pub(super) fn claimed_by_servers(&self) -> u64 {
        self.0[0].servers
    }

    /// What a new server takes. It needs at least `least`.
    pub(super) fn share(&self, least: u64) -> u64 {
        let wanted = self.0[0].preferred_share();
        let share = self.0.iter().map(SharedLimit::whole_share).fold(wanted, u64::min);
        self.0.iter().map(SharedLimit::left).fold(share.max(least), u64::min)
    }
}

/// Adds the claims in a list of sockets that lie within `cgroup`, or on the machine.
fn add_claims(limit: &mut SharedLimit, sockets: &str, cgroup: Option<u64>, own_directory: &str) {
    let names = sockets.lines().filter_map(|line| line.split_once(" @")?.1.strip_prefix(PREFIX));
    for name in names {
        let [claimant, ram, bound, directory, _, cgroups] = Vec::from_iter(name.split('/'))[..]
        else {
            continue;
        };
        let is_within = |inode: u64| cgroups.split(',').any(|named| named.parse() == Ok(inode));
        if directory == own_directory || !cgroup.is_none_or(is_within) {
            continue;
        }
        let [ram, bound] = [ram, bound].map(|text| text.parse::<u32>().map_or(0, u64::from) * MIB);
        if claimant == Claimant::Starting.name() {
            limit.starting += 1;
        } else if claimant == Claimant::Coordinator.name() {
            limit.coordinators = limit.coordinators.saturating_add(ram);
        } else {
            limit.servers = limit.servers.saturating_add(ram);
            limit.server_bounds = limit.server_bounds.saturating_add(bound);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The MiB that servers get, of which each group starts together.
    fn shares(bytes: u64, is_own: bool, groups: &[u64]) -> Vec<u64> {
        let mut limit = SharedLimit { bytes, is_own, coordinators: 400, ..SharedLimit::default() };
        let starting = groups.iter().flat_map(|size| (0..*size).rev());
        Vec::from_iter(starting.map(|starting| {
            let share = RamSupply(vec![SharedLimit { starting, ..limit }]).share(500);
            limit.servers += share;
            share
        }))
    }

    #[test]
    fn servers_share_a_limit_and_never_exceed_it() {
        assert_eq!(shares(12_000, false, &[3]), [3_000; 3]);
        assert_eq!(shares(12_000, false, &[1; 5]), [9_000, 1_300, 650, 500, 150]);
        assert_eq!(shares(1_000, false, &[1]), [600]);
        assert_eq!(shares(4_000, true, &[3, 1]), [1_200, 1_200, 1_200, 0]);
    }

    #[test]
    fn a_claim_counts_for_other_directories_while_it_is_held() {
        let directory = tempfile::tempdir().unwrap();
        let id = directory_id(directory.path());
        let claimed = |reader: &str| {
            let sockets =
                String::from_utf8_lossy(&std::fs::read(SOCKET_LIST).unwrap()).into_owned();
            let own = Vec::from_iter(sockets.lines().filter(|line| line.contains(&id))).join("\n");
            let mut limit = SharedLimit::default();
            add_claims(&mut limit, &own, None, reader);
            limit.servers
        };
        let held = claim(Claimant::Server, 77 * MIB, MIB, directory.path());
        assert_eq!([claimed("another"), claimed(&id)], [77 * MIB, 0]);
        drop(held);
        assert_eq!(claimed("another"), 0);
    }
}
