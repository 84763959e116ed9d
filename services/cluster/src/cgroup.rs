//! A cgroup of version 1 or 2 with a limit on memory, as a container has one. Making it needs root.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

const VERSION_1: &str = "/sys/fs/cgroup/memory";
const VERSION_1_DISKS: &str = "/sys/fs/cgroup/blkio";
const VERSION_2: &str = "/sys/fs/cgroup";

/// It is removed when dropped, which its processes must not outlive.
#[derive(Debug)]
pub struct Cgroup {
    memory: PathBuf,
    /// In version 1, another hierarchy limits disks. In version 2, this is `memory`.
    disks: PathBuf,
}

impl Cgroup {
    /// Makes a cgroup whose processes get `limit` bytes of RAM, and no swap.
    pub fn new(limit: u64) -> io::Result<Self> {
        let name = format!("ramkeep-test-{:016x}", getrandom::u64().map_err(io::Error::other)?);
        let (roots, [memory, swap]) = match Path::new(VERSION_1).is_dir() {
            true => ([VERSION_1, VERSION_1_DISKS], ["memory.limit_in_bytes", "memory.swappiness"]),
            false => ([VERSION_2; 2], ["memory.max", "memory.swap.max"]),
        };
        let [of_memory, disks] = roots.map(|root| Path::new(root).join(&name));
        let cgroup = Self { memory: of_memory, disks };
        fs::create_dir(&cgroup.memory)?;
        fs::create_dir_all(&cgroup.disks)?;
        fs::write(cgroup.memory.join(memory), limit.to_string())?;
        // A kernel without swap may lack this file.
        drop(fs::write(cgroup.memory.join(swap), "0"));
        Ok(cgroup)
    }

    /// Limits the reads from the disk under `directory`, in bytes and in requests a second.
    pub fn slow_reads(&self, directory: &Path, bytes: u64, requests: u64) -> io::Result<()> {
        let device = rustix::fs::stat(directory)?.st_dev;
        let major = rustix::fs::major(device);
        let minor = rustix::fs::minor(device);
        let block = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
        // Only a whole disk can be limited.
        let is_partition = block.join("partition").exists();
        let disk = fs::read_to_string(block.join(if is_partition { "../dev" } else { "dev" }))?;
        let limit = |file: &str, value: String| {
            fs::write(self.disks.join(file), format!("{} {value}", disk.trim()))
        };
        if self.disks == self.memory {
            return limit("io.max", format!("rbps={bytes} riops={requests}"));
        }
        limit("blkio.throttle.read_bps_device", bytes.to_string())?;
        limit("blkio.throttle.read_iops_device", requests.to_string())
    }

    /// A command that joins this cgroup, and then becomes `inner`.
    #[must_use]
    pub fn run(&self, inner: &Command) -> Command {
        let script =
            r#"echo $$ >"$0/cgroup.procs" && echo $$ >"$1/cgroup.procs" && shift && exec "$@""#;
        let mut command = Command::new("sh");
        command.args(["-c", script]).args([&self.memory, &self.disks]);
        command.arg(inner.get_program()).args(inner.get_args());
        command.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command
    }

    /// Moves a running process here. The memory that it has already is not charged.
    pub fn add(&self, pid: u32) -> io::Result<()> {
        fs::write(self.memory.join("cgroup.procs"), pid.to_string())
    }

    /// The processes that the system has killed for lack of memory.
    pub fn kills(&self) -> io::Result<u64> {
        self.sum(&["memory.oom_control", "memory.events"], &["oom_kill"])
    }

    /// The bytes that the system cannot take back, without those of TCP.
    pub fn pinned(&self) -> io::Result<u64> {
        let kernel = fs::read_to_string(self.memory.join("memory.kmem.usage_in_bytes"));
        let kernel: u64 = kernel.ok().and_then(|bytes| bytes.trim().parse().ok()).unwrap_or(0);
        Ok(kernel + self.sum(&["memory.stat"], &["rss", "anon", "shmem", "kernel"])?)
    }

    /// The sum of these fields in those of the files that exist.
    fn sum(&self, files: &[&str], fields: &[&str]) -> io::Result<u64> {
        let text =
            String::from_iter(files.iter().flat_map(|it| fs::read_to_string(self.memory.join(it))));
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        let values = lines.filter(|(name, _)| fields.contains(name));
        let sum =
            values.filter_map(|(_, value)| value.parse::<u64>().ok()).reduce(|sum, it| sum + it);
        sum.ok_or_else(|| io::Error::other(format!("{files:?} have none of {fields:?}")))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        drop(fs::remove_dir(&self.memory));
        drop(fs::remove_dir(&self.disks));
    }
}
