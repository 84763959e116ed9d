//! The mapped memory under Ramkeep's segments, index and frames: the only crate with unsafe code.
//!
//! This crate is internal to Ramkeep: any release may change it.
//!
//! Five kinds of memory, each behind an API that safe code cannot misuse:
//! - [`SegmentMemory`]: equal slots that are appended to by one owner and read by anyone who holds
//!   a [`Guard`]; a freed slot is reused only when no guard that could see it remains.
//! - [`AtomicArray`]: a reservation of atomic words that costs memory only where it is touched.
//! - [`PageBuffer`]: a small buffer that gives its pages back as soon as it shrinks.
//! - [`SharedFile`]: a locked file in tmpfs or on disk, handed out as [`Region`]s that never
//!   overlap. A [`Loan`] lets other threads copy a part of a region.
//! - [`Rings`]: a stream of bytes each way between two processes that do not trust each other.
//!
//! # Invariants
//! 1. A byte that a `&[u8]` can see is not written while that slice lives.
//! 2. No mapping is unmapped, moved or shrunk while anything borrowed from it lives.
//! 3. Every block of unsafe code names the fact that makes it sound and who upholds it.

mod array;
mod buffer;
mod child;
mod copy;
mod doorbell;
#[cfg_attr(loom, path = "epoch_model.rs")]
mod epoch;
mod fork;
mod guard;
mod heap;
mod lent;
mod mapping;
mod pages;
mod peak;
mod rings;
mod segment;
mod shared;
mod sigbus;
mod signals;
mod sync;
mod write_activity;

pub use array::{AtomicArray, AtomicWord, CacheLine, WORDS_PER_LINE};
pub use buffer::PageBuffer;
pub use child::kill_with_parent;
#[cfg(loom)]
pub use epoch::reuse_under_readers;
pub use fork::{count_forks, fork_generation, run_forked};
pub use guard::Guard;
pub use heap::{release_free_heap, release_large_buffers_on_free, reserve_huge};
pub use lent::LentBytes;
pub use mapping::prefetch_start;
pub use peak::{RecentPeak, spare_under_writes};
pub use rings::{Awaited, BrokenRing, NARROW_BYTES, RING_BYTES, Rings};
pub use segment::{Appender, ClosedSlot, Full, SegmentMemory, Slot};
pub use shared::{Loan, Region, RegionTaken, SharedFile, SharedFileError};
pub use signals::{block_write_signals, reset_child_signal};
pub use write_activity::WriteActivity;
