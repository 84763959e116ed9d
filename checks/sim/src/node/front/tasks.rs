//! The tasks of a front. Those that were woken are polled in an order from the seed.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use crate::rng::Rng;

pub(super) type TaskFuture = Pin<Box<dyn Future<Output = ()>>>;

struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct FrontTask {
    future: TaskFuture,
    woken: Arc<WakeFlag>,
    /// Whether the run waits for its end.
    is_awaited: bool,
}

/// The executor of a front's tasks.
#[derive(Default)]
pub(super) struct FrontTasks(Vec<FrontTask>);

impl std::fmt::Debug for FrontTasks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} tasks", self.0.len())
    }
}

impl FrontTasks {
    pub(super) fn add(&mut self, future: TaskFuture, is_awaited: bool) {
        self.0.push(FrontTask {
            future,
            woken: Arc::new(WakeFlag(AtomicBool::new(true))),
            is_awaited,
        });
    }

    /// Whether all tasks for which the run waits have ended.
    pub(super) fn are_done(&self) -> bool {
        !self.0.iter().any(|task| task.is_awaited)
    }

    /// Polls one of the tasks that were woken. Returns false if there is none.
    pub(super) fn poll_one(&mut self, rng: &mut Rng) -> bool {
        let is_woken = |at: &usize| self.0[*at].woken.0.load(Ordering::Relaxed);
        let woken = Vec::from_iter((0..self.0.len()).filter(is_woken));
        let Some(at) = rng.pick(&woken) else {
            return false;
        };
        let task = &mut self.0[at];
        task.woken.0.store(false, Ordering::Relaxed);
        let waker = Waker::from(task.woken.clone());
        let polled = task.future.as_mut().poll(&mut Context::from_waker(&waker));
        if polled.is_ready() {
            self.0.remove(at);
        }
        true
    }
}
