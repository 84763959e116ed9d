//! `ramkeep snapshot list`.

use ramkeep_command_runtime::{Columns, Failure, Printer, Size};
use ramkeep_snapshot::shell::{Catalog, Error, Label, Manifest, Summary, Unfinished};
use ramkeep_transfer::snapshots::{failure, name_some};
use ramkeep_wire::plural::count;
use serde_json::{Value, json};

use super::LocationArgs;
use crate::terminal::Activity;

pub(super) async fn run(location: &LocationArgs, output: Printer) -> Result<(), Failure> {
    let location = location.open()?;
    let activity = Activity::new("reading the manifests");
    location.check_exists().await.map_err(failure)?;
    let catalog = Catalog::survey(&location).await.map_err(failure)?;
    let incomplete = catalog.incomplete(&location).await.map_err(failure)?;
    drop(activity);
    warn_of_several(&catalog.newest_of_each_cluster(|_| true), output);
    let mut columns = Columns::new(["id", "name", "cluster", ">tables", ">size", "state"]);
    let mut snapshots = Vec::new();
    for (label, manifest) in &catalog.snapshots {
        let state = match manifest {
            Ok(_) if incomplete.contains(label) => "damaged",
            Ok(_) => "complete",
            Err(Error::Damaged { .. }) => "damaged",
            Err(Error::TooNew { .. }) => "too_new",
            Err(other) => return Err(failure(other.clone())),
        };
        let manifest = manifest.as_ref().ok();
        let cell = |show: fn(&Manifest) -> String| manifest.map_or("-".to_owned(), show);
        columns.row([
            label.id.to_string(),
            label.name.clone().unwrap_or("-".to_owned()),
            cell(|manifest| manifest.cluster.to_string()[..8].to_owned()),
            cell(|manifest| manifest.tables.len().to_string()),
            cell(|manifest| Size(manifest.bytes()).to_string()),
            state.replace('_', " "),
        ]);
        let mut json = snapshot_json(label, manifest);
        json["state"] = state.into();
        snapshots.push(json);
    }
    let mut text = match snapshots.len() {
        0 => format!("no snapshots in {location}"),
        all => {
            let all = count(all, "snapshot");
            let bytes = Size(catalog.bytes());
            format!("{columns}{all} in {bytes} of files")
        }
    };
    let mut unfinished = Vec::new();
    for run in catalog.leftovers() {
        let bytes = catalog.bytes_of(&run.id);
        text += &format!("\n{}, and has {} of files", describe(run), Size(bytes));
        unfinished.push(json!({
            "id": run.id.to_string(),
            "command": run.work.to_string(),
            "bytes": bytes,
        }));
    }
    if !unfinished.is_empty() {
        text +=
            "\nwhat is unfinished is no snapshot; `ramkeep snapshot prune` removes it after a day";
    }
    let bytes = catalog.bytes();
    let json = json!({ "snapshots": snapshots, "unfinished": unfinished, "bytes": bytes });
    Ok(output.line(text, &json)?)
}

pub(super) fn snapshot_json(label: &Label, manifest: Option<&Manifest>) -> Value {
    let names = |manifest: &Manifest| {
        Vec::from_iter(manifest.tables.iter().map(|table| table.name.clone()))
    };
    json!({
        "id": label.id.to_string(),
        "name": label.name,
        "cluster": manifest.map(|manifest| &manifest.cluster),
        "time": manifest.map(|manifest| &manifest.time),
        "tables": manifest.map(names),
        "bytes": manifest.map(Manifest::bytes),
    })
}

pub(super) fn describe(run: &Unfinished) -> String {
    let work = run.work;
    let id = &run.id;
    format!("the {work} {id} is unfinished: it still runs or was interrupted")
}

/// Warns if the snapshots are of several clusters. `newest` has the newest of each.
pub(super) fn warn_of_several(newest: &[Summary], output: Printer) {
    if newest.len() > 1 {
        let text = format!(
            "the snapshots are of {} clusters, so give `restore` a --snapshot; the newest of each \
             are {}",
            newest.len(),
            name_some(newest)
        );
        output.warn("several_clusters", &text);
    }
}
