//! Divides the RAM of a machine or a cgroup among the processes that have no setting of size.
//!
//! A process takes all of a cgroup that is its own. It shares a machine, or a cgroup further up, with others:
//!
//! | RAM | a server | what it leaves | a front |
//! |---|---|---|---|
//! | 8 GiB | 6 GiB | a quarter | 2 GiB |
//! | 16 GiB | 14 GiB | 2 GiB | 2.8 GiB |
//! | 64 GiB | 57.6 GiB | a tenth | 11 GiB |
//!
//! A server and a front together exceed the RAM, but the server's replicas give way to the front.
//!
//! # Invariants
//! 1. A share depends on the limits alone, and not on which other processes run.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use ramkeep_wire::limits::{MIN_SEGMENT_SIZE, SEGMENT_SIZE};
use ramkeep_wire::ram::{is_worth_other_segments, usable_memory};

use super::bound::coordinator_bound;
use super::shape::ServerShape;
use crate::failure::Failure;
use crate::machine::{self, CgroupLimit};

const MIB: u64 = 1 << 20;
/// A server leaves a quarter of a small machine, but no more than this until that is a tenth.
const LEFT_OF_A_SMALL_MACHINE: u64 = 2 << 30;
/// A front takes at least `1 / MIN_FRONT_DIVISOR` of RAM that it shares, because a small machine may have no server.
const MIN_FRONT_DIVISOR: u64 = 8;

/// The limits on the RAM of this process.
#[derive(Clone, Copy, Debug)]
pub struct RamSupply {
    installed: u64,
    /// The lowest limit of a cgroup, if that is below the machine's RAM.
    cgroup: Option<CgroupLimit>,
}

/// Says that a server has taken its share of some RAM, until the value is dropped or the process ends.
#[derive(Debug)]
pub struct ShareClaim {
    _socket: UnixDatagram,
}

impl RamSupply {
    /// Reads the limits.
    pub fn read() -> Result<Self, Failure> {
        let installed = machine::installed()
            .ok_or_else(|| Failure::new("cannot read the machine's RAM in /proc/meminfo"))?;
        // Of equal limits, the first is that of the process's own cgroup.
        let lowest = machine::cgroup_limits().into_iter().min_by_key(|limit| limit.size);
        Ok(Self { installed: installed.0, cgroup: lowest.filter(|limit| limit.size < installed) })
    }

    /// The supply of a process that no cgroup limits.
    pub fn of_machine(installed: u64) -> Self {
        Self { installed, cgroup: None }
    }

    /// The RAM above which the process is stalled or killed.
    pub(super) fn limit(&self) -> u64 {
        self.cgroup.map_or(self.installed, |limit| limit.size.0)
    }

    /// Whether no other process is meant to take of the lowest limit.
    pub fn is_own(&self) -> bool {
        self.cgroup.is_some_and(|limit| limit.is_own)
    }

    /// The RAM of a server, in whole MiB. A cgroup that has nearly all of its machine leaves no more to others than
    /// the machine does.
    pub fn server_share(&self) -> u64 {
        let of_limit = if self.is_own() { self.limit() } else { server_share_of(self.limit()) };
        (of_limit / MIB * MIB).min(server_share_of(self.installed))
    }

    /// The most RAM of a front: what the bounds of a server and a coordinator leave.
    pub fn front_share(&self) -> u64 {
        if self.is_own() {
            return self.limit();
        }
        let server = ServerShape::usual(self.segment_size().into());
        let others = server.bound(&server.within(self.server_share())) + coordinator_bound(true);
        self.limit().saturating_sub(others).max(self.limit() / MIN_FRONT_DIVISOR)
    }

    /// The segment size that suits a server with this supply.
    pub fn segment_size(&self) -> u32 {
        segment_size_for_ram(self.server_share())
    }

    /// Claims the server's share. The claim is the name of an abstract socket, so it ends with its process. Any user can
    /// take that name, but can only keep a server with a new directory from starting until it gets `--ram`.
    ///
    /// # Errors
    /// [`io::ErrorKind::AddrInUse`] if another server in this network namespace has the share.
    pub(super) fn claim_server_share(&self) -> io::Result<ShareClaim> {
        let is_of_cgroup = self.server_share() < server_share_of(self.installed);
        let cgroup = self.cgroup.filter(|_| is_of_cgroup).map_or(0, |limit| limit.inode);
        let name = SocketAddr::from_abstract_name(format!("ramkeep-server-share/{cgroup}"))?;
        Ok(ShareClaim { _socket: UnixDatagram::bind_addr(&name)? })
    }
}

/// What a server takes of RAM that it shares with the system and a coordinator, in whole MiB.
fn server_share_of(ram: u64) -> u64 {
    let left = (ram / 4).min(LEFT_OF_A_SMALL_MACHINE).max(ram / 10).max(coordinator_bound(true));
    ram.saturating_sub(left) / MIB * MIB
}

/// The smallest segments with which a server in this much RAM holds about as much as with any others.
fn segment_size_for_ram(ram: u64) -> u32 {
    let usable = |size: u32| {
        let memory = ServerShape::usual(size.into()).within(ram).memory;
        usable_memory(memory, size.into())
    };
    let sizes = (MIN_SEGMENT_SIZE.ilog2()..=SEGMENT_SIZE.ilog2()).map(|power| 1_u32 << power);
    let most = sizes.clone().map(usable).max().unwrap_or(0);
    let mut good = sizes.filter(|size| !is_worth_other_segments(usable(*size), most));
    good.next().expect("the best size is among them")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::Size;

    const GIB: u64 = 1 << 30;

    fn cgroup(limit: u64, is_own: bool, installed: u64) -> RamSupply {
        let cgroup = CgroupLimit { inode: u64::MAX - limit, size: Size(limit), is_own, whose: "" };
        RamSupply { installed, cgroup: Some(cgroup) }
    }

    #[test]
    fn a_server_takes_its_own_cgroup_and_most_of_any_other_ram() {
        let shares =
            [1, 4, 8, 16, 20, 64].map(|ram| RamSupply::of_machine(ram * GIB).server_share() / MIB);
        assert_eq!(shares, [636, 3_072, 6_144, 14_336, 18_432, 58_982]);
        assert_eq!(cgroup(4 * GIB, true, 64 * GIB).server_share(), 4 * GIB);
        assert_eq!(cgroup(4 * GIB, false, 64 * GIB).server_share(), 3 * GIB);
        // The packaged unit has such a limit.
        assert_eq!(cgroup(8 * GIB / 100 * 92, true, 8 * GIB).server_share(), 6 * GIB);
    }

    #[test]
    fn servers_without_settings_hold_this_much_and_survive_a_loss() {
        let survives = |supply: RamSupply, servers: u64| {
            let size = supply.segment_size().into();
            ServerShape::usual(size).data_that_survives(supply.server_share(), servers)
        };
        assert!(survives(RamSupply::of_machine(64 * GIB), 3) >= 55 * GIB);
        assert!(survives(RamSupply::of_machine(64 * GIB), 10) >= 200 * GIB);
        assert!(survives(cgroup(4 * GIB, true, 64 * GIB), 3) >= 3_277 * MIB);
        assert!(survives(cgroup(GIB, true, 64 * GIB), 3) >= 490 * MIB);
    }

    #[test]
    fn the_bounds_of_a_server_a_coordinator_and_a_front_fit_one_machine() {
        for ram in (5..=256).map(|ram| ram * GIB) {
            let supply = RamSupply::of_machine(ram);
            let shape = ServerShape::usual(supply.segment_size().into());
            let server = shape.bound(&shape.within(supply.server_share()));
            assert!(server + coordinator_bound(true) + supply.front_share() <= ram, "{ram}");
        }
    }

    #[test]
    fn only_one_server_has_a_share() {
        // No real cgroup has these inodes.
        let own = 2 * GIB + u64::from(std::process::id());
        let [first, other] = [own, own + GIB].map(|limit| cgroup(limit, true, 64 * GIB));
        let claim = first.claim_server_share().unwrap();
        assert!(machine::is_taken(&first.claim_server_share().unwrap_err()));
        other.claim_server_share().unwrap();
        drop(claim);
        first.claim_server_share().unwrap();
    }
}
