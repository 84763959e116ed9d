//! `ramkeep resp check`: finds damaged collections, and keeps what is readable of them.

use std::io;

use clap::Args;
use ramkeep_client::Error;
use ramkeep_command_runtime::output::{escaped, put_bytes};
use ramkeep_command_runtime::shortages::write_failed;
use ramkeep_command_runtime::{ConnectArgs, Failure, Printer};
use ramkeep_resp::core::collections::{
    CheckFailure, CollectionFinding, CollectionState, database_tables,
};
use ramkeep_transfer::collections::{damage_text, open_collections};
use ramkeep_wire::plural;
use serde_json::{Map, Value, json};

#[derive(Clone, Debug, Args)]
pub(super) struct CheckArgs {
    /// Replace each damaged collection by what is readable of it, rebuild unbalanced ones, and join
    /// the pieces of strings of up to 1 MiB
    #[arg(long)]
    repair: bool,
    /// Check only this table; may be repeated [default: db0 to db15]
    #[arg(long, value_name = "NAME", env = "RAMKEEP_CHECK_TABLE")]
    table: Vec<String>,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Default)]
struct CheckTotals {
    collections: u64,
    damaged: u64,
    repaired: u64,
    unbalanced: u64,
    in_pieces: u64,
    joined: u64,
    gone: u64,
    lost: u64,
}

impl CheckArgs {
    pub(super) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let client = self.connect.client().await?;
        let names =
            if self.table.is_empty() { database_tables().collect() } else { self.table.clone() };
        let mut totals = CheckTotals::default();
        for name in &names {
            let collections = match open_collections(&client, name).await {
                // A database that was never used has no table.
                Err(Error::TableNotFound) if self.table.is_empty() => continue,
                opened => self.connect.explain(name, opened).await?,
            };
            // The callback cannot fail, so an error of the output waits until the table is checked.
            let mut printed = Ok(());
            let mut on_event = |finding: CollectionFinding| {
                totals.count(&finding.state);
                if printed.is_ok() {
                    printed = print(output, name, &finding);
                }
            };
            match collections.check(self.repair, &mut on_event).await {
                Ok(count) => totals.collections += count,
                Err(failure) => return Err(self.failure(name, failure).await),
            }
            printed?;
        }
        totals.print(output)?;
        let advice = if self.repair {
            "remove the keys that are unreadable, and run this again for the others"
        } else {
            "`ramkeep resp check --repair` keeps what is readable"
        };
        match totals.damaged - totals.repaired {
            0 => Ok(()),
            left => Err(Failure::new(format_args!(
                "damage remains in {left} of the collections; {advice}"
            ))),
        }
    }

    async fn failure(&self, table: &str, stopped: CheckFailure) -> Failure {
        let failure = write_failed(&self.connect, table, &stopped.error).await;
        match stopped.key {
            Some(key) => failure.within(format_args!("key {} of {table}", escaped(&key))),
            None => failure,
        }
        .because("the check is not complete, and can be repeated")
    }
}

impl CheckTotals {
    fn count(&mut self, state: &CollectionState) {
        match state {
            CollectionState::Damaged(..)
            | CollectionState::Repaired(..)
            | CollectionState::Unreadable(_) => self.damaged += 1,
            CollectionState::Unbalanced(_) => self.unbalanced += 1,
            CollectionState::Rebalanced(_) => {}
            CollectionState::InPieces => self.in_pieces += 1,
            CollectionState::Joined => self.joined += 1,
            CollectionState::Gone => self.gone += 1,
        }
        self.repaired += u64::from(matches!(state, CollectionState::Repaired(..)));
        if let CollectionState::Damaged(_, damage) | CollectionState::Repaired(_, damage) = state {
            self.lost += damage.lost();
        }
    }

    fn print(&self, output: Printer) -> io::Result<()> {
        let mut text = format!(
            "{}: {} damaged, {} repaired; {} gone",
            plural::count(self.collections, "collection"),
            self.damaged,
            self.repaired,
            plural::count_with(self.lost, "element is", "elements are")
        );
        if self.unbalanced > 0 {
            text += &format!("; whole but unbalanced: {}", self.unbalanced);
        }
        if self.in_pieces > 0 {
            text += &format!("; strings of up to 1 MiB in pieces: {}", self.in_pieces);
        }
        if self.joined > 0 {
            text += &format!("; strings that were joined: {}", self.joined);
        }
        if self.gone > 0 {
            text += &format!("; further collections that were removed or lost: {}", self.gone);
        }
        let json = json!({
            "collections": self.collections,
            "damaged": self.damaged,
            "repaired": self.repaired,
            "unbalanced": self.unbalanced,
            "in_pieces": self.in_pieces,
            "joined": self.joined,
            "lost": self.lost,
        });
        output.line(text, &json)
    }
}

fn print(output: Printer, table: &str, finding: &CollectionFinding) -> io::Result<()> {
    // Scripts treat each line before the summary as a fault, but a string in pieces is intact.
    if output.is_json()
        && matches!(finding.state, CollectionState::InPieces | CollectionState::Joined)
    {
        return Ok(());
    }
    let (state, kind, damage) = match &finding.state {
        CollectionState::Damaged(kind, damage) => ("damaged", Some(kind), Some(damage)),
        CollectionState::Repaired(kind, damage) => ("repaired", Some(kind), Some(damage)),
        CollectionState::Unbalanced(kind) => ("unbalanced", Some(kind), None),
        CollectionState::Rebalanced(kind) => ("rebalanced", Some(kind), None),
        CollectionState::Unreadable(kind) => ("unreadable", Some(kind), None),
        CollectionState::InPieces | CollectionState::Joined => ("intact", None, None),
        CollectionState::Gone => ("gone", None, None),
    };
    let mut fields = Map::new();
    fields.insert("table".to_owned(), table.into());
    put_bytes(&mut fields, "key", &finding.key);
    let mut json = Value::Object(fields);
    json["state"] = state.into();
    if let Some(kind) = kind {
        json["type"] = kind.name().into();
    }
    if let Some(damage) = damage {
        json["elements"] = damage.elements.into();
        json["kept"] = damage.kept.into();
        json["uncertain"] = damage.uncertain.into();
        json["lost"] = damage.lost().into();
        let gaps = damage.gaps.iter();
        json["gaps"] = gaps.map(|gap| json!([gap.start, gap.end - 1])).collect();
    }
    let what = match &finding.state {
        CollectionState::Damaged(kind, damage) | CollectionState::Repaired(kind, damage) => {
            format!("the {} is {state}: {}", kind.name(), damage_text(damage))
        }
        CollectionState::Unbalanced(kind) => format!(
            "the {} is whole, but its tree is unbalanced; `--repair` rebuilds it if it has room and no writer",
            kind.name()
        ),
        CollectionState::Rebalanced(kind) => {
            format!("the {} is whole, and has a new tree", kind.name())
        }
        CollectionState::InPieces => {
            "the string is in pieces, which native clients cannot read; `--repair` joins them if it has \
             room and no writer"
                .to_owned()
        }
        CollectionState::Joined => "the string is an ordinary object again".to_owned(),
        CollectionState::Unreadable(_) => {
            "its value is unreadable, or of a later release".to_owned()
        }
        CollectionState::Gone => {
            "parts are left of a collection that was removed or lost".to_owned()
        }
    };
    output.line(format!("{table} {}: {what}", escaped(&finding.key)), &json)
}
