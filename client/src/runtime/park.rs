//! Blocks a plain thread until a call ends, for the blocking API. The thread needs no tokio runtime, because
//! the driver runs the timers and waits on the sockets.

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

/// Waits for a watch's next item, for at most `time`. A timeout loses no item, because the watch itself owns
/// the request that is under way.
pub(crate) fn block_within<T>(time: Duration, next: impl Future<Output = Option<T>>) -> Option<T> {
    block_until(clock::now() + time, next).flatten()
}

fn block_until<T>(until: Micros, call: impl Future<Output = T>) -> Option<T> {
    // The destructor of another thread-local may make a call after `UNPARKER` was dropped.
    let waker = UNPARKER.try_with(Waker::clone).unwrap_or_else(|_| unparker());
    // If this thread is inside a tokio task, tokio's channels use up the task's cooperative budget. They then
    // return `Pending` until the task yields, which a blocked task never does. `unconstrained` turns the
    // budget off.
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
