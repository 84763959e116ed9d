//! Checks the resources that a starting process needs: memory, disk space, port and directory.

use std::fs::read_to_string;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{statfs, statvfs};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::failure::Failure;
use crate::units::Size;

/// How long a new process waits for a dying one to release a directory or a port.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay between attempts.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The types of the file systems in memory, as `statfs` reports them: tmpfs and ramfs.
const IN_MEMORY: [u32; 2] = [0x0102_1994, 0x8584_58f6];
/// The types of the file systems that write each changed block to a new place: btrfs, ZFS and bcachefs.
const COPY_ON_WRITE: [u32; 3] = [0x9123_683e, 0x2fc1_2fc1, 0xca45_1a4e];

/// Repeats `take` while its error `is_held`, for at most `RELEASE_TIMEOUT`. A killed process
/// keeps its locks and ports until the kernel has freed its memory.
pub fn retry_until_released<T, E: std::fmt::Display>(
    mut take: impl FnMut() -> Result<T, E>,
    is_held: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    let mut taken = take();
    if let Some(error) = taken.as_ref().err().filter(|error| is_held(error)) {
        tracing::info!(%error, "waiting for another process to end");
    }
    while taken.as_ref().is_err_and(&is_held) && Instant::now() < deadline {
        std::thread::sleep(RELEASE_POLL_INTERVAL);
        taken = take();
    }
    taken
}

/// Checks that a port is free, and waits for a dying process that still has it.
pub fn await_port(at: SocketAddr) -> io::Result<()> {
    retry_until_released(|| TcpListener::bind(at).map(drop), is_taken)
}

/// Whether another process listens at the address.
pub fn is_taken(error: &io::Error) -> bool {
    error.kind() == ErrorKind::AddrInUse
}

/// The largest file that this process may write (`ulimit -f`), if there is a limit.
pub fn file_limit() -> Option<Size> {
    getrlimit(Resource::Fsize).current.map(Size)
}

/// Raises the limit of open files to the hard limit, and returns it. Children inherit the limit.
pub fn raise_file_limit() -> Result<u64, Failure> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let max = maximum.unwrap_or(u64::MAX);
    if current.unwrap_or(u64::MAX) < max {
        let raised = Rlimit { current: maximum, maximum };
        setrlimit(Resource::Nofile, raised).map_err(|error| {
            Failure::new(format_args!("cannot raise the limit of open files to {max}: {error}"))
        })?;
    }
    Ok(max)
}

/// A directory, or the nearest one above it while it does not exist. Both share a file system.
pub fn nearest_existing(directory: &Path) -> &Path {
    directory.ancestors().find(|directory| directory.exists()).unwrap_or(Path::new("."))
}

/// The space that files in `directory` can still take, if its file system has a limit.
pub fn free_space(directory: &Path) -> Option<Size> {
    let found = statvfs(directory).ok().filter(|found| found.f_blocks > 0)?;
    Some(Size(found.f_bavail.saturating_mul(found.f_frsize)))
}

/// Whether `directory` is in tmpfs or ramfs.
pub fn is_in_memory(directory: &Path) -> bool {
    statfs(directory).is_ok_and(|found| IN_MEMORY.contains(&(found.f_type as u32)))
}

/// Warns if `directory` is in memory, and returns whether it is.
pub fn warn_if_in_memory(directory: &Path) -> bool {
    let is_in_memory = is_in_memory(directory);
    if is_in_memory {
        tracing::warn!(
            ?directory,
            "--data is in memory (tmpfs) and does not outlive a reboot: put it on a disk, unless \
             you can load the data again"
        );
    }
    is_in_memory
}

/// Warns if processes with this `bound` of RAM, and full frames in `directory`, would not fit. This is no
/// error, because both take memory only when data and clients arrive.
pub fn check_capacity(bound: Size, frames: Size, directory: &Path) {
    let room = statvfs(directory).map(|found| Size(found.f_blocks.saturating_mul(found.f_frsize)));
    // A file system without a limit reports no blocks.
    if let Some(room) = room.ok().filter(|room| room.0 > 0 && *room < frames) {
        tracing::warn!(
            "the frames need up to {frames}, but the file system of {} has {room}, so writes will \
             be refused early: enlarge it, choose another --data, or lower --ram or --memory",
            directory.display()
        );
    }
    if statfs(directory).is_ok_and(|found| COPY_ON_WRITE.contains(&(found.f_type as u32))) {
        tracing::warn!(
            "the file system of {} needs free space for each overwrite, so the disk counts as failed when it is \
             full: keep free space there, or put --data on ext4 or XFS",
            directory.display()
        );
    }
    let remedy = match is_in_memory(directory) {
        true => "lower --ram or --memory, keep --data out of tmpfs",
        false => "lower --ram or --memory",
    };
    check_memory(bound, &format!("{remedy}, or provide more RAM"));
}

/// Warns if this process's cgroups or its machine have less memory than `bound`.
pub fn check_memory(bound: Size, remedy: &str) {
    if let Some((limit, whose)) = memory_limit().filter(|(limit, _)| *limit < bound) {
        // Rounded sizes could look equal.
        let [bound, limit] = [bound.0.div_ceil(1 << 20), limit.0 >> 20];
        tracing::warn!(
            "these settings can take {bound}MiB of RAM, but {whose} {limit}MiB, so the system may stall \
             or kill a process that is full or has a burst of requests: {remedy}"
        );
    }
}

/// The lowest limit on this process's memory, with the words that go before it in a message.
pub(crate) fn memory_limit() -> Option<(Size, &'static str)> {
    let cgroups = cgroup_limits().into_iter().map(|limit| (limit.size, limit.whose));
    cgroups.chain(installed().map(|size| (size, "the machine has"))).min()
}

/// The memory of the machine.
pub fn installed() -> Option<Size> {
    meminfo("MemTotal:")
}

/// The most memory that new processes can get, including swap.
pub fn available_memory() -> Option<Size> {
    let limits = cgroup_limits().into_iter().map(|limit| limit.size);
    let memory = limits.chain(meminfo("MemAvailable:")).min()?;
    Some(Size(memory.0.saturating_add(meminfo("SwapFree:").map_or(0, |swap| swap.0))))
}

fn meminfo(field: &str) -> Option<Size> {
    let text = read_to_string("/proc/meminfo").ok()?;
    let size = text.lines().find_map(|line| line.strip_prefix(field))?;
    size.replace("kB", "KiB").parse().ok()
}

/// The lowest limit that one cgroup puts on memory.
#[derive(Clone, Copy, Debug)]
pub struct CgroupLimit {
    /// The inode of the cgroup, which is the same in every namespace.
    pub inode: u64,
    /// The memory that the cgroup's processes may take together.
    pub size: Size,
    /// Whether the process is in this very cgroup, and not in one below it.
    pub is_own: bool,
    /// The words that go before the size in a message.
    pub(crate) whose: &'static str,
}

/// The files with the limits of a cgroup of version 2, each with its words. Above `memory.high` the kernel
/// kills nothing, but it stalls a process for longer than leases and heartbeats allow.
const LIMITS_OF_VERSION_2: &[(&str, &str)] =
    &[("memory.max", "the cgroup allows"), ("memory.high", "the cgroup's memory.high allows")];
const LIMITS_OF_VERSION_1: &[(&str, &str)] = &[("memory.limit_in_bytes", "the cgroup allows")];

/// The memory limits of this process's cgroup and of those above it, in version 2 or 1.
pub fn cgroup_limits() -> Vec<CgroupLimit> {
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    limits_of(&groups, Path::new("/sys/fs/cgroup"))
}

/// The limits of the `groups`, in the form of `/proc/self/cgroup`. The process's own come first.
fn limits_of(groups: &str, mounts: &Path) -> Vec<CgroupLimit> {
    let limits = groups.lines().filter_map(|line| {
        let (controller, group) = line.split_once(':')?.1.split_once(":/")?;
        let files = match controller {
            "" => LIMITS_OF_VERSION_2,
            "memory" => LIMITS_OF_VERSION_1,
            _ => return None,
        };
        let root = mounts.join(controller);
        // A container that shares the host's cgroup namespace has the host's path, but only its own group is mounted,
        // at the root. So the first group that exists is the process's own.
        let visible = Path::new(group).ancestors().map(|it| root.join(it)).filter(|it| it.is_dir());
        let limit = |(depth, group): (usize, PathBuf)| lowest_limit(&group, files, depth == 0);
        Some(Vec::from_iter(visible.enumerate().filter_map(limit)))
    });
    limits.flatten().collect()
}

fn lowest_limit(group: &Path, files: &[(&str, &'static str)], is_own: bool) -> Option<CgroupLimit> {
    let inode = group.metadata().ok()?.ino();
    let limits = files.iter().filter_map(|&(file, whose)| {
        // A file without a limit has the word `max`.
        let size = read_to_string(group.join(file)).ok()?.parse().ok()?;
        Some(CgroupLimit { inode, size, is_own, whose })
    });
    limits.min_by_key(|limit| limit.size)
}

#[cfg(test)]
#[test]
fn a_container_owns_its_limit_also_if_it_has_the_path_of_the_host() {
    let mounts = tempfile::tempdir().unwrap();
    let limit = |group: &str, file: &str, bytes: u64| {
        std::fs::create_dir_all(mounts.path().join(group)).unwrap();
        std::fs::write(mounts.path().join(group).join(file), format!("{bytes}\n")).unwrap();
    };
    let found = |groups: &str| {
        let limits = limits_of(groups, mounts.path()).into_iter();
        Vec::from_iter(limits.map(|limit| (limit.size.0, limit.is_own)))
    };
    limit("memory", "memory.limit_in_bytes", 1 << 30);
    assert_eq!(found("5:cpu:/docker/3f9c\n4:memory:/docker/3f9c\n"), [(1 << 30, true)]);

    limit("pod", "memory.max", 4 << 30);
    limit("pod/server", "memory.high", 3 << 30);
    limit("pod/other", "memory.min", 1 << 30);
    assert_eq!(found("0::/pod/server\n"), [(3 << 30, true), (4 << 30, false)]);
    assert_eq!(found("0::/pod/other\n"), [(4 << 30, false)]);
}
