//! Measures the memory of a process, and makes memory resident before it is needed.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ramkeep_rpc::{Link, clock};
use ramkeep_wire::Micros;

use super::threads::{Background, CALM_WAIT, Threads};
use crate::core::DataPlane;

/// The longest pause between two checks for memory that will be needed next.
const POPULATE: Duration = Duration::from_millis(25);
/// The most segments that are kept ready for clients.
const MOST_AHEAD: usize = 16;

/// How fast the log takes segments.
#[derive(Debug, Default)]
struct Demand {
    /// When the present period began, and the segments that were filled until then.
    since: (Micros, u64),
    last: u64,
}

impl Demand {
    /// The segments to keep ready: one more than were filled in the last [`POPULATE`].
    fn segments(&mut self, now: Micros, filled: u64) -> usize {
        let (since, before) = self.since;
        if now.since(since) >= POPULATE {
            self.since = (now, filled);
            self.last = filled - before;
        }
        MOST_AHEAD.min(1 + self.last as usize)
    }
}

/// Starts a thread that makes memory resident ahead of its use, so that workers do not lose
/// milliseconds to page faults. Unless it has made `all` resident, it also gives back what a quiet
/// master does not need. The thread ends with the server. `calm` wakes it when the master
/// gets work, and `replays` when a replay has used up a segment.
pub(super) fn populate_ahead(
    background: &Background,
    plane: &Arc<DataPlane<Link>>,
    all: bool,
    calm: Arc<Threads>,
    replays: Arc<Threads>,
) {
    let weak = Arc::downgrade(plane);
    let work = move |is_stopped: &AtomicBool| {
        if let Some(plane) = weak.upgrade().filter(|_| all) {
            plane.master().store().populate();
        }
        let mut demand = Demand::default();
        while !is_stopped.load(Ordering::Relaxed)
            && let Some(plane) = weak.upgrade()
        {
            let store = plane.master().store();
            let ahead = demand.segments(clock::now(), store.segments_filled());
            let has_more = store.populate_ahead(ahead, !all);
            let is_calm = plane.master().is_calm();
            drop(plane);
            match (has_more, is_calm) {
                (true, _) => std::thread::yield_now(),
                (false, true) => calm.wait(CALM_WAIT),
                (false, false) => replays.wait(POPULATE / ahead as u32),
            }
        }
    };
    if let Err(error) = background.spawn("populate", work) {
        tracing::warn!(%error, "no thread to prepare memory; growing will cost page faults");
    }
}

/// A field of `/proc/PID/status`, such as `VmRSS` or `RssAnon`, in bytes; `None` if unavailable.
pub fn memory_of(pid: u32, name: &str) -> Option<u64> {
    // /proc may belong to an outer PID namespace, where this process has another number.
    let path = match pid == std::process::id() {
        true => "/proc/self/status".to_owned(),
        false => format!("/proc/{pid}/status"),
    };
    parse(&fs::read_to_string(path).ok()?, name)
}

fn parse(status: &str, name: &str) -> Option<u64> {
    let mut lines = status.lines();
    let told = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    let kibibytes: u64 = told.trim().strip_suffix("kB")?.trim().parse().ok()?;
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
