//! The processor time of processes, as the scheduler counts it.

use std::time::Duration;
use std::{fs, io};

/// Processor time that the live threads of these processes have used, user and system.
///
/// The scheduler counts nanoseconds. Its count for a thread that runs just now is up to one tick
/// of the kernel old.
pub fn cpu_time(pids: &[u32]) -> io::Result<Duration> {
    let mut nanos = 0;
    for pid in pids {
        for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
            let thread = thread?.path();
            let figures = match fs::read_to_string(thread.join("schedstat")) {
                // The thread has ended since the directory was listed.
                Err(_) if !thread.exists() => continue,
                figures => figures?,
            };
            let first = figures.split(' ').next().unwrap_or_default();
            nanos += first.parse::<u64>().map_err(io::Error::other)?;
        }
    }
    Ok(Duration::from_nanos(nanos))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blocking::eventually;

    #[test]
    fn processor_time_grows_and_a_process_that_is_gone_has_none() {
        let own = [std::process::id()];
        let mut last = Duration::MAX;
        let grows = || {
            let now = cpu_time(&own).unwrap();
            (now > std::mem::replace(&mut last, now)).then_some(())
        };
        eventually("processor time to be used", grows).unwrap();
        assert!(cpu_time(&[u32::MAX]).is_err());
    }
}
