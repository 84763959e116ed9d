//! Wakes a task when something that it waits for may have changed.

use std::cell::RefCell;
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

/// The waker of one task of the front's thread.
#[derive(Debug, Default)]
pub struct TaskSignal(RefCell<Option<Waker>>);

impl TaskSignal {
    /// Wakes the task, so that it rechecks its condition.
    pub fn raise(&self) {
        if let Some(waker) = self.0.take() {
            waker.wake();
        }
    }

    /// Registers the task that the next call of [`Self::raise`] wakes.
    pub fn listen(&self, cx: &Context<'_>) {
        self.0.replace(Some(cx.waker().clone()));
    }

    /// Waits until a condition holds.
    pub(super) fn until(
        &self,
        holds: impl Fn() -> bool + Unpin,
    ) -> impl Future<Output = ()> + Unpin {
        poll_fn(move |cx| {
            self.listen(cx);
            if holds() { Poll::Ready(()) } else { Poll::Pending }
        })
    }
}
