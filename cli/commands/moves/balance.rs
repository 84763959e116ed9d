//! `ramkeep balance`: turns balancing on or off, and shows the moves.

use clap::{Args, Subcommand};
use ramkeep_command_runtime::output::printable;
use ramkeep_command_runtime::{
    Columns, ConnectArgs, CoordinatorClient, Failure, FailureKind, Printer, Size,
};
use ramkeep_wire::coordinator::{ClusterStatus, Request, ServerReport};
use ramkeep_wire::moves::{Balancing, MovesReport};

use super::{WaitReporter, progress, state_of};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum BalanceArgs {
    /// Show whether the masters are even, the servers that drain, and the last moves
    Status(BalanceTarget),
    /// Let the leader keep the masters about equally full and busy; this is the default
    On(BalanceTarget),
    /// Stop balancing the masters; drains continue
    Off(BalanceTarget),
    /// Wait until the masters are about equally full; if balancing is off, it runs until then
    Now {
        /// Return as soon as balancing has begun
        #[arg(long)]
        no_wait: bool,
        #[command(flatten)]
        target: BalanceTarget,
    },
}

/// The cluster of a `balance` command.
#[derive(Clone, Debug, Args)]
pub(crate) struct BalanceTarget {
    #[command(flatten)]
    connect: ConnectArgs,
}

impl BalanceArgs {
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let (target, request) = match self {
            Self::Status(target) => (target, None),
            Self::On(target) => (target, Some(Request::SetBalancing(true))),
            Self::Off(target) => (target, Some(Request::SetBalancing(false))),
            Self::Now { target, .. } => (target, Some(Request::BalanceOnce)),
        };
        let coordinators = CoordinatorClient::of(&target.connect)?;
        if let Some(request) = request {
            coordinators.ask(&request).await?;
        }
        if matches!(self, Self::Now { no_wait: false, .. }) {
            until_even(&coordinators, output).await?;
        }
        let status = coordinators.status().await?;
        let report = coordinators.moves().await?;
        Ok(output.line(text(&status, &report).trim_end(), &progress::json(&status, &report))?)
    }
}

async fn until_even(coordinators: &CoordinatorClient, output: Printer) -> Result<(), Failure> {
    let mut waiting = WaitReporter::new(output, "balancing");
    loop {
        let report = coordinators.moves().await?;
        match report.balancing {
            // `Once` is not done until the leader has switched it off again.
            Balancing::On | Balancing::Off if report.is_even => return Ok(()),
            Balancing::Off => {
                let why =
                    "balancing has ended, and the masters are not even: run the command again";
                return Err(FailureKind::Unavailable.with_message(why));
            }
            Balancing::On | Balancing::Once => {}
        }
        let reason = match (&report.obstacle, report.moves.last()) {
            (Some(why), _) => format!("moves wait: {}", printable(why)),
            (None, Some(last)) => {
                format!("moving from server {} to server {}", last.what.from, last.what.to)
            }
            (None, None) => "the masters are not even yet".to_owned(),
        };
        waiting.pause(reason, &report).await;
    }
}

fn text(status: &ClusterStatus, report: &MovesReport) -> String {
    let setting = match report.balancing {
        Balancing::Off => "off",
        Balancing::Once => "on until the masters are even",
        Balancing::On => "on",
    };
    let evenness = if report.is_even { "even" } else { "not even" };
    let progress = progress::text(status, report);
    let masters = masters(status, report);
    let text = format!("Balancing is {setting}; the masters are {evenness}\n{progress}\n{masters}");
    let mut columns = Columns::new(["move", "from", "to", "sent", "state"]);
    for entry in &report.moves {
        let why = entry.why.as_deref().map(|why| format!(": {}", printable(why)));
        columns.row([
            entry.what.id.to_string(),
            entry.what.from.to_string(),
            entry.what.to.to_string(),
            Size(entry.bytes).to_string(),
            state_of(entry).to_owned() + &why.unwrap_or_default(),
        ]);
    }
    if report.moves.is_empty() { text } else { format!("{text}\n{columns}") }
}

fn masters(status: &ClusterStatus, report: &MovesReport) -> String {
    let mut columns =
        Columns::new(["server", "live", "indexes", "room for data", "tablets", "op/s"]);
    let stats =
        |server: &ServerReport| Some((server.entry.server, server.heartbeat.as_ref()?.master?));
    for (server, stats) in status.servers.iter().filter_map(stats) {
        let tablets = status.tablets.iter().filter(|group| group.owner == server);
        let rate = report.rates.iter().find(|(of, _)| *of == server);
        columns.row([
            server.to_string(),
            Size(stats.live).to_string(),
            Size(stats.index).to_string(),
            Size(stats.room).to_string(),
            tablets.map(|group| group.count).sum::<usize>().to_string(),
            rate.map_or("-".to_owned(), |(_, rate)| rate.to_string()),
        ]);
    }
    columns.to_string()
}
