//! Records how much RAM and disk space each process of a machine plans to use, so that a new server takes only
//! what is left.
//!
//! A process states its *claim* as the name of an abstract socket, such as `ramkeep-ram/server/4096/4700/65024/9f3c…/812/51`:
//! its role, its RAM and its frames in MiB, their device, its directory, its pid, and the cgroups that limit it. Every user can
//! list those names, and a name ends with its process. Containers with networks of their own do not see each other's names,
//! so each needs a limit of its own.
//!
//! # Invariants
//! 1. A server reads the claims and makes its own under one lock, so that no RAM is promised twice.
//! 2. A claim for the reader's own directory does not count. It belongs to a killed predecessor, which keeps its sockets
//!    until the kernel has freed its memory.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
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

/// Claims `ram`, and `frames` bytes of its disk, for the process that has `directory`.
pub(crate) fn claim(claimant: Claimant, ram: u64, frames: u64, directory: &Path) -> HeldName {
    let cgroups = machine::binding_cgroups().into_iter().take(MAX_CGROUPS);
    let cgroups = Vec::from_iter(cgroups.map(|limit| limit.inode.to_string())).join(",");
    let owner =
        format!("{}/{}/{}", device_of(directory), directory_id(directory), std::process::id());
    let [ram, frames] = [ram, frames].map(|bytes| bytes.div_ceil(MIB));
    hold(bind(&format!("{PREFIX}{}/{ram}/{frames}/{owner}/{cgroups}", claimant.name())))
}

/// Takes the lock of invariant 1.
pub(super) fn lock() -> HeldName {
    hold(machine::retry_until_released(|| bind(LOCK_NAME), machine::is_taken))
}

pub(super) fn device_of(directory: &Path) -> u64 {
    machine::nearest_existing(directory).metadata().map_or(0, |found| found.dev())
}

/// Containers of one image have the same path, so the id includes the namespace of the mounts. It cannot be the inode,
/// because a new directory does not exist yet.
fn directory_id(directory: &Path) -> String {
    let path = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
    let mut named = std::fs::read_link("/proc/self/ns/mnt").unwrap_or_default().into_os_string();
    named.push(path);
    blake3::hash(named.as_encoded_bytes()).to_hex()[..12].to_owned()
}

/// The claim of another process.
#[derive(Debug)]
struct Claim {
    claimant: Claimant,
    ram: u64,
    frames: u64,
    device: u64,
    directory: String,
    cgroups: Vec<u64>,
}

impl Claim {
    /// Parses a line of the list of sockets.
    fn read(line: &str) -> Option<Self> {
        let name = line.split_once(" @")?.1.strip_prefix(PREFIX)?;
        let [role, ram, frames, device, directory, _, cgroups] =
            Vec::from_iter(name.split('/'))[..]
        else {
            return None;
        };
        let bytes = |mebibytes: &str| Some(u64::from(mebibytes.parse::<u32>().ok()?) * MIB);
        let mut all = [Claimant::Coordinator, Claimant::Server, Claimant::Starting].into_iter();
        Some(Self {
            claimant: all.find(|claimant| claimant.name() == role)?,
            ram: bytes(ram)?,
            frames: bytes(frames)?,
            device: device.parse().ok()?,
            directory: directory.to_owned(),
            cgroups: cgroups.split(',').filter_map(|inode| inode.parse().ok()).collect(),
        })
    }

    fn all() -> io::Result<Vec<Self>> {
        Ok(String::from_utf8_lossy(&std::fs::read(SOCKET_LIST)?)
            .lines()
            .filter_map(Self::read)
            .collect())
    }
}

/// A limit on the RAM or the disk space of this process, and what others have claimed within it.
#[derive(Clone, Copy, Debug, Default)]
struct SharedLimit {
    bytes: u64,
    /// Whether it is that of the process's own cgroup. The machine, or a cgroup further up, has other programs too.
    is_own: bool,
    servers: u64,
    coordinators: u64,
    /// The other servers that are starting.
    starting: u64,
}

impl SharedLimit {
    fn add(&mut self, claimant: Claimant, bytes: u64) {
        match claimant {
            Claimant::Starting => self.starting += 1,
            Claimant::Coordinator => self.coordinators = self.coordinators.saturating_add(bytes),
            Claimant::Server => self.servers = self.servers.saturating_add(bytes),
        }
    }

    fn left(&self) -> u64 {
        self.bytes.saturating_sub(self.servers.saturating_add(self.coordinators))
    }

    /// An equal share of all that is left.
    fn whole_share(&self) -> u64 {
        self.left() / (self.starting + 1)
    }

    /// The first servers share three quarters of a machine or a disk. A later one takes half of the rest, so that a few
    /// more can follow.
    fn preferred_share(&self) -> u64 {
        let most = (self.bytes / 4 * 3).saturating_sub(self.servers).min(self.left());
        match self.is_own {
            true => self.whole_share(),
            false => (most / (self.starting + 1)).max(self.left() / (self.starting + 2)),
        }
    }
}

/// What the machine has left for this process.
#[derive(Debug)]
pub(super) struct Supply {
    /// All limits on its RAM, the lowest first.
    limits: Vec<SharedLimit>,
    claims: Vec<Claim>,
}

impl Supply {
    /// Reads the claims of other processes. A coordinator may still start beside this server, and then takes
    /// `coordinator_bound`.
    pub(super) fn read(directory: &Path, coordinator_bound: u64) -> io::Result<Self> {
        let own = directory_id(directory);
        let mut claims = Claim::all()?;
        claims.retain(|claim| claim.directory != own);
        let installed = machine::installed().ok_or(io::ErrorKind::NotFound)?;
        let cgroups = machine::binding_cgroups().into_iter();
        let limits = cgroups.map(|limit| (Some(limit.inode), limit.size, limit.is_own));
        let limits = limits.chain([(None, installed, false)]).map(|(cgroup, size, is_own)| {
            let mut limit = SharedLimit { bytes: size.0, is_own, ..SharedLimit::default() };
            let is_within =
                |claim: &&Claim| cgroup.is_none_or(|inode| claim.cgroups.contains(&inode));
            claims.iter().filter(is_within).for_each(|claim| limit.add(claim.claimant, claim.ram));
            if !is_own {
                limit.coordinators = limit.coordinators.max(coordinator_bound);
            }
            limit
        });
        Ok(Self { limits: limits.collect(), claims })
    }

    /// The lowest limit, less its coordinators. Other servers do not count here: a neighbour with too large a size
    /// must not take the room for data that a server already has.
    pub(super) fn highest_bound(&self) -> u64 {
        self.limits[0].bytes.saturating_sub(self.limits[0].coordinators)
    }

    /// What a new server takes of a disk with so many `free` bytes.
    pub(super) fn disk_share(&self, device: u64, free: u64) -> u64 {
        let mut disk = SharedLimit { bytes: free, ..SharedLimit::default() };
        let on_disk = self.claims.iter().filter(|claim| claim.device == device);
        on_disk.for_each(|claim| disk.add(claim.claimant, claim.frames));
        disk.preferred_share()
    }

    pub(super) fn lowest_limit(&self) -> u64 {
        self.limits[0].bytes
    }

    /// What other servers have claimed within the lowest limit.
    pub(super) fn claimed_by_servers(&self) -> u64 {
        self.limits[0].servers
    }

    /// What a new server takes of the RAM. It needs at least `least`.
    pub(super) fn share(&self, least: u64) -> u64 {
        let wanted = self.limits[0].preferred_share();
        let share = self.limits.iter().map(SharedLimit::whole_share).fold(wanted, u64::min);
        self.limits.iter().map(SharedLimit::left).fold(share.max(least), u64::min)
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
            let limits = vec![SharedLimit { starting, ..limit }];
            let share = Supply { limits, claims: Vec::new() }.share(500);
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
        let directory = directory.path();
        let seen_from = |reader: &Path| {
            let mut supply = Supply::read(reader, 0).unwrap();
            supply.claims.retain(|claim| claim.directory == directory_id(directory));
            let ram: u64 = supply.claims.iter().map(|claim| claim.ram).sum();
            (ram / MIB, supply.disk_share(device_of(directory), 1_000 * MIB) / MIB)
        };
        let held = claim(Claimant::Server, 77 * MIB, 800 * MIB, directory);
        assert_eq!([seen_from(Path::new("another")), seen_from(directory)], [(77, 100), (0, 750)]);
        drop(held);
        assert_eq!(seen_from(Path::new("another")), (0, 750));
    }
}
