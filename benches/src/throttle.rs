//! Emulates a slow machine: a cgroup of version 1 or 2 holds its processes to a part of a core.

use std::fs;
use std::path::{Path, PathBuf};

use crate::BenchResult;

const VERSION_1: &str = "/sys/fs/cgroup/cpu";
const VERSION_2: &str = "/sys/fs/cgroup";
/// The microseconds that a machine may run in each period.
const QUOTA_US: &str = "1500";
const PERIOD_US: &str = "10000";

/// Its processes must end before it is dropped.
#[derive(Debug)]
pub struct SlowMachine(PathBuf);

impl SlowMachine {
    /// Moves these processes onto a new machine.
    pub fn of(pids: impl Iterator<Item = u32>) -> BenchResult<Self> {
        let is_version_1 = Path::new(VERSION_1).is_dir();
        let name = format!("ramkeep-bench-{:016x}", fastrand::u64(..));
        let machine = Self(Path::new(if is_version_1 { VERSION_1 } else { VERSION_2 }).join(name));
        let made = fs::create_dir(&machine.0);
        made.map_err(|error| format!("cannot make a cgroup, which needs root: {error}"))?;
        let set = |file: &str, value: &str| fs::write(machine.0.join(file), value);
        if is_version_1 {
            set("cpu.cfs_period_us", PERIOD_US)?;
            set("cpu.cfs_quota_us", QUOTA_US)?;
        } else {
            set("cpu.max", &format!("{QUOTA_US} {PERIOD_US}"))?;
        }
        for pid in pids {
            set("cgroup.procs", &pid.to_string())?;
        }
        Ok(machine)
    }
}

impl Drop for SlowMachine {
    fn drop(&mut self) {
        // The children of `up` may still be ending.
        let _ = ramkeep_cluster::blocking::eventually("the cgroup is empty", || {
            fs::remove_dir(&self.0).ok()
        });
    }
}
