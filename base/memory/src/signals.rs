//! Sets how this process treats signals, where no safe library does.

#![allow(unsafe_code)]

/// Blocks two signals in the calling thread. Its write beyond `ulimit -f` then fails and does not
/// end the process (SIGXFSZ). Its write to a terminal from the background does not stop the process
/// (SIGTTOU).
pub fn block_write_signals() {
    // SAFETY: `sigemptyset` initialises the set, which outlives the calls. The mask is that of this
    // thread alone, and no code relies on getting either signal.
    let refused = unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        libc::sigaddset(&raw mut set, libc::SIGXFSZ);
        libc::sigaddset(&raw mut set, libc::SIGTTOU);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut())
    };
    debug_assert_eq!(refused, 0);
}

/// Gives SIGCHLD its default action, and unblocks it in the calling thread. Call this before any other
/// thread or child is started.
///
/// Both settings are inherited from the parent. While SIGCHLD is ignored, the kernel discards the exit
/// status of each child, and `wait` fails. While it is blocked, a handler never learns of an exit.
pub fn reset_child_signal() {
    // SAFETY: the default action runs no code. `sigemptyset` initialises the set, which outlives the calls.
    let refused = unsafe {
        libc::signal(libc::SIGCHLD, libc::SIG_DFL);
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        libc::sigaddset(&raw mut set, libc::SIGCHLD);
        libc::pthread_sigmask(libc::SIG_UNBLOCK, &raw const set, std::ptr::null_mut())
    };
    debug_assert_eq!(refused, 0);
}
