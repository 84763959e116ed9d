//! The one task of a thread that polls. Other tasks wait until they have work; only a connection
//! that has its worker to itself reads its socket directly.
//!
//! While traffic is dense, the poller keeps its thread awake. A look covers all sockets with one
//! `epoll_wait`, and the rings that had traffic lately with no system call.
//!
//! # Invariants
//! 1. A ring that a task waits for is on the poller's list, or its doorbell is armed.
//! 2. The poller sleeps only with an empty list.
//! 3. Tasks that call [`Poller::give_way`] let the runtime check epoll and its timers about every
//!    [`EPOLL_MICROS`].

use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;

use parking_lot::Mutex;
use ramkeep_memory::Awaited;
use ramkeep_wire::Micros;
use tokio::runtime::{Handle, Id, RuntimeFlavor};

use crate::clock;
use crate::polling::{Pace, PollMode, pause};
use crate::wake::Wake;

/// Time between two checks of epoll while no socket has traffic, in microseconds.
const EPOLL_MICROS: u64 = 50;
/// After traffic on a socket, every look checks epoll for this many microseconds.
const SOCKETS_HOT_MICROS: u64 = 200;
/// Empty looks after which a ring leaves the list. Together they cost as much as one doorbell.
const MAX_EMPTY_LOOKS: u32 = 1_024;
/// What a doorbell costs both sides, in microseconds. Sleeping costs this much more for each ring.
const DOORBELL_MICROS: u64 = 4;
/// A stream has the thread to itself after this many arrivals in a row in dense traffic.
const ARRIVALS_ALONE: u64 = 16;

thread_local! {
    static CURRENT: RefCell<Option<(Id, Weak<Poller>)>> = const { RefCell::new(None) };
}

/// What the poller needs from a pair of rings.
pub(crate) trait Watched: Send + Sync {
    /// Whether the wait for `what` is over.
    fn has(&self, what: Awaited) -> bool;
    /// Nobody polls for `what` any more: wakes the waiting task, or arms the doorbell.
    fn let_go(&self, what: Awaited);
}

struct RingWait {
    rings: Arc<dyn Watched>,
    what: Awaited,
    empty_looks: u32,
}

/// The poller of a current-thread runtime.
#[derive(Default)]
pub(crate) struct Poller {
    /// A worker's runtime has only our tasks. Another runtime belongs to a client program.
    is_worker: bool,
    waits: Mutex<Vec<RingWait>>,
    /// Raised by work since the last look, the first of which began at `work_at`.
    work: Wake,
    work_at: AtomicU64,
    had_sockets: AtomicBool,
    last_epoll: AtomicU64,
    /// The stream that was ready last, and how often in a row since the poller last slept.
    last_stream: AtomicUsize,
    in_a_row: AtomicU64,
}

impl Poller {
    /// The poller of the current runtime, if it has one.
    pub(crate) fn current() -> Option<Arc<Self>> {
        let (runtime, poller) = CURRENT.with_borrow(Clone::clone)?;
        (runtime == Handle::current().id()).then(|| poller.upgrade())?
    }

    /// The poller for the sockets of the current runtime. Only workers have one.
    pub(crate) fn for_sockets() -> Option<Arc<Self>> {
        Self::current().filter(|poller| poller.is_worker)
    }

    /// The poller for rings on the current runtime. Starts one if `mode` allows polling.
    pub(crate) fn for_rings(mode: PollMode) -> Option<Arc<Self>> {
        Self::current().or_else(|| {
            let has_one_thread = Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread;
            let wanted = has_one_thread && mode != PollMode::Never;
            wanted.then(|| Arc::<Self>::default().start(PollMode::Adaptive))
        })
    }

    /// A worker's poller, to be started on its thread.
    pub(crate) fn of_worker() -> Arc<Self> {
        Arc::new(Self {
            is_worker: true,
            ..Self::default()
        })
    }

    /// Runs the poller on the current runtime, for as long as that lives.
    pub(crate) fn start(self: Arc<Self>, mode: PollMode) -> Arc<Self> {
        CURRENT.set(Some((Handle::current().id(), Arc::downgrade(&self))));
        tokio::spawn(self.clone().run(mode));
        self
    }

    /// A task has work.
    #[inline]
    pub(crate) fn note_work(&self) {
        if !self.work.is_raised() {
            self.work_at.store(clock::now().0, Ordering::Relaxed);
            self.work.wake();
        }
    }

    /// The stream at this address is ready.
    #[inline]
    pub(crate) fn note_ready(&self, stream: usize, is_socket: bool) {
        let in_a_row = self.arrivals_in_a_row(stream) + 1;
        self.in_a_row.store(in_a_row, Ordering::Relaxed);
        self.last_stream.store(stream, Ordering::Relaxed);
        if is_socket {
            self.had_sockets.store(true, Ordering::Relaxed);
        }
        self.note_work();
    }

    fn arrivals_in_a_row(&self, stream: usize) -> u64 {
        let is_last = self.last_stream.load(Ordering::Relaxed) == stream;
        u64::from(is_last) * self.in_a_row.load(Ordering::Relaxed)
    }

    /// Whether the thread polls, and only the stream at this address has traffic.
    pub(crate) fn is_alone(&self, stream: usize) -> bool {
        self.arrivals_in_a_row(stream) >= ARRIVALS_ALONE
    }

    /// No stream counts as alone until it has had its arrivals again.
    pub(crate) fn forget_arrivals(&self) {
        self.in_a_row.store(0, Ordering::Relaxed);
    }

    /// Polls `rings` for a while, then calls [`Watched::let_go`].
    pub(crate) fn watch(&self, rings: Arc<dyn Watched>, what: Awaited) {
        self.waits.lock().push(RingWait {
            rings,
            what,
            empty_looks: 0,
        });
        self.note_work();
    }

    async fn run(self: Arc<Self>, mode: PollMode) {
        let mut pace = Pace::new(mode, clock::now());
        let mut sockets_until = 0;
        loop {
            let worked = self.work.take();
            if !worked {
                pause();
            }
            let (found, rings) = self.look();
            let now = clock::now();
            if worked {
                pace.traffic(Micros(self.work_at.load(Ordering::Relaxed)));
                pace.start(now);
                pace.add_cost(DOORBELL_MICROS * rings as u64);
                if self.had_sockets.swap(false, Ordering::Relaxed) {
                    sockets_until = now.0 + SOCKETS_HOT_MICROS;
                }
            }
            if !found && !pace.keeps_on(now) {
                self.sleep().await;
            } else if !self.is_worker || (!found && now.0 < sockets_until) {
                // A program's main future runs only once the runtime's queue is empty.
                self.check_epoll().await;
            } else {
                self.give_way(now).await;
            }
        }
    }

    /// Looks at each ring once. Returns whether a wait is over, and the number of rings.
    fn look(&self) -> (bool, usize) {
        let mut waits = self.waits.lock();
        let (mut found, rings) = (false, waits.len());
        waits.retain_mut(|wait| {
            let is_over = wait.rings.has(wait.what);
            found |= is_over;
            wait.empty_looks += 1;
            let leaves = is_over || wait.empty_looks == MAX_EMPTY_LOOKS;
            if leaves {
                wait.rings.let_go(wait.what);
            }
            !leaves
        });
        (found, rings)
    }

    /// Arms all doorbells, and waits for work.
    async fn sleep(&self) {
        self.forget_arrivals();
        for wait in self.waits.lock().drain(..) {
            wait.rings.let_go(wait.what);
        }
        poll_fn(|cx| self.work.poll_raised(cx)).await;
    }

    /// Lets the thread's other tasks run.
    pub(crate) async fn give_way(&self, now: Micros) {
        if now.0 >= self.last_epoll.load(Ordering::Relaxed) + EPOLL_MICROS {
            return self.check_epoll().await;
        }
        // Go to the back of the runtime's queue.
        let mut is_back = false;
        poll_fn(|cx| {
            if std::mem::replace(&mut is_back, true) {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }

    async fn check_epoll(&self) {
        tokio::task::yield_now().await;
        self.last_epoll.store(clock::now().0, Ordering::Relaxed);
    }
}
