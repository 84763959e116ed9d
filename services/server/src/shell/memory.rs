//! Measures the memory of a process.

use std::fs;

/// A field of `/proc/PID/status`, such as `VmRSS` or `RssAnon`, in bytes; `None` if unavailable.
pub fn memory_of(pid: u32, name: &str) -> Option<u64> {
    // /proc may belong to an outer PID namespace, where this process has another number.
    let path = if pid == std::process::id() {
        "/proc/self/status".to_owned()
    } else {
        format!("/proc/{pid}/status")
    };
    parse(&fs::read_to_string(path).ok()?, name)
}

fn parse(status: &str, name: &str) -> Option<u64> {
    let mut lines = status.lines();
    let field = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    let kibibytes: u64 = field.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kibibytes.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_in_bytes() {
        let status = "VmPeak:\t 9 kB\nVmRSS:\t  2048 kB\n";
        assert_eq!(parse(status, "VmRSS"), Some(2 << 20));
        assert_eq!(parse(status, "Vm"), None);
        assert!(memory_of(std::process::id(), "VmRSS") > Some(0));
    }
}
