//! `ramkeep recovery accept-power-loss`: gives up what a power failure cut off, for all servers.
//!
//! # Invariants
//! 1. Only losses that the leader lists as a power failure's are accepted, each exactly as listed.
//! 2. A loss with an absent backup is accepted only if `--dead` names that backup, because the loss may tear a
//!    transaction (rule `name-absent-backups`).
//! 3. Logs whose commits did not wait for the disks can tear one too. They are left to `accept-loss`.

use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use ramkeep_command_runtime::coordinators::{PowerLosses, refusal};
use ramkeep_command_runtime::{
    ConnectArgs, CoordinatorClient, Failure, FailureKind, Printer, units,
};
use ramkeep_monitor::adoptions::may_be_adopted;
use ramkeep_monitor::recoveries::{
    absent_backups, absent_backups_text, power_loss_text, power_losses, recovery,
};
use ramkeep_wire::coordinator::{
    Answer, ClusterStatus, PowerLoss, RecoveryReport, Refused, Request, ServerState,
};
use serde_json::{Value, json};

use super::tearing;

/// Interval between polls of the recoveries.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which a stuck recovery is no longer assumed to wait for a backup that is starting.
const SETTLED_AFTER: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Args)]
pub(crate) struct AcceptPowerLossArgs {
    /// Absent servers to go on without. A transaction may then lose only some of its changes
    #[arg(long, env = "RAMKEEP_POWER_LOSS_DEAD", value_name = "SERVERS", value_delimiter = ',')]
    dead: Vec<u64>,
    /// How long to wait for absent servers that --dead does not name
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = units::duration)]
    wait_for_absent: Duration,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl AcceptPowerLossArgs {
    fn names_all_absent(&self, loss: &PowerLoss) -> bool {
        loss.accept.loss.dead.iter().all(|server| self.dead.contains(&server.0))
    }
}

/// The wait for absent backups that the operator has not named.
struct AbsenceWait {
    timeout: Duration,
    began: Option<Instant>,
}

impl AbsenceWait {
    /// Begins the wait when the first absent backup is listed, and then returns the text to print.
    fn begin(&mut self, refused: &[PowerLoss], status: &ClusterStatus) -> Option<String> {
        let absent = absent_backups_text(refused, status).filter(|_| self.began.is_none())?;
        self.began = Some(Instant::now());
        let timeout = ramkeep_time_text::format_duration(self.timeout);
        Some(format!(
            "{absent}; start all servers, for which this waits {timeout} (--wait-for-absent)"
        ))
    }

    fn goes_on(&self, refused: &[PowerLoss]) -> bool {
        !absent_backups(refused).is_empty()
            && self.began.is_some_and(|began| began.elapsed() < self.timeout)
    }
}

/// Accepts losses until the leader has finished its search for the end of every log.
pub(super) async fn accept_all(args: &AcceptPowerLossArgs, output: Printer) -> Result<(), Failure> {
    let connect = &args.connect;
    let coordinators = CoordinatorClient::of(connect)?;
    let style = ProgressStyle::with_template("waiting for {msg} recoveries ({elapsed})");
    let bar = ProgressBar::no_length().with_style(style.expect("a constant template"));
    let mut accepted = Vec::new();
    let print_loss = |loss: &PowerLoss| {
        if output.is_json() {
            Ok(())
        } else {
            bar.suspend(|| output.line(power_loss_text(loss) + "; accepted", &Value::Null))
        }
    };
    let mut wait = AbsenceWait { timeout: args.wait_for_absent, began: None };
    let mut last_progress = Instant::now();
    let mut before = Vec::new();
    let (status, refused, is_settled) = loop {
        let status = coordinators.status().await?;
        let found = coordinators.power_losses(&status).await?;
        let is_allowed = |loss: &PowerLoss| found.opened.is_none() && args.names_all_absent(loss);
        let (allowed, losses): (Vec<_>, _) = found.losses.into_iter().partition(is_allowed);
        let refused = PowerLosses { losses, opened: found.opened };
        if let Some(text) = wait.begin(&refused.losses, &status) {
            bar.suspend(|| output.progress("absent_servers", &text));
        }
        // The wait for absent servers does not count against --deadline.
        let is_waiting = wait.goes_on(&refused.losses);
        if is_waiting {
            last_progress = Instant::now();
        }
        for loss in &allowed {
            if !accepted.contains(loss) && accept(&coordinators, loss).await? {
                print_loss(loss)?;
                accepted.push(loss.clone());
                last_progress = Instant::now();
            }
        }
        let now: Vec<_> = status.recoveries.iter().map(|recovery| recovery.master).collect();
        if now != before {
            last_progress = Instant::now();
            before = now;
        }
        let is_quiet = allowed.is_empty() && !is_waiting && !is_searching(&status);
        let has_stuck = status.recoveries.iter().any(|recovery| recovery.stuck);
        if is_quiet && (!has_stuck || last_progress.elapsed() >= SETTLED_AFTER) {
            break (status, refused, true);
        }
        if last_progress.elapsed() >= connect.deadline {
            break (status, refused, is_quiet);
        }
        bar.set_message(status.recoveries.len().to_string());
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    bar.finish_and_clear();
    if let Some(cause) = absent_backups_text(&accepted, &status) {
        tearing::warn(&cause, output);
    }
    report(&accepted, &status, output)?;
    tearing::refuse(&refused, &status)?;
    check_nothing_waits(&status, is_settled)
}

/// Fails if a recovery is stuck, or if the deadline has passed before the leader has found every end.
fn check_nothing_waits(status: &ClusterStatus, is_settled: bool) -> Result<(), Failure> {
    match is_settled {
        true if status.recoveries.iter().any(|report| report.stuck) => {
            Err(FailureKind::Unavailable
                .with_message("some tablets stay down; `ramkeep recovery list` says what to do"))
        }
        true => Ok(()),
        false => Err(FailureKind::Timeout.with_message(
            "the leader has not found the end of every log yet; run this again with a longer --deadline \
                 (`ramkeep recovery list` shows the progress)",
        )),
    }
}

/// Returns whether the loss is accepted. The leader refuses one that has changed meanwhile.
async fn accept(coordinators: &CoordinatorClient, loss: &PowerLoss) -> Result<bool, Failure> {
    let request = Request::AcceptLoss(loss.accept.clone());
    match coordinators.answer(&request).await?.answer {
        Answer::Noted => Ok(true),
        Answer::Refused(Refused::Invalid(why)) => {
            tracing::info!(why, "a loss has changed");
            Ok(false)
        }
        Answer::Refused(why) => Err(refusal(&why)),
        other => Err(Failure::unexpected(&other)),
    }
}

/// Whether the leader may still find a loss: it looks for the end of a log, or has more recoveries
/// than it shows, or has neither heard from a server nor declared it crashed.
fn is_searching(status: &ClusterStatus) -> bool {
    let entries = || status.servers.iter().map(|server| &server.entry);
    let is_shown = |server| status.recoveries.iter().any(|recovery| recovery.master == server);
    let mut down = entries().filter(|entry| !entry.recovered && !may_be_adopted(status, entry));
    let has_hidden =
        down.any(|entry| entry.state == ServerState::Crashed && !is_shown(entry.server));
    let searches = |recovery: &RecoveryReport| {
        !recovery.stuck && (has_hidden || recovery.moments.end_us.is_none())
    };
    let mut servers = status.servers.iter();
    status.recoveries.iter().any(searches)
        || servers.any(|server| server.entry.state == ServerState::Up && server.heartbeat.is_none())
}

fn report(accepted: &[PowerLoss], status: &ClusterStatus, output: Printer) -> Result<(), Failure> {
    let stuck: Vec<_> = status.recoveries.iter().filter(|recovery| recovery.stuck).collect();
    let mut text = match accepted.len() {
        0 => "no recovery waits for the acceptance of a power loss".to_owned(),
        1 => "the loss of one server is accepted".to_owned(),
        count => format!("the losses of {count} servers are accepted"),
    };
    for report in &stuck {
        let master = report.master;
        let why = &report.phase;
        text += &format!("\nthe recovery of server {master} is still stuck: {why}");
    }
    let absent = Vec::from_iter(absent_backups(accepted).into_iter().map(|server| server.0));
    let stuck: Vec<_> = stuck.into_iter().map(recovery).collect();
    let json = json!({ "accepted": power_losses(accepted), "stuck": stuck, "absent": absent });
    Ok(output.line(text, &json)?)
}
