//! What a client needs from its operating system. Servers run only on Linux.
//!
//! | | Linux | elsewhere |
//! |---|---|---|
//! | stream | system calls or shared memory, polled | tokio's TCP, never polled |
//! | local peers | the kernel vouches for them | TLS, like all others |
//! | clock | `CLOCK_BOOTTIME` | macOS's `CLOCK_MONOTONIC_RAW`, or Windows's performance counter |
//! | forks | counted by a handler | seen in the process id |
//!
//! With `RAMKEEP_PORTABLE=1`, a client on Linux takes the stream and the TLS of the right column, so that
//! tests cover them.

mod boot;
#[cfg(not(unix))]
pub mod private;
mod process;
pub(super) mod stream;

use std::fs::Metadata;
use std::time::Duration;

pub use boot::{BOOT_ID_FILE, boot_id};
pub use process::ProcessMark;

/// Whether the kernel tells which user is at the other end of a local connection.
pub(super) const KNOWS_LOCAL_USERS: bool = cfg!(target_os = "linux");

/// Whether clients connect through tokio's TCP.
#[must_use]
pub fn is_portable() -> bool {
    !cfg!(target_os = "linux") || std::env::var_os("RAMKEEP_PORTABLE").is_some_and(|on| on == "1")
}

/// Microseconds on a clock that never goes back, and that goes on while the machine sleeps.
#[cfg(all(unix, not(target_vendor = "apple")))]
#[inline]
pub(super) fn uptime_micros() -> u64 {
    use rustix::time::{ClockId, clock_gettime};
    #[cfg(target_os = "linux")]
    let time = clock_gettime(ClockId::Boottime);
    #[cfg(not(target_os = "linux"))]
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec.unsigned_abs() * 1_000_000 + time.tv_nsec.unsigned_abs() / 1_000
}

/// On macOS, `Instant` stands still during sleep, and `CLOCK_MONOTONIC` is derived from the wall clock.
#[cfg(target_vendor = "apple")]
pub(super) fn uptime_micros() -> u64 {
    let clock = nix::time::ClockId::from_raw(nix::libc::CLOCK_MONOTONIC_RAW);
    Duration::from(clock.now().expect("macOS has this clock")).as_micros() as u64
}

#[cfg(not(unix))]
pub(super) fn uptime_micros() -> u64 {
    use std::sync::LazyLock;
    use std::time::Instant;
    /// Timers take the time 0 for long ago.
    const AT_START: Duration = Duration::from_hours(1);
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    (AT_START + START.elapsed()).as_micros() as u64
}

/// The name of this machine.
#[must_use]
pub fn host_name() -> Option<String> {
    #[cfg(unix)]
    return rustix::system::uname().nodename().to_str().ok().map(str::to_owned);
    #[cfg(not(unix))]
    return std::env::var("COMPUTERNAME").ok();
}

/// Changes when a file is written or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileStamp {
    inode: u64,
    size: u64,
    changed: Duration,
}

impl FileStamp {
    #[cfg(unix)]
    pub(super) fn of(file: &Metadata) -> Self {
        use std::os::unix::fs::MetadataExt;
        // A copy can preserve the mtime, but not the ctime.
        let changed = Duration::new(file.ctime().unsigned_abs(), file.ctime_nsec() as u32);
        Self { inode: file.ino(), size: file.len(), changed }
    }

    #[cfg(not(unix))]
    pub(super) fn of(file: &Metadata) -> Self {
        let changed =
            file.modified().ok().and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok());
        Self { inode: 0, size: file.len(), changed: changed.unwrap_or_default() }
    }
}
