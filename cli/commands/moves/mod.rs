//! The commands that move data between live servers, and what they share.

mod balance;
mod drain;
pub(super) mod progress;
mod ranges;

use std::time::Duration;

use ramkeep_command_runtime::Printer;
use ramkeep_wire::moves::{MoveReport, MoveStage, MovesReport};
use serde_json::{Value, json};
use tokio::time::Instant;

pub(super) use balance::BalanceArgs;
pub(super) use drain::{DrainArgs, UndrainArgs};
pub(super) use ranges::MoveArgs;

/// Interval between polls of the progress.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Minimum interval between progress reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// Reports what a command waits for, whenever that changes.
struct WaitReporter {
    output: Printer,
    topic: &'static str,
    last_reported: String,
    next_report: Instant,
}

impl WaitReporter {
    fn new(output: Printer, topic: &'static str) -> Self {
        let last_reported = String::new();
        let next_report = Instant::now() + REPORT_INTERVAL;
        Self { output, topic, last_reported, next_report }
    }

    /// Reports `reason` if due, and sleeps until the next poll. Only an obstacle makes it a
    /// warning.
    async fn pause(&mut self, reason: String, moves: &MovesReport) {
        if reason != self.last_reported && self.next_report <= Instant::now() {
            match moves.obstacle {
                Some(_) => self.output.warn(self.topic, &reason),
                None => self.output.progress(self.topic, &reason),
            }
            self.last_reported = reason;
            self.next_report = Instant::now() + REPORT_INTERVAL;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn state_of(report: &MoveReport) -> &'static str {
    match report.what.stage {
        MoveStage::Copying => "copying",
        MoveStage::Committed(_) if report.is_closed => "done",
        MoveStage::Committed(_) => "committed",
        MoveStage::Aborted => "aborted",
    }
}

fn move_json(report: &MoveReport) -> Value {
    let what = &report.what;
    json!({
        "id": what.id.0,
        "from": what.from.0,
        "to": what.to.0,
        "ranges": what.ranges.len(),
        "bytes": report.bytes,
        "state": state_of(report),
        "why": report.why,
    })
}
