//! `ramkeep recovery`: lists recoveries, and lets an operator give up data that is lost.
//!
//! # Invariants
//! 1. The operator must name exactly the missing data. The coordinator refuses any other request
//!    (rule `accept-loss-by-name`).

mod power;
mod tearing;

use clap::{Args, Subcommand};
use ramkeep_command_runtime::{ConnectArgs, CoordinatorClient, Failure, Printer};
use ramkeep_monitor::adoptions::adopted;
use ramkeep_monitor::recoveries::{accepted_json, losses, power_losses, recovery};
use ramkeep_wire::coordinator::{AcceptedLoss, Answer, ClusterStatus, Loss, Request};
use ramkeep_wire::limits::SEGMENT_SIZE;
use ramkeep_wire::{LogPosition, SegmentId, ServerId};
use serde_json::json;

use super::status::recoveries::{describe, notes, recoveries};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum RecoveryArgs {
    /// Show the recoveries under way, and the losses that were accepted
    List(ConnectArgs),
    /// Give up what is missing of a crashed server's log, so that the rest is served
    ///
    /// The data is then lost permanently. `recovery list` and `status` show what is missing, and
    /// the exact command that gives it up. A command that names only a part is refused. --dead
    /// names the servers whose frames have not come back. Make sure first that none of them runs
    /// and that their frames cannot be restored. A server that still runs could keep acknowledging
    /// writes that are then lost. The same holds for SERVER itself: if it stopped without backups, its
    /// own directory has its whole log, so start it first. A transaction may lose only some of its changes.
    AcceptLoss(AcceptLoss),
    /// Give up the latest writes that a power failure cut off, for all servers
    ///
    /// Start all servers first, because one that comes later may hold more. For each server this
    /// prints from when on its writes may be lost. It gives up nothing else, and ends when no
    /// recovery waits for it. Then it names the recoveries that are stuck for other reasons.
    /// Transactions stay whole if all servers are back. Otherwise it waits for the absent servers,
    /// and then fails, unless --dead names them.
    AcceptPowerLoss(power::AcceptPowerLossArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct AcceptLoss {
    /// The crashed server whose log is incomplete. First start it with its directory, unless that is lost
    server: u64,
    /// The dead servers whose frames are lost
    #[arg(long, value_name = "SERVERS", value_delimiter = ',')]
    dead: Vec<u64>,
    /// The segments that are given up
    #[arg(long, value_name = "SEGMENTS", value_delimiter = ',')]
    segments: Vec<u64>,
    /// Give up the latest writes, because the end of the log is unknown
    #[arg(long)]
    tail: bool,
    /// Where the rest of the log ends [default: as accepted before, or else where it ends now]
    #[arg(long, value_name = "SEGMENT+BYTES", requires = "tail", value_parser = position)]
    after: Option<LogPosition>,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(args: &RecoveryArgs, output: Printer) -> Result<(), Failure> {
    match args {
        RecoveryArgs::List(connect) => list(connect, output).await,
        RecoveryArgs::AcceptLoss(accept) => accept.run(output).await,
        RecoveryArgs::AcceptPowerLoss(args) => power::accept_all(args, output).await,
    }
}

fn position(text: &str) -> Result<LogPosition, &'static str> {
    let numbers = |(segment, bytes): (&str, &str)| {
        segment.parse().ok().map(SegmentId).zip(bytes.parse().ok())
    };
    match text.split_once('+').and_then(numbers) {
        Some((segment, bytes)) if segment < SegmentId::END && bytes as usize <= SEGMENT_SIZE => {
            Ok(LogPosition::new(segment, bytes))
        }
        _ => Err("give a segment and a length in it, as `ramkeep recovery list` prints them"),
    }
}

async fn list(connect: &ConnectArgs, output: Printer) -> Result<(), Failure> {
    let coordinators = CoordinatorClient::of(connect)?;
    let status = coordinators.status().await?;
    let cut = coordinators.power_losses(&status).await?.losses;
    let json = json!({
        "recoveries": status.recoveries.iter().map(recovery).collect::<Vec<_>>(),
        "losses": losses(&status),
        "power_losses": power_losses(&cut),
    });
    let mut text = match status.recoveries.len() {
        0 => "no recoveries under way\n".to_owned(),
        _ => recoveries(&status).to_string(),
    };
    for master in adopted(&status) {
        text += &format!("the data of server {master} is being copied; see `ramkeep status`\n");
    }
    text += &notes(&status, &coordinators.absent_directories().await?, &cut);
    Ok(output.line(text.trim_end(), &json)?)
}

impl AcceptLoss {
    /// The tail that was accepted, or else the missing one. So the same command never gives up more
    /// when it is repeated. Without any tail, the coordinators will refuse.
    fn tail_in(&self, status: &ClusterStatus) -> LogPosition {
        let report = status.recoveries.iter().find(|report| report.master.0 == self.server);
        let accepted = status.losses.iter().find(|loss| loss.master.0 == self.server);
        let missing = report.and_then(|report| report.missing.as_ref()?.tail);
        accepted.and_then(|accepted| accepted.loss.tail).or(missing).unwrap_or_default()
    }

    async fn run(&self, output: Printer) -> Result<(), Failure> {
        let coordinators = CoordinatorClient::of(&self.connect)?;
        let status = coordinators.status().await?;
        let tail = match self.after {
            None if self.tail => Some(self.tail_in(&status)),
            after => after,
        };
        let mut loss = Loss {
            dead: self.dead.iter().copied().map(ServerId).collect(),
            segments: self.segments.iter().copied().map(SegmentId).collect(),
            tail,
        };
        loss.dead.sort_unstable();
        loss.segments.sort_unstable();
        let accepted = AcceptedLoss { master: ServerId(self.server), loss };
        // Read before the request, because an accepted loss is no longer listed.
        let listed = coordinators.power_losses(&status).await?;
        let mut power_losses = listed.losses;
        power_losses.retain(|loss| loss.accept == accepted);
        let request = Request::AcceptLoss(accepted.clone());
        let asked = coordinators.ask(&request).await?;
        if asked.answer != Answer::Noted {
            return Err(Failure::unexpected(&asked.answer));
        }
        let what = describe(&accepted.loss);
        let text = format!("{what} of server {}'s log is given up", self.server);
        let cause = if power_losses.is_empty() {
            Some("it may have had keys on this server and on others".to_owned())
        } else {
            tearing::cause(&power_losses, &status, listed.opened)
        };
        if let Some(cause) = cause {
            tearing::warn(&cause, output);
        }
        Ok(output.line(text, &accepted_json(&accepted))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_lies_in_a_segment() {
        assert_eq!(position("9+70"), Ok(LogPosition::new(SegmentId(9), 70)));
        for text in ["9", "9+", "9+99999999", "9999999999999+0"] {
            assert!(position(text).is_err(), "{text}");
        }
    }
}
