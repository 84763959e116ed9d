//! Waits for a call on a plain thread. Calls need no runtime, because the driver has one.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use ramkeep_rpc::clock;
use ramkeep_wire::Micros;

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
    // A destructor of another thread-local can make a call after this one is gone.
    let waker = UNPARKER.try_with(Waker::clone).unwrap_or_else(|_| unparker());
    let mut call = pin!(call);
    loop {
        match call.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(result) => return result,
            Poll::Pending => thread::park(),
        }
    }
}

/// Blocks on a watch, and tells it to give up after `time`.
pub(crate) fn block_within<T>(
    time: Duration,
    mut poll_until: impl FnMut(Micros, &mut Context<'_>) -> Poll<T>,
) -> T {
    let until = clock::now() + time;
    block_on(poll_fn(|cx| poll_until(until, cx)))
}
