//! Settings of the system's heap allocator.
#![allow(unsafe_code)]

use std::ffi::c_int;

/// Buffers from this size on are mappings of their own.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const LARGE: c_int = 256 << 10;

/// Makes the allocator return large buffers to the system when they are freed. By default glibc
/// raises its threshold after the first such buffer, and the process stays at its peak size.
pub fn give_back_large_buffers() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        const M_MMAP_THRESHOLD: c_int = -3;
        unsafe extern "C" {
            fn mallopt(parameter: c_int, value: c_int) -> c_int;
        }
        // SAFETY: glibc allows this call at any time and from any thread. It affects only later
        // allocations.
        let is_set = unsafe { mallopt(M_MMAP_THRESHOLD, LARGE) };
        debug_assert_eq!(is_set, 1);
    }
}
