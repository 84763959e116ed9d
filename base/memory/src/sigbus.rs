//! Handles SIGBUS. The system sends this signal when the process touches a mapped file that was
//! truncated, or whose file system refuses writes after an error of its disk.
//!
//! A file on a disk is then *detached*: a private mapping of the same file takes the place of the
//! shared one. The bytes stay, and later writes stay in this process. A page that cannot be read
//! then becomes zeros. If the file is truncated or in tmpfs, the process ends with a message.
//!
//! # Invariants
//! 1. The handler makes only system calls and atomic accesses, and does not read the mapped file.
//! 2. Only bytes that nobody can read are lost, and only in a file whose every sync fails from then
//!    on. A replica that lacks them fails its certificate, if a copy is verified (see `lent`).

#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::Once;
use std::sync::atomic::{AtomicI32, AtomicUsize, Ordering::SeqCst};

use crate::pages::page_size;

const MESSAGE: &str = "ramkeep: a file that this process has mapped was cut short, or its disk fails: the process ends\n";

/// Seconds after which SIGALRM ends a process whose standard error does not take the message.
const MESSAGE_TIMEOUT_SECS: u32 = 2;

/// The maximum number of detachable files in a process. A server has one.
const MAX_DETACHABLE: usize = 8;

/// A mapping that can be detached. `start` and `len` are 0 while the entry is unused.
#[derive(Debug)]
struct Entry {
    start: AtomicUsize,
    len: AtomicUsize,
    file: AtomicI32,
    /// The page size. Querying it is not safe in a signal handler.
    page: AtomicUsize,
    /// The private mapping; 0 once it has replaced the shared one.
    spare: AtomicUsize,
}

static ENTRIES: [Entry; MAX_DETACHABLE] = [const {
    Entry {
        start: AtomicUsize::new(0),
        len: AtomicUsize::new(0),
        file: AtomicI32::new(-1),
        page: AtomicUsize::new(0),
        spare: AtomicUsize::new(0),
    }
}; MAX_DETACHABLE];

/// Lets the handler detach one mapping, until this is dropped.
#[derive(Debug)]
pub(crate) struct Detachable(&'static Entry);

impl Detachable {
    /// Prepares the private mapping, because a failed file system refuses new ones. `None` if there
    /// is no room for it.
    ///
    /// # Safety
    /// `file` is open, and mapped at `start` from its first byte for `len` bytes, until this is dropped.
    pub(crate) unsafe fn new(file: &File, start: *mut u8, len: usize) -> Option<Self> {
        let claim = |entry: &&Entry| {
            let claimed = entry.start.compare_exchange(0, start.addr(), SeqCst, SeqCst);
            claimed.is_ok()
        };
        let detachable = Self(ENTRIES.iter().find(claim)?);
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_NORESERVE;
        let anywhere = std::ptr::null_mut();
        let fd = file.as_raw_fd();
        // SAFETY: a new mapping at an address that the system chooses.
        let spare = unsafe { libc::mmap(anywhere, len, access, flags, fd, 0) };
        if spare == libc::MAP_FAILED {
            return None;
        }
        detachable.0.spare.store(spare.expose_provenance(), SeqCst);
        detachable.0.file.store(fd, SeqCst);
        detachable.0.page.store(page_size(), SeqCst);
        // The length comes last: while it is 0, the handler ignores this entry.
        detachable.0.len.store(len, SeqCst);
        Some(detachable)
    }

    /// Whether writes no longer reach the file.
    pub(crate) fn is_detached(&self) -> bool {
        self.0.spare.load(SeqCst) == 0
    }
}

impl Drop for Detachable {
    fn drop(&mut self) {
        let len = self.0.len.swap(0, SeqCst);
        let spare = self.0.spare.swap(0, SeqCst);
        if spare != 0 {
            // SAFETY: `new` made this mapping, and nothing refers to it.
            unsafe { libc::munmap(spare as *mut c_void, len) };
        }
        self.0.start.store(0, SeqCst);
    }
}

/// Installs the signal handler, once.
pub(crate) fn install_handler() {
    static PREPARED: Once = Once::new();
    // On other systems the standard library needs this signal to report stack overflows.
    if cfg!(target_os = "linux") {
        PREPARED.call_once(install);
    }
}

fn install() {
    let handler: extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void) = handle;
    // SAFETY: all zero is a valid `sigaction`: no flags, and no signals blocked. `handle` may run at
    // any time and on any thread (invariant 1), on the signal stack that the standard library gives
    // each thread.
    let refused = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler as libc::sighandler_t;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        libc::sigaction(libc::SIGBUS, &raw const action, std::ptr::null_mut())
    };
    debug_assert_eq!(refused, 0);
}

extern "C" fn handle(signal: c_int, info: *mut libc::siginfo_t, _context: *mut c_void) {
    // SAFETY: with `SA_SIGINFO` the system passes a valid `info`. It has an address for this code.
    let address = unsafe { ((*info).si_code == libc::BUS_ADRERR).then(|| (*info).si_addr()) };
    if address.is_some_and(|address| ENTRIES.iter().any(|entry| entry.repair(address.addr()))) {
        return;
    }
    // SAFETY: all four are async-signal-safe, and the text is a part of the program. The raised
    // signal ends the process when the handler returns.
    unsafe {
        libc::alarm(MESSAGE_TIMEOUT_SECS);
        libc::write(libc::STDERR_FILENO, MESSAGE.as_ptr().cast(), MESSAGE.len());
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}

impl Entry {
    /// Makes `address` usable, if it is in this mapping and the file is whole.
    fn repair(&self, address: usize) -> bool {
        let start = self.start.load(SeqCst);
        let len = self.len.load(SeqCst);
        if !(start..start + len).contains(&address) || self.is_truncated(len) {
            return false;
        }
        // The first fault detaches the file. A later one replaces its page by zeros.
        let spare = self.spare.swap(0, SeqCst) as *mut c_void;
        let mapped = if spare.is_null() {
            let page = self.page.load(SeqCst);
            let at = (address - address % page) as *mut c_void;
            let access = libc::PROT_READ | libc::PROT_WRITE;
            let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED;
            // SAFETY: the page lies in the mapping, whose owner unmaps it. It has no bytes that could
            // be read (invariant 2).
            unsafe { libc::mmap(at, page, access, flags, -1, 0) }
        } else {
            let flags = libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED;
            // SAFETY: both ranges map the same bytes of one file (`Detachable::new`), so no byte
            // that is borrowed changes. The system swaps them in one step. The owner of the shared
            // mapping unmaps the private one in its place.
            unsafe { libc::mremap(spare, len, len, flags, start as *mut c_void) }
        };
        mapped != libc::MAP_FAILED
    }

    /// Whether the file is shorter than `len`. False on a file system that is shut down, which
    /// reports no length.
    fn is_truncated(&self, len: usize) -> bool {
        // SAFETY: all zero is a valid `stat`. `fstat` is async-signal-safe, and the file is open.
        let found = unsafe {
            let mut status: libc::stat = std::mem::zeroed();
            (libc::fstat(self.file.load(SeqCst), &raw mut status) == 0).then_some(status.st_size)
        };
        found.is_some_and(|found| (found as usize) < len)
    }
}
