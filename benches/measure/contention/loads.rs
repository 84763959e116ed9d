//! Runs a workload at full speed, or at a fixed rate with a burst.

use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ramkeep_benches::{BenchResult, quantile};
use tokio::task::JoinSet;

use super::shapes::Workload;

const WARM_UP: Duration = Duration::from_millis(300);
const FULL_SPEED: Duration = Duration::from_secs(1);
/// The program stalls in this span of a run. It then begins at once all transactions that were due meanwhile.
const STALL: Range<Duration> = Duration::from_secs(1)..Duration::from_millis(1_250);
/// The last second of a run, which begins two seconds after the stall.
const LAST: Range<Duration> = Duration::from_millis(3_250)..Duration::from_millis(4_250);
/// Rate and latency are back at the first step from which a whole window has these shares of their earlier values.
const STEP: Duration = Duration::from_millis(100);
const WINDOW: Duration = Duration::from_millis(500);
const MIN_RATE_SHARE: f64 = 0.9;
const MAX_P99_FACTOR: u32 = 2;

/// The commits a second of tasks that each run one transaction after the other.
pub(super) async fn full_speed(workload: &Rc<Workload>, tasks: usize) -> f64 {
    let start = Instant::now() + WARM_UP;
    let measured = start..start + FULL_SPEED;
    let mut running = JoinSet::new();
    for _ in 0..tasks {
        let workload = workload.clone();
        let measured = measured.clone();
        running.spawn_local(async move {
            let mut commits = 0.0;
            while Instant::now() < measured.end {
                let has_committed = workload.transact().await;
                commits += f64::from(u8::from(has_committed && measured.contains(&Instant::now())));
            }
            commits
        });
    }
    running.join_all().await.into_iter().sum::<f64>() / FULL_SPEED.as_secs_f64()
}

/// One transaction of a run at a fixed rate. The times count from the start of the run.
struct Sample {
    due: Duration,
    ended: Duration,
    has_failed: bool,
}

pub(super) struct BurstReport {
    pub(super) p99_before: Duration,
    pub(super) p99_after: Duration,
    pub(super) rate_after: f64,
    /// The time from the burst until both are back.
    pub(super) back_after: Option<Duration>,
}

/// The p99 of the transactions that were due in a span. Their latency includes the time that they waited to begin.
fn p99(samples: &[Sample], span: &Range<Duration>) -> Duration {
    let due = samples.iter().filter(|sample| span.contains(&sample.due));
    quantile(due.map(|sample| sample.ended.saturating_sub(sample.due)).collect(), 0.99)
}

/// The commits a second in a span.
fn rate(samples: &[Sample], span: &Range<Duration>) -> f64 {
    let commits =
        samples.iter().filter(|sample| !sample.has_failed && span.contains(&sample.ended));
    commits.count() as f64 / span.end.saturating_sub(span.start).as_secs_f64()
}

fn report(samples: &[Sample], offered: f64) -> BurstReport {
    let p99_before = p99(samples, &(Duration::ZERO..STALL.start));
    let is_back = |start: &Duration| {
        let window = *start..*start + WINDOW;
        rate(samples, &window) >= MIN_RATE_SHARE * offered
            && p99(samples, &window) <= MAX_P99_FACTOR * p99_before
    };
    let starts = (0..).map(|steps| STALL.end + steps * STEP);
    let back = starts.take_while(|start| *start + WINDOW <= LAST.end).find(is_back);
    BurstReport {
        p99_before,
        p99_after: p99(samples, &LAST),
        rate_after: rate(samples, &LAST),
        back_after: back.map(|start| start.saturating_sub(STALL.end)),
    }
}

/// Begins transactions at a fixed rate, however long they take. The popular key is written during the burst.
pub(super) async fn burst(workload: &Rc<Workload>, offered: f64) -> BenchResult<BurstReport> {
    let start = Instant::now();
    let mut running = JoinSet::new();
    let mut write = None;
    for number in 0..(offered * LAST.end.as_secs_f64()) as u32 {
        let due = Duration::from_secs_f64(f64::from(number) / offered);
        let begins = if STALL.contains(&due) { STALL.end } else { due };
        if start.elapsed() < begins {
            tokio::time::sleep_until((start + begins).into()).await;
        }
        let workload = workload.clone();
        if due >= STALL.end && write.is_none() {
            let workload = workload.clone();
            write =
                Some(tokio::task::spawn_local(async move { workload.write_popular_key().await }));
        }
        running.spawn_local(async move {
            let has_failed = !workload.transact().await;
            Sample { due, ended: start.elapsed(), has_failed }
        });
    }
    write.ok_or("the rate is too low for a burst")?.await??;
    Ok(report(&running.join_all().await, offered))
}

#[cfg(test)]
#[test]
fn a_backlog_is_back_when_it_has_drained_and_a_collapse_never() {
    let run = |drained: Duration| {
        let sample = |due: Duration| {
            let begins = if due < STALL.start { due } else { due.max(drained) };
            Sample { due, ended: begins + Duration::from_millis(1), has_failed: false }
        };
        report(&Vec::from_iter((0..4_250).map(Duration::from_millis).map(sample)), 1_000.0)
    };
    assert_eq!(run(STALL.end + 3 * STEP).back_after, Some(3 * STEP));
    assert_eq!(run(2 * LAST.end).back_after, None);
}
