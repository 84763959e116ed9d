//! `ramkeep snapshot prune`.

use std::num::NonZeroUsize;
use std::time::Duration;

use clap::{ArgGroup, Args};
use ramkeep_command_runtime::{Failure, Printer, Size, units};
use ramkeep_snapshot::shell::{Selection, prune};
use ramkeep_transfer::snapshots::failure;
use ramkeep_wire::plural::count;
use serde_json::json;

use super::LocationArgs;
use super::list::describe;
use crate::terminal::Activity;

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("which").required(true))]
pub(crate) struct PruneArgs {
    #[command(flatten)]
    place: LocationArgs,
    /// Keep the newest N snapshots of each cluster; one that lacks a file does not count, and
    /// at least one that is whole stays
    #[arg(long, value_name = "N", group = "which", env = "RAMKEEP_PRUNE_KEEP")]
    keep: Option<NonZeroUsize>,
    /// Remove only the snapshot with this id or name
    #[arg(long, value_name = "ID|NAME", group = "which", env = "RAMKEEP_PRUNE_SNAPSHOT")]
    snapshot: Option<String>,
    /// Remove the files of a `create` that has been unfinished for this long; if it still runs, it
    /// fails
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = units::duration)]
    unfinished_for: Duration,
}

impl PruneArgs {
    pub(super) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let selection = match (self.keep, &self.snapshot) {
            (Some(kept), None) => Selection::AllBut(kept),
            (None, Some(wanted)) => Selection::One(wanted),
            _ => return Err(Failure::usage("give either --keep or --snapshot")),
        };
        let location = self.place.open()?;
        let activity = Activity::new("pruning");
        let pruned = prune(&location, selection, self.unfinished_for).await;
        drop(activity);
        let pruned = pruned.map_err(failure)?;
        for run in &pruned.unfinished {
            let text = format!("{}; its files stay until --unfinished-for", describe(run));
            output.warn("unfinished", &text);
        }
        for lost in &pruned.lost_manifests {
            output.warn("lost_manifest", &format!("{}; they are removed", lost.error));
        }
        let removed = pruned.removed.iter();
        let mut text = String::from_iter(removed.map(|label| format!("removed {label}\n")));
        text += &format!("kept {}", count(pruned.kept, "snapshot"));
        if pruned.clusters > 1 {
            text += &format!(" of {} clusters", pruned.clusters);
        }
        text += &format!(", freed {}", Size(pruned.bytes));
        let removed = Vec::from_iter(pruned.removed.iter().map(|label| label.id.to_string()));
        let json = json!({ "removed": removed, "kept": pruned.kept, "freed_bytes": pruned.bytes });
        Ok(output.line(text, &json)?)
    }
}
