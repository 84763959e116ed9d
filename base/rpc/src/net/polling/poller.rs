//! The task that polls the rings of a program with a current-thread runtime.
//!
//! While traffic is dense, the poller keeps its thread awake and polls the rings with recent
//! traffic. Other tasks wait until they have work.
//!
//! # Invariants
//! 1. A ring that a task waits for is on the poller's list, or its doorbell is armed.
//! 2. The poller sleeps only with an empty list.

use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use ramkeep_memory::Awaited;
use ramkeep_wire::Micros;
use tokio::runtime::{Handle, Id, RuntimeFlavor};

use crate::net::clock;
use crate::net::platform::ProcessMark;
use crate::net::polling::{MAX_EMPTY_POLLS, PollMode, PollPolicy, pause};
use crate::protocol::wake::Wake;

thread_local! {
    static CURRENT: RefCell<Option<(Id, Weak<Poller>)>> = const { RefCell::new(None) };
}

/// The poller's interface to a pair of rings.
pub(crate) trait Watched: Send + Sync {
    /// Whether the wait for `what` is over.
    fn has(&self, what: Awaited) -> bool;
    /// Ends the polling for `what`: wakes the waiting task, or arms the doorbell.
    fn stop_polling(&self, what: Awaited);
}

struct RingWait {
    rings: Arc<dyn Watched>,
    what: Awaited,
    empty_polls: u32,
}

/// The poller of a current-thread runtime.
#[derive(Default)]
pub(crate) struct Poller {
    waits: Mutex<Vec<RingWait>>,
    /// Raised if there was work since the last poll. `work_at` is when that work began.
    work: Wake,
    work_at: AtomicU64,
}

impl Poller {
    /// The poller of the current runtime, if it has one.
    fn current() -> Option<Arc<Self>> {
        let (runtime, poller) = CURRENT.with_borrow(Clone::clone)?;
        (runtime == Handle::current().id()).then(|| poller.upgrade())?
    }

    /// The poller for rings on the current runtime. Starts one if `mode` allows polling.
    pub(crate) fn for_rings(mode: PollMode) -> Option<Arc<Self>> {
        Self::current().or_else(|| {
            let has_one_thread = Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread;
            let wanted = has_one_thread && mode != PollMode::Never;
            wanted.then(|| Arc::<Self>::default().start())
        })
    }

    /// Runs the poller on the current runtime, for as long as that lives.
    fn start(self: Arc<Self>) -> Arc<Self> {
        CURRENT.set(Some((Handle::current().id(), Arc::downgrade(&self))));
        tokio::spawn(ProcessMark::current().confine(self.clone().run()));
        self
    }

    /// Records that a task has work.
    #[inline]
    pub(crate) fn record_work(&self) {
        if !self.work.is_raised() {
            self.work_at.store(clock::now().0, Ordering::Relaxed);
            self.work.wake();
        }
    }

    /// Polls `rings` for a while, then calls [`Watched::stop_polling`].
    pub(crate) fn watch(&self, rings: Arc<dyn Watched>, what: Awaited) {
        self.waits.lock().push(RingWait { rings, what, empty_polls: 0 });
        self.record_work();
    }

    async fn run(self: Arc<Self>) {
        let mut policy = PollPolicy::new(PollMode::Adaptive, clock::now());
        loop {
            let worked = self.work.take();
            if !worked {
                pause();
            }
            let (found, rings) = self.poll_once();
            let now = clock::now();
            if worked {
                policy.traffic(Micros(self.work_at.load(Ordering::Relaxed)));
                policy.start(now);
                policy.record_load(rings, 0);
            }
            if found || policy.should_poll(now) {
                tokio::task::yield_now().await;
            } else {
                self.sleep().await;
            }
        }
    }

    /// Polls each ring once. Returns whether a wait is over, and the number of rings.
    fn poll_once(&self) -> (bool, usize) {
        let mut waits = self.waits.lock();
        let mut found = false;
        let rings = waits.len();
        waits.retain_mut(|wait| {
            let is_over = wait.rings.has(wait.what);
            found |= is_over;
            wait.empty_polls += 1;
            let leaves = is_over || wait.empty_polls == MAX_EMPTY_POLLS;
            if leaves {
                wait.rings.stop_polling(wait.what);
            }
            !leaves
        });
        (found, rings)
    }

    /// Arms all doorbells, and waits for work.
    async fn sleep(&self) {
        for wait in self.waits.lock().drain(..) {
            wait.rings.stop_polling(wait.what);
        }
        poll_fn(|cx| self.work.poll_raised(cx)).await;
    }
}
