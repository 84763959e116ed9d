//! `ramkeep watch`: prints the states of a key, or the changes of a prefix.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use ramkeep_client::{Change, Error};
use ramkeep_command_runtime::output::{escaped, object_json, put_bytes, value_text};
use ramkeep_command_runtime::{ConnectArgs, Failure, Printer};
use serde_json::Map;

use super::objects::{ObjectArgs, OpenedKey};
use super::resp::warn_of_front_format;

/// Delay before a watch retries after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Args)]
pub(crate) struct WatchArgs {
    /// The table's name
    table: String,
    /// The key
    #[arg(required_unless_present = "prefix")]
    key: Option<OsString>,
    /// Follow all keys that begin with this text instead; '' is the whole table
    #[arg(long, conflicts_with = "key", env = "RAMKEEP_WATCH_PREFIX")]
    prefix: Option<OsString>,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl WatchArgs {
    /// Prints until the watch fails for good. It outlasts any outage.
    pub(super) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let key = self.key.as_ref().or(self.prefix.as_ref()).expect("clap requires one of them");
        let object = ObjectArgs { table: self.table.clone(), key: key.clone() };
        let at = OpenedKey::open(&object, &self.connect).await?;
        if self.key.is_some() {
            print_states(&at, output).await
        } else {
            print_changes(&at, output).await
        }
    }
}

/// Whether an item only reports an outage. If so, warns and pauses.
async fn is_outage<T>(item: &Result<T, Error>, output: Printer) -> bool {
    let outage = item.as_ref().err().filter(|error| error.is_safe_to_repeat());
    if let Some(error) = outage {
        output.warn("watch_waits", &format!("{error}; the watch goes on"));
        tokio::time::sleep(RETRY_DELAY).await;
    }
    outage.is_some()
}

async fn print_states(at: &OpenedKey<'_>, output: Printer) -> Result<(), Failure> {
    let mut states = at.table.watch(at.key);
    while let Some(state) = states.next().await {
        if is_outage(&state, output).await {
            continue;
        }
        match at.explain(state)? {
            Some(object) => {
                warn_of_front_format(output, at.key, &object);
                let text = format!("{}\t{}", object.version, escaped(&value_text(&object)));
                output.line(text, &object_json(at.key, &object))?;
            }
            None => output.line("absent", &at.json("absent", true.into()))?,
        }
    }
    Ok(())
}

async fn print_changes(at: &OpenedKey<'_>, output: Printer) -> Result<(), Failure> {
    let mut changes = at.table.watch_prefix(at.key);
    while let Some(change) = changes.next().await {
        if is_outage(&change, output).await {
            continue;
        }
        let (kind, key) = match at.explain(change)? {
            Change::Written(key) => ("written", Some(key)),
            Change::Removed(key) => ("removed", Some(key)),
            _ => ("reset", None),
        };
        let mut text = kind.to_owned();
        let mut json = Map::from_iter([("change".to_owned(), kind.into())]);
        if let Some(key) = key {
            text = format!("{kind}\t{}", escaped(&key));
            put_bytes(&mut json, "key", &key);
        }
        output.line(text, &json.into())?;
    }
    Ok(())
}
