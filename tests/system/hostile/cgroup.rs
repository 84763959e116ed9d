//! A cgroup of version 1 or 2 with a limit on memory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const VERSION_1: &str = "/sys/fs/cgroup/memory";
const VERSION_2: &str = "/sys/fs/cgroup";

/// It is removed when dropped, which its processes must not outlive.
pub(super) struct Cgroup(PathBuf);

impl Cgroup {
    pub(super) fn new(limit: u64) -> Self {
        let is_version_1 = Path::new(VERSION_1).is_dir();
        let name = format!("ramkeep-test-{:016x}", fastrand::u64(..));
        let cgroup = Self(Path::new(if is_version_1 { VERSION_1 } else { VERSION_2 }).join(name));
        fs::create_dir(&cgroup.0).expect("root can make a cgroup");
        let (memory, swap) = match is_version_1 {
            true => ("memory.limit_in_bytes", "memory.swappiness"),
            false => ("memory.max", "memory.swap.max"),
        };
        fs::write(cgroup.0.join(memory), limit.to_string()).expect("it can limit memory");
        // A kernel without swap may lack this file.
        drop(fs::write(cgroup.0.join(swap), "0"));
        cgroup
    }

    /// A command that joins this cgroup, and then becomes `inner`.
    pub(super) fn run(&self, inner: &Command) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo $$ >"$0/cgroup.procs" && exec "$@""#]).arg(&self.0);
        command.arg(inner.get_program()).args(inner.get_args());
        command.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command
    }

    /// The processes that the system has killed for lack of memory.
    pub(super) fn kills(&self) -> u64 {
        self.sum(&["memory.oom_control", "memory.events"], &["oom_kill"])
    }

    /// The bytes that the system cannot take back, without those of TCP.
    pub(super) fn pinned(&self) -> u64 {
        let kernel = fs::read_to_string(self.0.join("memory.kmem.usage_in_bytes"));
        let kernel: u64 = kernel.map_or(0, |bytes| bytes.trim().parse().unwrap());
        kernel + self.sum(&["memory.stat"], &["rss", "anon", "shmem", "kernel"])
    }

    /// The sum of these fields in those of the files that exist.
    fn sum(&self, files: &[&str], fields: &[&str]) -> u64 {
        let text =
            String::from_iter(files.iter().flat_map(|it| fs::read_to_string(self.0.join(it))));
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        let values = lines.filter(|(name, _)| fields.contains(name));
        values.map(|(_, value)| value.parse::<u64>().unwrap()).reduce(|sum, it| sum + it).unwrap()
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        drop(fs::remove_dir(&self.0));
    }
}
