//! Runs a workload. Each thread has its clients, and `depth` tasks for each of them.
//!
//! In a closed loop, a task starts an operation as soon as its last one has ended. In an open loop,
//! the idle tasks of a thread take turns at its pacer.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use parking_lot::Mutex;
use ramkeep_command_runtime::{Failure, runtime};
use ramkeep_wire::limits::HANDSHAKE_CONNECTIONS;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinSet;

use crate::clock::{PreciseTimer, now};
use crate::latencies::LatencyHistogram;
use crate::measured::{LatencyRecorder, Measured};
use crate::pacing::{RateShare, StartSchedule};
use crate::plan::BenchPlan;
use crate::targets::BenchClient;

/// Operations by which a client gets its lease and its connections before a run.
const FIRST_OPERATIONS: u16 = 32;

/// Clients that connect at once: far fewer than the handshakes that a listener allows.
static CONNECTING: Semaphore = Semaphore::const_new(HANDSHAKE_CONNECTIONS / 4);

/// The phases of a run.
#[derive(Clone, Default)]
struct RunTimes {
    warm_up_start: Duration,
    measured: Range<Duration>,
}

/// The recorders of the threads that have begun.
type Recorders = Arc<Mutex<Vec<Arc<Mutex<LatencyRecorder>>>>>;

/// The threads of a run. Dropping this stops them.
pub struct BenchRun {
    recorders: Recorders,
    stop: Arc<AtomicBool>,
    threads: Vec<oneshot::Receiver<Result<Measured, Failure>>>,
    /// Announces the times once. Threads keep their connections until it is dropped.
    times: watch::Sender<RunTimes>,
}

impl BenchRun {
    /// Returns when all clients are connected, and their warm-up begins.
    pub async fn start(
        plan: BenchPlan,
        warm_up: Duration,
        duration: Duration,
    ) -> Result<Self, Failure> {
        let mut run = Self {
            recorders: Arc::default(),
            stop: Arc::default(),
            threads: Vec::new(),
            times: Default::default(),
        };
        let (connecting, mut connect_failures) = mpsc::unbounded_channel();
        for index in 0..plan.threads {
            let (result, end) = oneshot::channel();
            let thread = BenchThread {
                plan: plan.clone(),
                index,
                stop: run.stop.clone(),
                recorders: run.recorders.clone(),
            };
            let work = thread.run(connecting.clone(), run.times.subscribe(), result);
            let runtime = runtime::current_thread()?;
            let builder = std::thread::Builder::new().name(format!("bench-{index}"));
            builder.spawn(move || runtime.block_on(work))?;
            run.threads.push(end);
        }
        drop(connecting);
        // The channel closes when every thread has connected and dropped its sender.
        if let Some(failure) = connect_failures.recv().await {
            return Err(failure);
        }
        let warm_up_start = now();
        let from = warm_up_start.saturating_add(warm_up);
        let measured = from..from.saturating_add(duration);
        run.times.send_replace(RunTimes { warm_up_start, measured });
        Ok(run)
    }

    /// The time that is measured.
    pub(crate) fn measured(&self) -> Range<Duration> {
        self.times.borrow().measured.clone()
    }

    /// The latencies of all operations so far, and the number of those that have failed.
    pub(crate) fn so_far(&self) -> (LatencyHistogram, u64) {
        let mut all = LatencyHistogram::default();
        let mut errors = 0;
        for recorder in self.recorders.lock().iter() {
            let measured = &recorder.lock().measured;
            measured.latencies().for_each(|(_, latencies)| all.merge(latencies));
            errors += measured.error_count();
        }
        (all, errors)
    }

    /// Starts no more operations, and waits for those in flight.
    pub async fn stop(self) -> Result<Measured, Failure> {
        self.stop.store(true, Relaxed);
        self.join().await
    }

    /// Waits until the last operation has ended.
    pub(crate) async fn join(mut self) -> Result<Measured, Failure> {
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
        self.stop.store(true, Relaxed);
    }
}

struct BenchThread {
    plan: BenchPlan,
    index: u16,
    stop: Arc<AtomicBool>,
    recorders: Recorders,
}

impl BenchThread {
    /// Runs this thread's clients. Drops `connecting` when they are ready.
    async fn run(
        self,
        connecting: mpsc::UnboundedSender<Failure>,
        mut times: watch::Receiver<RunTimes>,
        result: oneshot::Sender<Result<Measured, Failure>>,
    ) {
        let own = (self.index..self.plan.clients).step_by(self.plan.threads.into());
        let connects: JoinSet<_> = own.map(|index| connect(self.plan.clone(), index)).collect();
        let clients: Vec<_> = match connects.join_all().await.into_iter().collect() {
            Ok(clients) => clients,
            Err(failure) => return drop(connecting.send(failure)),
        };
        drop(connecting);
        if times.changed().await.is_ok() {
            let announced = times.borrow().clone();
            drop(result.send(self.measure(&clients, announced).await));
            // No connection closes while another thread still measures.
            let _ = times.changed().await;
        }
    }

    async fn measure(
        self,
        clients: &[Arc<BenchClient>],
        times: RunTimes,
    ) -> Result<Measured, Failure> {
        let Self { plan, index, stop, recorders } = self;
        let timer = PreciseTimer::new()?;
        let pacer = plan.rate.map(|rate| {
            let share = RateShare { rate, index, threads: plan.threads };
            let schedule = StartSchedule::new(times.warm_up_start, times.measured.clone(), share);
            tokio::sync::Mutex::new(OpenLoopPacer { schedule, timer })
        });
        let mut random = Rng::with_seed(plan.seed.rotate_left(16) ^ u64::from(index));
        let recorder = LatencyRecorder::new(times.measured.clone(), plan.has_timeline);
        let recorder = Arc::new(Mutex::new(recorder));
        recorders.lock().push(recorder.clone());
        let load = Arc::new(ThreadLoad { plan, stop, times, pacer, recorder });
        let tasks = (0..load.plan.depth).flat_map(|_| clients);
        let tasks: JoinSet<_> =
            tasks.map(|client| load.clone().work(client.clone(), random.fork())).collect();
        tasks.join_all().await.into_iter().collect::<io::Result<()>>()?;
        if let Some(pacer) = &load.pacer {
            for (wait, count) in pacer.lock().await.schedule.unsent() {
                load.recorder.lock().unsent(load.plan.workload.mix.next(&mut random), &wait, count);
            }
        }
        let mut measured = std::mem::take(&mut load.recorder.lock().measured);
        measured.transports = clients.iter().flat_map(|client| client.transports()).collect();
        Ok(measured)
    }
}

async fn connect(plan: BenchPlan, index: u16) -> Result<Arc<BenchClient>, Failure> {
    let _permit = CONNECTING.acquire().await;
    let client = plan.target.connect().await?;
    let workload = &plan.workload;
    let mut random = Rng::with_seed(index.into());
    let at_once = plan.depth.min(FIRST_OPERATIONS);
    for _ in 0..FIRST_OPERATIONS / at_once {
        let operations = (0..at_once).map(|_| {
            let kind = workload.mix.next(&mut random);
            client.execute(workload.request(kind, &mut random), workload)
        });
        // The run itself reports the errors that last.
        if join_all(operations).await.iter().any(Result::is_err) {
            break;
        }
    }
    Ok(Arc::new(client))
}

struct OpenLoopPacer {
    schedule: StartSchedule,
    timer: PreciseTimer,
}

/// The state that the tasks of one thread share.
struct ThreadLoad {
    plan: BenchPlan,
    stop: Arc<AtomicBool>,
    times: RunTimes,
    /// `None` in a closed loop. The lock is fair, so the clients take turns.
    pacer: Option<tokio::sync::Mutex<OpenLoopPacer>>,
    recorder: Arc<Mutex<LatencyRecorder>>,
}

impl ThreadLoad {
    /// Runs one operation after another.
    async fn work(self: Arc<Self>, client: Arc<BenchClient>, mut random: Rng) -> io::Result<()> {
        let workload = &self.plan.workload;
        let mut idle_since = self.times.warm_up_start;
        while let Some(due) = self.await_due(idle_since).await? {
            let kind = workload.mix.next(&mut random);
            let error = client.execute(workload.request(kind, &mut random), workload).await.err();
            idle_since = now();
            let has_failed = error.is_some();
            self.recorder.lock().ended(kind, &(due..idle_since), error);
            if has_failed {
                // An operation that fails at once would never let other tasks run.
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Waits for the next operation, and returns the time from which its latency counts.
    async fn await_due(&self, idle_since: Duration) -> io::Result<Option<Duration>> {
        let Some(pacer) = &self.pacer else {
            let is_over = idle_since >= self.times.measured.end || self.stop.load(Relaxed);
            return Ok((!is_over).then_some(idle_since));
        };
        let mut pacer = pacer.lock().await;
        let Some(due) = pacer.schedule.claim(now()).filter(|_| !self.stop.load(Relaxed)) else {
            return Ok(None);
        };
        // The lock is held during the sleep, because the thread's tasks share one timer.
        let started = pacer.timer.sleep_until(due).await?;
        self.recorder.lock().paced(due, idle_since, started);
        Ok(Some(due))
    }
}
