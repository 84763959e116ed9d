//! Describes the data that a cluster has lost for good.

use ramkeep_wire::LogPosition;
use ramkeep_wire::coordinator::{LossKind, LossRecord};
use serde_json::Value;

use crate::ClusterView;
use crate::shell_words::name_list;

/// Says what is lost, in which tables, and what programs may notice.
pub fn sentences(view: &ClusterView, record: &LossRecord) -> String {
    let master = record.master;
    let mut accepted = view.status.losses.iter().filter(|accepted| accepted.master == master);
    let is_whole_log = accepted.any(|accepted| accepted.loss.tail == Some(LogPosition::ZERO));
    let (what, effect) = match record.kind {
        LossKind::PowerFailure => {
            (format!("A power failure has cost the latest writes of server {master}"), "")
        }
        _ if is_whole_log => {
            (format!("All data of server {master} is lost"), " Transactions may be torn.")
        }
        LossKind::Tail => {
            (format!("The latest writes of server {master} are lost"), " Transactions may be torn.")
        }
        LossKind::Segments => (
            format!("A part of the data of server {master} is lost"),
            " Old values and removed keys may be back, and transactions may be torn.",
        ),
    };
    if record.tables.is_empty() {
        return format!("{what}.{effect}");
    }
    let tables = name_list(&record.tables, record.more_tables as usize);
    format!("{what}.{effect} Tables: {tables}")
}

/// Adds the kind and the tables to each loss in the JSON of a cluster's status.
pub fn add_json(json: &mut Value, records: &[LossRecord]) {
    for loss in json["losses"].as_array_mut().into_iter().flatten() {
        let Some(record) = records.iter().find(|record| loss["master"] == record.master.0) else {
            continue;
        };
        loss["kind"] = Value::from(match record.kind {
            LossKind::PowerFailure => "power_failure",
            LossKind::Tail => "tail",
            LossKind::Segments => "segments",
        });
        loss["tables"] = record.tables.clone().into();
        loss["more_tables"] = record.more_tables.into();
    }
}
