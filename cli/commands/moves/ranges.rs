//! `ramkeep move`: gives a table, or a range of it, to one master.

use std::str::FromStr;

use clap::Args;
use ramkeep_command_runtime::output::printable;
use ramkeep_command_runtime::{
    ConnectArgs, CoordinatorClient, Failure, FailureKind, Printer, Size,
};
use ramkeep_wire::coordinator::{Answer, Request, Tablet};
use ramkeep_wire::moves::{Balancing, MAX_MOVED_RANGES, MoveReport};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{KeyHash, MoveId, ServerId};
use serde_json::json;

use super::{POLL_INTERVAL, move_json};

#[derive(Clone, Debug, Args)]
pub(crate) struct MoveArgs {
    /// The table's name
    table: String,
    /// Only these key hashes, in hexadecimal as `status --all` shows them. Fewer than 16 digits
    /// stand for all hashes that begin so: 8-f is the upper half
    #[arg(long, value_name = "FIRST-LAST", default_value = "0-f")]
    range: HashRange,
    /// The id of the server that gets the tablets
    #[arg(long, value_name = "ID")]
    to: u64,
    /// Return when the move has begun; all of the range must be on one server
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct HashRange(KeyHash, KeyHash);

impl FromStr for HashRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let hash = |digits: &str, padded: String| {
            let is_hex = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
            u64::from_str_radix(&padded, 16).ok().filter(|_| is_hex && digits.len() <= 16)
        };
        let ends = text.split_once('-').and_then(|(first, last)| {
            hash(first, format!("{first:0<16}")).zip(hash(last, format!("{last:f<16}")))
        });
        match ends {
            Some((first, last)) if first <= last => Ok(Self(KeyHash(first), KeyHash(last))),
            Some(_) => Err("the first hash is above the last".to_owned()),
            None => Err("write two hashes of up to 16 hexadecimal digits, as 8-f".to_owned()),
        }
    }
}

impl MoveArgs {
    /// Moves the range, from one owner at a time.
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let table = self.connect.table(&self.table).await?.id();
        let coordinators = CoordinatorClient::of(&self.connect)?;
        let to = ServerId(self.to);
        if coordinators.moves().await?.balancing != Balancing::Off {
            output.warn(
                "balancing",
                "balancing is on, and may share a moved table out among all masters; see `ramkeep balance off`",
            );
        }
        let mut made = Vec::new();
        loop {
            // Read for each move, because the balancer or a recovery may change the owners too.
            let tables = coordinators.tables().await?;
            let found = tables.iter().find(|mapped| mapped.table == table);
            let found =
                found.ok_or_else(|| FailureKind::NoTable.with_message("the table was dropped"))?;
            let left = self.pieces(&found.tablets);
            let Some(&(from, _)) = left.first() else {
                break;
            };
            let own = left.iter().filter(|(owner, _)| *owner == from);
            let ranges = Vec::from_iter(own.map(|(_, range)| *range).take(MAX_MOVED_RANGES));
            // This command begins each move, so nobody would begin the others after it returns.
            if self.no_wait && ranges.len() < left.len() {
                let why = "the range takes several moves, one after the other: leave out --no-wait";
                return Err(Failure::usage(why));
            }
            let begun = coordinators.ask(&Request::BeginMove { ranges, from, to }).await?;
            let Answer::MoveBegun(id) = begun.answer else {
                return Err(Failure::unexpected(&begun.answer));
            };
            made.push(self.follow(&coordinators, id).await?);
            if self.no_wait {
                break;
            }
        }
        let name = printable(&self.table);
        let bytes = Size(made.iter().map(|report| report.bytes).sum());
        let text = match made.first() {
            None => format!("server {to} has that range of table {name} already"),
            Some(report) if self.no_wait => {
                format!("move {} has begun; `ramkeep balance status` shows it", report.what.id)
            }
            Some(_) => format!("moved {bytes} of table {name} to server {to}"),
        };
        let moves = Vec::from_iter(made.iter().map(move_json));
        Ok(output.line(text, &json!({ "moves": moves }))?)
    }

    /// The parts of the range that the target does not own yet, with their owners.
    fn pieces(&self, tablets: &[Tablet]) -> Vec<(ServerId, TabletGrant)> {
        let piece = |tablet: &Tablet| {
            let first = tablet.first.max(self.range.0);
            let last = tablet.last.min(self.range.1);
            let range = TabletGrant { table: tablet.table, first, last };
            (first <= last && tablet.owner.0 != self.to).then_some((tablet.owner, range))
        };
        tablets.iter().filter_map(piece).collect()
    }

    /// Waits until a move is closed, unless `--no-wait` is given.
    async fn follow(
        &self,
        coordinators: &CoordinatorClient,
        id: MoveId,
    ) -> Result<MoveReport, Failure> {
        let failed = |why: &str| {
            let why = printable(why);
            FailureKind::Unavailable.with_message(format!("move {id} did not succeed: {why}"))
        };
        loop {
            let mut moves = coordinators.moves().await?.moves.into_iter();
            let found = moves.find(|report| report.what.id == id);
            let found = found.ok_or_else(|| {
                FailureKind::Unavailable.with_message(format!(
                    "the leader no longer lists move {id}, so its outcome is unknown; run the \
                     command again"
                ))
            })?;
            if found.is_closed || self.no_wait {
                return found.why.as_deref().map(failed).map_or(Ok(found), Err);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
#[test]
fn short_hashes_stand_for_all_that_begin_so() {
    let range = |first, last| Ok(HashRange(KeyHash(first), KeyHash(last)));
    assert_eq!("8-f".parse(), range(1 << 63, u64::MAX));
    assert_eq!("0000000000000001-0000000000000001".parse(), range(1, 1));
    for bad in ["", "8", "-f", "9-8", "+1-f", "0-g", "00000000000000001-f"] {
        assert!(bad.parse::<HashRange>().is_err(), "{bad}");
    }
}
