//! Prints a message when the process dies of SIGBUS. The system sends this signal when the process
//! touches a mapped file that was truncated, or whose disk fails.
//!
//! # Invariants
//! 1. The handler does only what signal-safety(7) allows, and does not read the mapped file.
//! 2. The signal still ends the process, so no code continues with lost data.

#![allow(unsafe_code)]

use std::ffi::c_int;
use std::sync::Once;

const MESSAGE: &str = "ramkeep: a file that this process has mapped was cut short, or its disk fails: the process ends\n";

/// Seconds after which SIGALRM ends a process whose standard error does not take the message.
const MESSAGE_PATIENCE: u32 = 2;

/// Installs the signal handler, once.
pub(crate) fn install_handler() {
    static PREPARED: Once = Once::new();
    // On other systems the standard library needs this signal to report stack overflows.
    if cfg!(target_os = "linux") {
        PREPARED.call_once(handle);
    }
}

fn handle() {
    let handler: extern "C" fn(c_int) = say;
    // SAFETY: all zero is a valid `sigaction`: no flags, and no signals blocked. `say` may run at
    // any time and on any thread (invariant 1), on the signal stack that the standard library gives
    // each thread. It is reset before it runs (`SA_RESETHAND`), so that the signal it raises ends
    // the process when it returns.
    let refused = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler as libc::sighandler_t;
        action.sa_flags = libc::SA_RESETHAND | libc::SA_ONSTACK;
        libc::sigaction(libc::SIGBUS, &raw const action, std::ptr::null_mut())
    };
    debug_assert_eq!(refused, 0);
}

extern "C" fn say(signal: c_int) {
    // SAFETY: all three are async-signal-safe, and the text is a part of the program.
    unsafe {
        libc::alarm(MESSAGE_PATIENCE);
        libc::write(libc::STDERR_FILENO, MESSAGE.as_ptr().cast(), MESSAGE.len());
        libc::raise(signal);
    }
}
