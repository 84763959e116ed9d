//! Waits for a call on a plain thread. Calls need no runtime, because the driver has one.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use ramkeep_rpc::clock;
use ramkeep_wire::Micros;
use tokio::task::coop::unconstrained;

struct Unparker(Thread);

impl Wake for Unparker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn unparker() -> Waker {
    Waker::from(Arc::new(Unparker(thread::current())))
}

thread_local! {
    static UNPARKER: Waker = unparker();
}

/// Whether `waker` is that of [`block_on`] on this thread.
pub(super) fn is_blocking(waker: &Waker) -> bool {
    UNPARKER.try_with(|ours| ours.data() == waker.data()) == Ok(true)
}

/// Runs `call` to its end on the calling thread.
pub(crate) fn block_on<T>(call: impl Future<Output = T>) -> T {
    block_until(Micros::NEVER, call).expect("only its end ends the wait")
}

/// Waits for a watch's next item, for at most `time`. The watch keeps the work that is under way.
pub(crate) fn block_within<T>(time: Duration, next: impl Future<Output = Option<T>>) -> Option<T> {
    block_until(clock::now() + time, next).flatten()
}

fn block_until<T>(until: Micros, call: impl Future<Output = T>) -> Option<T> {
    // A destructor of another thread-local can make a call after this one is gone.
    let waker = UNPARKER.try_with(Waker::clone).unwrap_or_else(|_| unparker());
    // In a task, tokio's channels spend its budget, and then wait for a yield that cannot come.
    let mut call = pin!(unconstrained(call));
    loop {
        match call.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(result) => return Some(result),
            Poll::Pending if until == Micros::NEVER => thread::park(),
            Poll::Pending if until <= clock::now() => return None,
            Poll::Pending => thread::park_timeout(until.since(clock::now())),
        }
    }
}
