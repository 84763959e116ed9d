//! `ramkeep snapshot restore`.

use std::time::Instant;

use clap::Args;
use ramkeep_command_runtime::{ConnectArgs, Failure, Printer, Size};
use ramkeep_transfer::restore::{RestoreOptions, RestoredSnapshot};
use ramkeep_wire::plural::count;
use serde_json::json;

use super::LocationArgs;
use crate::terminal::TerminalObserver;

#[derive(Clone, Debug, Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    place: LocationArgs,
    /// The snapshot with this id or name [default: the newest]
    #[arg(long, value_name = "ID|NAME")]
    snapshot: Option<String>,
    /// Only this table; may be given several times [default: all]
    #[arg(long, value_name = "NAME", env = "RAMKEEP_RESTORE_TABLE")]
    table: Vec<String>,
    /// Give the one --table this name
    #[arg(long = "as", value_name = "NAME", env = "RAMKEEP_RESTORE_AS")]
    new_name: Option<String>,
    /// Drop tables that have the same names, once the restored ones are complete
    #[arg(long, env = "RAMKEEP_RESTORE_REPLACE")]
    replace: bool,
    /// With --replace: drop them even if parts are down; a transaction that was committing may then survive in other
    /// tables only in part
    #[arg(long)]
    accept_torn_transactions: bool,
    /// Keep the saved versions even where they may have named other values, so that a stale condition can match
    /// [default: the objects of such a table get a fresh version]
    #[arg(long, env = "RAMKEEP_RESTORE_KEEP_VERSIONS")]
    keep_versions: bool,
    /// Give the tables the grants that they have in the snapshot, even those that were revoked since
    /// [default: only in a cluster that has never had a table]
    #[arg(long, env = "RAMKEEP_RESTORE_SAVED_RIGHTS")]
    saved_rights: bool,
    /// As --saved-rights, and also restore the grants on all tables and the blocked names, even with
    /// --table or into a cluster that has had tables
    #[arg(long)]
    cluster_rights: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl RestoreArgs {
    pub(super) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let options = RestoreOptions {
            snapshot: self.snapshot.clone(),
            tables: self.table.clone(),
            new_name: self.new_name.clone(),
            replace: self.replace,
            accept_torn_transactions: self.accept_torn_transactions,
            keep_versions: self.keep_versions,
            saved_rights: self.saved_rights,
            cluster_rights: self.cluster_rights,
        };
        let start = Instant::now();
        let restored =
            options.restore(&self.place.place, &self.connect, &TerminalObserver(output)).await?;
        let RestoredSnapshot { label, manifest, names, written, .. } = &restored;
        let seconds = start.elapsed().as_secs_f64();
        let mut text = format!(
            "restored {} with {} and {} in {seconds:.2} s\nfrom snapshot {label} of cluster {}, taken {}",
            count(names.len(), "table"),
            count(written.objects, "object"),
            Size(written.bytes),
            manifest.cluster,
            manifest.time,
        );
        if written.expired > 0 {
            text += &format!("\n{} had expired", count(written.expired, "more object"));
        }
        text += &format!("\n{}\n{}", versions_text(&restored), rights_text(&restored));
        let json = json!({
            "id": label.id.to_string(),
            "name": label.name,
            "cluster": manifest.cluster,
            "time": manifest.time,
            "tables": names,
            "objects": written.objects,
            "expired": written.expired,
            "fresh_versions": restored.renumbered,
            "present_rights": restored.with_present_rights,
            "cluster_rights": restored.has_cluster_rights,
            "bytes": written.bytes,
            "seconds": seconds,
        });
        Ok(output.line(text, &json)?)
    }
}

/// Says whether the objects have their saved versions.
fn versions_text(restored: &RestoredSnapshot) -> String {
    match restored.renumbered.len() {
        0 => "versions: the saved ones".to_owned(),
        tables => format!(
            "versions: fresh ones in {}, where the saved ones may have named other values; see --keep-versions",
            count(tables, "table")
        ),
    }
}

/// Says where the rights have come from.
fn rights_text(restored: &RestoredSnapshot) -> String {
    let present = restored.with_present_rights.len();
    let saved = restored.names.len() - present;
    let origins = [(present, "present"), (saved, "saved")].into_iter();
    let mut parts =
        Vec::from_iter(origins.filter(|(tables, _)| *tables > 0).map(|(tables, origin)| {
            format!("{} with the {origin} grants", count(tables, "table"))
        }));
    let fate = if restored.has_cluster_rights { "the saved ones" } else { "unchanged" };
    parts.push(format!("the grants on all tables are {fate}"));
    format!("rights: {}", parts.join(", "))
}
