//! Taking the locks of the write path.

use std::cell::Cell;

use parking_lot::{Mutex, MutexGuard};

/// Spins before a thread parks: some tens of microseconds, or a few windows of writes.
const MAX_SPINS: usize = 1_000;

thread_local! {
    static HAS_PARKED: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread has slept for a lock of the write path since the last call.
#[must_use]
#[inline]
pub fn take_has_parked() -> bool {
    HAS_PARKED.take()
}

/// Locks a mutex, spinning first. Use it where the lock is held for less time than a wakeup takes.
#[inline]
pub(crate) fn spin_then_lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    for _ in 0..MAX_SPINS {
        if let Some(guard) = mutex.try_lock() {
            return guard;
        }
        std::hint::spin_loop();
    }
    HAS_PARKED.set(true);
    mutex.lock()
}
