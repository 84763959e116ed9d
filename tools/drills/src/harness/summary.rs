//! The end of a drill's output: what was lost, the outage, and the time until the cluster was whole.

use ramkeep_command_runtime::chart::time_label;
use serde_json::Value;

use super::report::Report;

/// The rows that count violations, and the facts that each adds up.
const COUNTS: [(&str, &[&str]); 3] = [
    (
        "lost writes",
        &["lost_writes", "lost_transfers", "lost_hash_changes", "living_lost", "metadata_lost"],
    ),
    (
        "wrong answers",
        &[
            "stale_reads",
            "wrong_values",
            "wrong_totals",
            "wrong_accounts",
            "wrong_fields",
            "miscounted_transfers",
            "revived_objects",
        ],
    ),
    (
        "failed operations",
        &[
            "failed_operations",
            "failed_transfers",
            "failed_account_changes",
            "metadata_failed",
            "puts_failed",
        ],
    ),
];

/// The lines of the table. It leaves out what the drill has not measured.
pub(super) fn table(report: &Report) -> String {
    let mut rows = Vec::new();
    if let Some(why) = report.get("skipped").and_then(Value::as_str) {
        rows.push(("cannot run", why.to_owned()));
    }
    for (row, facts) in COUNTS {
        let count = facts.iter().filter_map(|fact| sum(report, fact)).reduce(u64::saturating_add);
        rows.extend(count.map(|count| (row, count.to_string())));
    }
    if let Some(writes) = sum(report, "acknowledged_writes") {
        rows.insert(0, ("acknowledged writes", writes.to_string()));
    }
    // These losses are within the promises, so they pass the drill, but nobody should overlook them.
    for (row, fact) in
        [("lost with the power", "lost_in_window"), ("tablets that stay down", "tablets_down")]
    {
        rows.extend(
            sum(report, fact).filter(|count| *count > 0).map(|count| (row, count.to_string())),
        );
    }
    let has_ended = sum(report, "tablets_down").unwrap_or(0) == 0;
    let outage = if has_ended { "longest outage" } else { "outage not ended after" };
    for (row, fact) in [(outage, "unavailable_ms"), ("whole again after", "whole_ms")] {
        let longest = values(report, fact).into_iter().filter_map(Value::as_f64).reduce(f64::max);
        rows.extend(longest.map(|ms| (row, time_label(ms / 1e3))));
    }
    if let Some(impact) = report.get("healing") {
        let [during, usual] = ["healing", "healthy"].map(|time| &impact[time]["p99_ms"]);
        rows.push(("p99 during the repair", format!("{during} ms, and otherwise {usual} ms")));
    }
    let reasons = values(report, "not_whole");
    rows.extend(
        reasons.into_iter().find_map(Value::as_str).map(|why| ("not whole", why.to_owned())),
    );
    let failed = report.failed_checks();
    if !failed.is_empty() {
        rows.push(("failed checks", failed.join(", ")));
    }
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    rows.iter().map(|(name, value)| format!("  {name:width$}  {value}\n")).collect()
}

/// A fact of the drill, or else of each of its rounds.
fn values<'a>(report: &'a Report, fact: &str) -> Vec<&'a Value> {
    let rounds =
        ["each", "drills", "losses"].into_iter().filter_map(|list| report.get(list)?.as_array());
    match report.get(fact) {
        Some(own) => vec![own],
        None => rounds.flatten().filter_map(|round| round.get(fact)).collect(),
    }
}

fn sum(report: &Report, fact: &str) -> Option<u64> {
    values(report, fact).into_iter().filter_map(Value::as_u64).reduce(u64::saturating_add)
}
