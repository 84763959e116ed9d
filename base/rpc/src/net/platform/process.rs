//! Detects state that a forked child has inherited.
//!
//! # Invariants
//! 1. A [`ProcessMark`] is inherited in every descendant of the process that made it, if the C
//!    library's `fork` made those descendants. It is never inherited in that process itself.

use std::pin::Pin;
use std::task::{Context, Poll};

#[cfg(target_os = "linux")]
use ramkeep_memory::fork_generation;

/// 0 in the process that calls it first, and different in each of its descendants.
#[cfg(not(target_os = "linux"))]
fn fork_generation() -> u32 {
    static FIRST: std::sync::LazyLock<u32> = std::sync::LazyLock::new(std::process::id);
    *FIRST ^ std::process::id()
}

/// Identifies the process that owns a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessMark(u32);

impl ProcessMark {
    #[must_use]
    pub fn current() -> Self {
        #[cfg(target_os = "linux")]
        ramkeep_memory::count_forks();
        Self(fork_generation())
    }

    /// Whether an ancestor of this process made the mark.
    #[must_use]
    #[inline]
    pub fn is_inherited(self) -> bool {
        self.0 != fork_generation()
    }

    /// Whether the mark's process descends from a process that had made a mark.
    #[must_use]
    pub fn is_of_child(self) -> bool {
        self.0 != 0
    }

    /// Wraps `task` so that a forked child neither runs nor drops it, even on an inherited runtime.
    pub fn confine<F: Future<Output = ()>>(self, task: F) -> impl Future<Output = ()> + use<F> {
        ConfinedTask { process: self, task: Some(Box::pin(task)) }
    }
}

struct ConfinedTask<F> {
    process: ProcessMark,
    task: Option<Pin<Box<F>>>,
}

impl<F: Future<Output = ()>> Future for ConfinedTask<F> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let is_own = !self.process.is_inherited();
        let task = self.task.as_mut().filter(|_| is_own);
        task.map_or(Poll::Ready(()), |task| task.as_mut().poll(cx))
    }
}

impl<F> Drop for ConfinedTask<F> {
    fn drop(&mut self) {
        if self.process.is_inherited() {
            std::mem::forget(self.task.take());
        }
    }
}
