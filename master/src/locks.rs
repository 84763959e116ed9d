//! Taking the locks of the write path.

use parking_lot::{Mutex, MutexGuard};

/// Tries before a thread sleeps for a lock: some tens of microseconds, or a few windows of writes.
const MOST_SPINS: usize = 1_000;

/// Locks a mutex that its holders keep for less time than a sleeping thread needs to wake.
#[inline]
pub(crate) fn lock_soon<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    for _ in 0..MOST_SPINS {
        if let Some(guard) = mutex.try_lock() {
            return guard;
        }
        std::hint::spin_loop();
    }
    mutex.lock()
}
