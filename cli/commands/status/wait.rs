//! `status --wait-whole`: waits until it is safe to stop the next process.
//!
//! A script stops server 2, and asks 50 ms later whether it may stop server 3. The leader still lists
//! server 2 as up, so its answer alone would let the script remove a second copy. Each attempt
//! therefore asks for new evidence:
//!
//! ```text
//!  ask the leader      it knows of no fault, and has decided slot 40
//!  request a recheck   each process must show anew that its disk and its links work
//!  pause for 100 ms    the followers learn slot 40
//!  ask all processes   server 2 does not answer, so the wait goes on
//! ```
//!
//! # Invariants
//! 1. Heartbeats alone never end the wait, because the leader keeps those of a stopped process for a
//!    while. During the wait, each process must answer, sync its disk and reach its peers.
//! 2. The other processes are asked only while all tablets are served, so that the wait takes no time from
//!    a recovery.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use ramkeep_command_runtime::FailureKind::{NoCluster, NoQuorum, Timeout, Unavailable};
use ramkeep_command_runtime::survey::view;
use ramkeep_command_runtime::{ConnectArgs, CoordinatorClient, Failure, Printer};
use ramkeep_monitor::ClusterView;
use ramkeep_monitor::adoptions::adopted;
use ramkeep_monitor::health::{Evidence, Expectations, evaluate};
use ramkeep_monitor::work_left::{Countdown, WorkLeft};
use ramkeep_time_text::format_duration;
use ramkeep_wire::coordinator::Request;

use super::observation::{ClusterObservation, StatsSource};

/// Interval between polls of the leader.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between the lines that say how much work is left.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum timeout of a request, even at the deadline, so that the error can name what is missing.
const MIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the observation that has shown the cluster to be whole, with `servers` servers if given.
pub(super) async fn until_whole(
    connect: &ConnectArgs,
    servers: Option<usize>,
    output: Printer,
) -> Result<ClusterObservation, Failure> {
    let style = ProgressStyle::with_template("waiting for a whole cluster ({elapsed}) {wide_msg}");
    let bar = ProgressBar::no_length()
        .with_style(style.expect("a constant template"))
        .with_finish(ProgressFinish::AndClear);
    bar.enable_steady_tick(POLL_INTERVAL);
    let coordinators = CoordinatorClient::of(connect)?;
    let mut wait =
        WholeWait { connect, coordinators, servers, began: Instant::now(), last_view: None };
    let mut countdown = Countdown::default();
    let mut next_report = wait.began + REPORT_INTERVAL;
    let mut reported = None;
    loop {
        // Only these failures can pass by themselves. Wrong credentials end the wait at once.
        let failure = match wait.attempt().await {
            Err(failure @ Failure::Failed(NoCluster | NoQuorum | Unavailable | Timeout, _)) => {
                failure
            }
            ended => return ended,
        };
        if wait.began.elapsed() >= connect.deadline {
            let deadline = format_duration(connect.deadline);
            return Err(failure.within(format_args!("the cluster is not whole after {deadline}")));
        }
        bar.set_message(failure.to_string());
        if next_report <= Instant::now() {
            let left = wait.work_left().await;
            if let Some(left) = left.filter(|left| reported != Some(*left)) {
                let text = format!("repairing: {}", countdown.correct(wait.began.elapsed(), left));
                bar.suspend(|| output.progress("repairing", &text));
            }
            reported = left;
            next_report = Instant::now() + REPORT_INTERVAL;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

struct WholeWait<'a> {
    connect: &'a ConnectArgs,
    coordinators: CoordinatorClient,
    servers: Option<usize>,
    began: Instant,
    /// The answer in which the leader has named a fault, in the last attempt.
    last_view: Option<ClusterView>,
}

impl WholeWait<'_> {
    /// Asks the leader, and after a pause all processes. Fails with what is missing.
    async fn attempt(&mut self) -> Result<ClusterObservation, Failure> {
        self.last_view = None;
        let known = view(self.leader()).await?;
        // Slot 0 asks nothing of the followers yet. They get the pause below to catch up.
        let mut expected =
            Expectations { servers: self.servers, slot: Some(0), ..Expectations::default() };
        if let Some(missing) =
            evaluate(&Evidence { expected, ..Evidence::of_view(&known, &[]) }).missing()
        {
            self.last_view = Some(known);
            return Err(Timeout.with_message(missing));
        }
        self.leader().ask(&Request::Recheck).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
        // The slot from before the pause: the followers of a busy leader never have its newest.
        expected.slot = Some(known.status.decided);
        expected.waited = Some(self.began.elapsed());
        let credentials = &self.connect.credentials;
        let seen =
            ClusterObservation::make(self.leader(), credentials, StatsSource::Servers).await?;
        match evaluate(&seen.evidence(expected)).missing() {
            Some(missing) => Err(Timeout.with_message(missing)),
            None => Ok(seen),
        }
    }

    /// What is left to copy. Only a standby knows how far it is, so the processes may have to be asked.
    async fn work_left(&mut self) -> Option<WorkLeft> {
        let known = self.last_view.take()?;
        if !known.status.recoveries.is_empty() || adopted(&known.status).next().is_none() {
            return WorkLeft::of_repair(&known, &[]);
        }
        let credentials = &self.connect.credentials;
        let seen = ClusterObservation::make(self.leader(), credentials, StatsSource::Heartbeats)
            .await
            .ok()?;
        WorkLeft::of_repair(&seen.view, &seen.processes)
    }

    /// The client, whose requests may take the rest of the deadline.
    fn leader(&mut self) -> &CoordinatorClient {
        let rest = self.connect.deadline.saturating_sub(self.began.elapsed());
        self.coordinators.set_deadline(rest.max(MIN_REQUEST_TIMEOUT));
        &self.coordinators
    }
}
