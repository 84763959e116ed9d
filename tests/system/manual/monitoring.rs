//! `docs/monitoring.md` names the metrics and the fields that `status` prints.

use std::collections::BTreeSet;

use super::page;
use crate::harness::Cluster;

/// The metrics in the page's tables. `tests/interface/outputs.rs` checks that none is missing.
fn listed_metrics(text: &str) -> BTreeSet<&str> {
    let cells = page::rows(page::section(text, "Metrics")).flatten();
    cells.flat_map(page::spans).collect()
}

#[test]
fn the_page_alerts_only_on_metrics_that_it_lists() {
    let text = page::read("monitoring");
    let mut listed = listed_metrics(&text);
    // `tests/system/processes/http.rs` compares these with what processes export.
    listed.extend(
        page::rows(page::section(&text, "Only at /metrics")).flatten().flat_map(page::spans),
    );
    for alert in page::spans(page::section(&text, "Alerts")) {
        assert!(listed.contains(alert.split('{').next().unwrap()), "{alert}");
    }
}

#[test]
fn a_healthy_cluster_prints_the_listed_fields_and_only_listed_metrics() {
    let text = page::read("monitoring");
    let cluster = Cluster::start(&["--coordinators", "1", "--poll", "never"]);
    let exported = cluster.run(&["status", "--prometheus"]).stdout();
    let printed: BTreeSet<&str> = exported
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ramkeep_")?.split(' ').next())
        .collect();
    assert!(printed.contains("servers"), "{exported}");
    assert_eq!(&printed - &listed_metrics(&text), BTreeSet::new());

    let status = cluster.json(&["status"]);
    let (_, fields) = text.split_once("`status --json` has").unwrap();
    for field in page::spans(fields.split('.').next().unwrap()) {
        assert!(status.get(field).is_some(), "{field}");
    }
}
