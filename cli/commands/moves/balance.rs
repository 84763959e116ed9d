//! `ramkeep balance`: whether the leader evens out the masters, and what moves.

use std::fmt::Write;

use clap::{Args, Subcommand};
use ramkeep_cli_support::output::printable;
use ramkeep_cli_support::{Columns, ConnectArgs, Failure, Printer, Size};
use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::moves::MovesReport;
use serde_json::json;

use super::drain::remains;
use super::{connect, move_json, state_of};

/// Arguments of `balance`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum BalanceArgs {
    /// Show whether the masters are even, the servers that drain, and the last moves
    Status(BalanceTarget),
    /// Let the leader move tablets until all masters are about equally full, and keep them so
    On(BalanceTarget),
    /// Begin no more moves to even out the masters; drains go on
    Off(BalanceTarget),
}

/// The cluster of a `balance` command.
#[derive(Clone, Debug, Args)]
pub(crate) struct BalanceTarget {
    #[command(flatten)]
    connect: ConnectArgs,
}

impl BalanceArgs {
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let (Self::Status(target) | Self::On(target) | Self::Off(target)) = self;
        let coordinators = connect(&target.connect).await?;
        if !matches!(self, Self::Status(_)) {
            let is_on = matches!(self, Self::On(_));
            coordinators.ask(&Request::SetBalancing(is_on)).await?;
        }
        let (status, report) = (coordinators.status().await?, coordinators.moves().await?);
        let left = |server: &ServerId| (*server, remains(*server, &status, &report));
        let draining = Vec::from_iter(report.draining.iter().map(left));
        let drain_json = |(server, left): &(ServerId, Option<String>)| json!({ "server": server.0, "drained": left.is_none() });
        let json = json!({
            "balancing": report.is_balancing,
            "even": report.is_even,
            "obstacle": report.obstacle,
            "draining": Vec::from_iter(draining.iter().map(drain_json)),
            "moves": Vec::from_iter(report.moves.iter().map(move_json)),
        });
        Ok(output.line(text(&report, &draining).trim_end(), &json)?)
    }
}

fn text(report: &MovesReport, draining: &[(ServerId, Option<String>)]) -> String {
    let mut text = format!(
        "Balancing is {}; the masters are {}\n",
        if report.is_balancing { "on" } else { "off" },
        if report.is_even { "even" } else { "not even" }
    );
    if let Some(why) = &report.obstacle {
        let _ = writeln!(text, "Held up: {}", printable(why));
    }
    for (server, left) in draining {
        let _ = match left {
            Some(left) => writeln!(text, "Server {server} drains ({left})"),
            None => writeln!(text, "Server {server} is drained: it can be stopped"),
        };
    }
    let mut columns = Columns::new(["move", "from", "to", "sent", "state"]);
    for one in &report.moves {
        let why = one
            .why
            .as_deref()
            .map(|why| format!(": {}", printable(why)));
        columns.row([
            one.what.id.to_string(),
            one.what.from.to_string(),
            one.what.to.to_string(),
            Size(one.bytes).to_string(),
            state_of(one).to_owned() + &why.unwrap_or_default(),
        ]);
    }
    match report.moves.is_empty() {
        true => text,
        false => format!("{text}\n{columns}"),
    }
}
