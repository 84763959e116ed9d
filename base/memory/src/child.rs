//! Ties the life of another program to this process.

#![allow(unsafe_code)]

use std::io;
use std::os::unix::process::{CommandExt, parent_id};
use std::process::Command;

use rustix::process::{Signal, set_parent_process_death_signal};

/// Makes the kernel kill the command's process when the thread that spawns it ends. That does not reach
/// the process's children, and ends if the process changes its user or runs a set-user-ID program.
pub fn kill_with_parent(command: &mut Command) {
    let parent = std::process::id();
    let request = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // The parent may have ended before the signal was asked for.
        if parent_id() == parent { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::ESRCH)) }
    };
    // SAFETY: the closure makes two system calls. It neither allocates nor locks, so it may run between
    // `fork` and `exec`.
    unsafe { command.pre_exec(request) };
}
