//! Counts forks, so that a child knows without a system call that it is one.

#![allow(unsafe_code)]

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

/// Grows in the child of each fork, and never in the parent.
static GENERATION: AtomicU32 = AtomicU32::new(0);
static IS_COUNTING: AtomicBool = AtomicBool::new(false);

extern "C" fn count_fork() {
    GENERATION.fetch_add(1, Ordering::Relaxed);
}

/// Begins to count the forks that the C library's `fork` makes.
///
/// # Panics
/// If the C library has no memory to register a function.
pub fn count_forks() {
    // A `Once` could be inherited half done. Threads that race here register the function
    // twice, which does no harm.
    if !IS_COUNTING.load(Ordering::Acquire) {
        // SAFETY: `count_fork` lives as long as the program, and only adds to an atomic, which
        // is allowed in the child of a process with threads.
        let refused = unsafe { libc::pthread_atfork(None, None, Some(count_fork)) };
        assert_eq!(refused, 0, "no memory to watch for forks");
        IS_COUNTING.store(true, Ordering::Release);
    }
}

/// 0 in the process that called [`count_forks`] first, and higher in each child than in its parent.
#[must_use]
#[inline]
pub fn fork_generation() -> u32 {
    GENERATION.load(Ordering::Relaxed)
}

/// Forks, runs `child` in the child, and returns its exit code: 101 after a panic. Returns `None`
/// if a signal killed the child. An alarm does so after `seconds`.
///
/// # Panics
/// If the process cannot fork.
pub fn run_forked(seconds: u32, child: impl FnOnce()) -> Option<i32> {
    // SAFETY: the child has only this thread, and never returns to the caller. A lock that another
    // thread held stays locked there, so the child can hang until the alarm ends it.
    let id = unsafe { libc::fork() };
    assert!(id >= 0, "cannot fork");
    if id == 0 {
        // SAFETY: the call has no conditions.
        unsafe { libc::alarm(seconds) };
        let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(child));
        // SAFETY: the call has no conditions.
        unsafe { libc::_exit(if ended.is_ok() { 0 } else { 101 }) };
    }
    let mut status = 0;
    // SAFETY: `status` outlives the call.
    let waited = unsafe { libc::waitpid(id, &raw mut status, 0) };
    assert_eq!(waited, id, "cannot wait for the child");
    libc::WIFEXITED(status).then(|| libc::WEXITSTATUS(status))
}
