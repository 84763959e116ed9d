//! A panic on any thread is logged, and aborts the process.
//!
//! A process that has lost a thread is half alive: it may hold its port and ignore SIGTERM, so no
//! service manager restarts it. The cluster is built to survive a crash instead.
//!
//! # Invariants
//! 1. The hook never returns. So no stack unwinds, the locks of the thread stay locked, and neither
//!    tokio nor Lua can catch a panic.
//! 2. The process aborts at most `REPORT_TIMEOUT` after a panic, whatever the report waits for.
//! 3. The report needs neither the lock nor the thread of the log's queue, since either may be the
//!    one that has failed.
//! 4. Only the `ramkeep` binary sets the hook. The client and the test kit run in an application's
//!    process, whose panics are its own.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::PanicHookInfo;
use std::process::abort;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use crate::spool;

/// How long a panic may take to be logged. The rest of a second is for the exit.
const REPORT_TIMEOUT: Duration = Duration::from_millis(700);
/// How long the report waits for the lines that were logged before it.
const EARLIER_LINES_TIMEOUT: Duration = Duration::from_millis(200);
const _: () = assert!(EARLIER_LINES_TIMEOUT.as_millis() < REPORT_TIMEOUT.as_millis());
/// For tests: a thread of an unoptimised build panics when it logs the text of this variable.
pub const PLANTED_PANIC: &str = "_RAMKEEP_PANIC_AT_LINE";

/// The threads that have panicked.
static PANICKED: AtomicUsize = AtomicUsize::new(0);
/// Those of them that have finished their report.
static REPORTED: AtomicUsize = AtomicUsize::new(0);

/// Sets the panic hook of this process.
pub fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| report_and_abort(panic)));
}

/// Does not return if another thread has panicked. An exit or an `exec` would cut its report off,
/// and could tell the service manager that all is well.
pub(crate) fn await_abort_if_panicked() {
    while has_panicked() {
        thread::park();
    }
}

pub(crate) fn has_panicked() -> bool {
    PANICKED.load(SeqCst) > 0
}

/// Panics if [`PLANTED_PANIC`] asks for that. An optimised build has no such code.
pub(crate) fn panic_if_planted(line: &[u8]) {
    static TEXT: LazyLock<Option<String>> = LazyLock::new(|| std::env::var(PLANTED_PANIC).ok());
    if planted::ENABLED
        && let Some(text) = &*TEXT
    {
        assert!(!String::from_utf8_lossy(line).contains(text), "a planted panic");
    }
}

fn report_and_abort(panic: &PanicHookInfo<'_>) -> ! {
    PANICKED.fetch_add(1, SeqCst);
    let watchdog = thread::Builder::new().name("ramkeep-abort".to_owned()).spawn(|| {
        thread::sleep(REPORT_TIMEOUT);
        abort()
    });
    let current = thread::current();
    let report = format!("thread '{}' {panic}", current.name().unwrap_or("<unnamed>"));
    spool::await_earlier_lines(Instant::now() + EARLIER_LINES_TIMEOUT);
    if watchdog.is_err() {
        // Nothing would interrupt a write that blocks.
        spool::log_error_if_room(&report);
        abort();
    }
    spool::log_error_directly(&report);
    // It comes second, because finding the symbols may take all the time that is left.
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        spool::log_error_directly(&backtrace.to_string());
    }
    // Of threads that panic together the last one aborts, so that each is logged.
    if REPORTED.fetch_add(1, SeqCst) + 1 < PANICKED.load(SeqCst) {
        await_abort_if_panicked();
    }
    abort()
}
