//! Large buffers on the system's heap.
#![allow(unsafe_code)]

use std::ffi::c_int;

use crate::pages::{self, HUGE_PAGE};

/// The minimum size of a buffer that gets its own mapping.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const MMAP_THRESHOLD: c_int = 256 << 10;

/// The free bytes that the heap keeps at its end. With less, each buffer just below
/// [`MMAP_THRESHOLD`] would go back to the system, and the next would cause page faults.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const TRIM_THRESHOLD: c_int = 4 * MMAP_THRESHOLD;

/// Makes the allocator return large buffers to the system when they are freed. By default glibc
/// raises its threshold after the first such buffer, and the process stays at its peak size.
pub fn release_large_buffers_on_free() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    for (parameter, value) in
        [(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD), (libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD)]
    {
        // SAFETY: glibc allows this call at any time and from any thread. It affects only later
        // allocations.
        let is_set = unsafe { libc::mallopt(parameter, value) };
        debug_assert_eq!(is_set, 1);
    }
}

/// Gives the free pages within the heap back to the system. Other threads may wait meanwhile, so this is for
/// the rare end of a large structure of small allocations.
pub fn release_free_heap() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: glibc allows this call at any time and from any thread. It touches only free memory.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Makes room for `capacity` bytes in an empty buffer, and asks for huge pages under it. Filling a
/// fresh buffer of megabytes then takes a few page faults instead of thousands.
pub fn reserve_huge(buffer: &mut Vec<u8>, capacity: usize) {
    if buffer.capacity() >= capacity {
        return;
    }
    *buffer = Vec::with_capacity(capacity);
    if capacity < 2 * HUGE_PAGE || !pages::wants_huge_pages() {
        return;
    }
    let skipped = buffer.as_ptr().addr() % pages::page_size();
    let start = buffer.as_mut_ptr().wrapping_sub(skipped);
    // SAFETY: this advice changes no byte, and makes no address invalid.
    let _refused = unsafe { libc::madvise(start.cast(), skipped + capacity, libc::MADV_HUGEPAGE) };
}
