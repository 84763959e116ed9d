//! Runs a workload: threads, a task for each of their clients, and one set of histograms a thread.
//!
//! Closed loop: a client starts an operation whenever it has fewer than `depth` under way. Open
//! loop: it also waits for the operation's intended time.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_client::{Error, PollMode, Table};
use ramkeep_wire::limits::HANDSHAKE_CONNECTIONS;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::driver::{SessionDriver, micros, now};
use super::keys::key_text;
use super::operations::{BenchState, ClientOperations};
use super::pacing::{RateShare, StartSchedule};
use super::plan::BenchPlan;
use super::report::Measured;
use crate::failure::Failure;
use crate::runtime;

/// Keys in one batch while the table is filled.
const FILL_BATCH: u64 = 500;
/// Operations by which a client gets its map, its lease and its connections before a run.
const FIRST_OPERATIONS: u64 = 32;
/// How long a client polls before it looks at its timer and its other connections.
const POLL_TURN: Duration = Duration::from_millis(1);

/// Clients that connect at once: far fewer than the handshakes that a listener allows.
static CONNECTING: Semaphore = Semaphore::const_new(HANDSHAKE_CONNECTIONS / 4);

/// When the warm-up begins, and the measured time after it.
type RunTimes = (Duration, Range<Duration>);

/// Puts every key into the table.
pub(crate) async fn fill(
    table: &Table,
    plan: &BenchPlan,
    mut progress: impl FnMut(u64),
) -> Result<(), Error> {
    let value = vec![b'v'; plan.value_size];
    let mut first = 0;
    while first < plan.keys {
        let last = (first + FILL_BATCH).min(plan.keys);
        let items: Vec<_> = (first..last).map(|key| (key_text(key), &value)).collect();
        for result in table.multi_write(&items).await {
            result?;
        }
        first = last;
        progress(first);
    }
    Ok(())
}

/// The threads of a run. Dropping this stops them.
pub(crate) struct BenchRun {
    shared: Arc<BenchState>,
    threads: Vec<oneshot::Receiver<Result<Measured, Failure>>>,
    /// The time that is measured.
    pub(super) measured: Range<Duration>,
}

impl BenchRun {
    /// Returns when all clients are connected, and their warm-up begins.
    pub(crate) async fn start(
        plan: BenchPlan,
        warm_up: Duration,
        duration: Duration,
    ) -> Result<Self, Failure> {
        let shared = Arc::new(BenchState::new(plan));
        let (announce, times) = watch::channel(RunTimes::default());
        let (connecting, mut connected) = mpsc::channel(1);
        let mut threads = Vec::new();
        for number in 0..shared.plan.threads {
            let (tell, end) = oneshot::channel();
            let thread = BenchThread {
                shared: shared.clone(),
                measured: Arc::default(),
                times: times.clone(),
            };
            let work = thread.run(number, connecting.clone());
            let work = move || runtime::current_thread()?.block_on(work);
            let builder = std::thread::Builder::new().name(format!("bench-{number}"));
            builder.spawn(move || drop(tell.send(work())))?;
            threads.push(end);
        }
        drop(connecting);
        connected.recv().await;
        let since = now();
        let from = since.saturating_add(warm_up);
        let measured = from..from.saturating_add(duration);
        announce.send_replace((since, measured.clone()));
        Ok(Self {
            shared,
            threads,
            measured,
        })
    }

    /// Starts no more operations, and waits for those under way.
    pub(crate) async fn finish(mut self) -> Result<Measured, Failure> {
        self.shared.stop.store(true, Relaxed);
        let mut all = Measured::default();
        for end in self.threads.drain(..) {
            let panicked = |_| Failure::new("a thread of the benchmark ended by a panic");
            all.merge(end.await.map_err(panicked)??);
        }
        Ok(all)
    }
}

impl Drop for BenchRun {
    fn drop(&mut self) {
        self.shared.stop.store(true, Relaxed);
    }
}

/// What the clients of one thread share.
#[derive(Clone)]
struct BenchThread {
    shared: Arc<BenchState>,
    measured: Arc<Mutex<Measured>>,
    times: watch::Receiver<RunTimes>,
}

impl BenchThread {
    /// Runs this thread's clients. Each drops its clone of `connecting` when it is ready.
    async fn run(self, thread: u16, connecting: mpsc::Sender<()>) -> Result<Measured, Failure> {
        let plan = &self.shared.plan;
        let mut clients = JoinSet::new();
        for place in (thread..plan.clients).step_by(plan.threads.into()) {
            clients.spawn(self.clone().client(place, connecting.clone()));
        }
        drop(connecting);
        // No connection closes while another client of this thread still measures.
        for ended in clients.join_all().await {
            ended?;
        }
        Ok(std::mem::take(&mut *self.measured.lock()))
    }

    async fn client(
        mut self,
        place: u16,
        connecting: mpsc::Sender<()>,
    ) -> Result<SessionDriver, Failure> {
        let BenchPlan {
            clients,
            threads,
            rate,
            poll,
            ..
        } = self.shared.plan;
        let connected_by = now().saturating_add(self.shared.plan.deadline);
        let permit = CONNECTING.acquire().await;
        let mut driver = SessionDriver::new(&self.shared.plan)?;
        let mut operations = ClientOperations::new(self.shared.clone(), place);
        let first = StartSchedule::unmeasured(FIRST_OPERATIONS, connected_by);
        self.work(&mut driver, &mut operations, first, PollMode::Never)
            .await?;
        drop((permit, connecting));
        self.times.changed().await.map_err(Failure::new)?;
        let (since, measured) = self.times.borrow().clone();
        let share = rate.map(|rate| RateShare {
            rate,
            place,
            clients,
        });
        let poll = match poll {
            // The runtime looks at the connections of all its clients at once.
            PollMode::Adaptive if clients > threads => PollMode::Never,
            poll => poll,
        };
        let schedule = StartSchedule::new(since, measured, share);
        self.work(&mut driver, &mut operations, schedule, poll)
            .await?;
        Ok(driver)
    }

    /// Runs a client until its schedule is over and all its operations have ended.
    async fn work(
        &self,
        driver: &mut SessionDriver,
        operations: &mut ClientOperations,
        mut schedule: StartSchedule,
        poll: PollMode,
    ) -> io::Result<()> {
        let has_company = self.shared.plan.clients > self.shared.plan.threads;
        let (mut gave_way, mut heard) = (now(), now());
        loop {
            let time = now();
            operations.turn(
                &mut driver.session,
                &mut schedule,
                &mut self.measured.lock(),
                time,
            );
            driver.send(micros(time));
            if operations.under_way() == 0 && schedule.is_over(time) {
                return Ok(());
            }
            let is_slow = poll == PollMode::Adaptive && time > heard + POLL_TURN;
            if poll == PollMode::Never || is_slow {
                driver
                    .sleep(operations.next_time(&mut schedule, time))
                    .await?;
                if is_slow {
                    heard = now();
                }
            } else if has_company || time > gave_way + POLL_TURN {
                driver.give_way().await?;
                gave_way = now();
            } else if driver.poll_sockets(micros(time)) {
                heard = time;
            }
        }
    }
}
