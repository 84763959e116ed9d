//! Drills with so much data that an unoptimised binary takes minutes. `.ci/soak release` runs them.

use serde_json::Value;

use crate::harness::release_binary;
use crate::processes::drills::{assert_none, assert_some, passing_drill};

fn drill_of(flags: &[&str]) -> Value {
    passing_drill(&release_binary(), flags)
}

#[test]
#[ignore = "needs `cargo build --release -p ramkeep`"]
fn the_tablets_of_a_killed_server_are_served_by_others_with_nothing_lost() {
    let picture = std::env::temp_dir().join(format!("crash-{}.svg", std::process::id()));
    let path = picture.to_str().unwrap();
    let flags = ["crash", "--size", "24MiB", "--rounds", "2", "--seed", "7", "--steady", "100ms"];
    let report = drill_of(&[&flags[..], &["--svg", path]].concat());
    assert_eq!(report["drill"], "crash");
    assert_some(&report, &["bytes_recovered"]);
    assert!(report["rounds"] == 2 && report["rounds_passed"] == 2 && report["seed"] == 7);
    for field in ["detect_ms", "recover_ms", "unavailable_ms"] {
        assert!(report[field].as_f64() > Some(0.0), "{field} of {report}");
    }
    let parts = report["parts_ms"].as_object().unwrap();
    for part in ["detect", "fence", "end", "plan", "replay", "commit", "first_read"] {
        assert!(parts.contains_key(part), "{part} of {report}");
    }
    let svg = std::fs::read_to_string(&picture).unwrap();
    std::fs::remove_file(&picture).unwrap();
    assert!(svg.starts_with("<svg") && svg.contains("noticing the crash"));
    assert!(report["takeovers"] == 2 && report["copy_ms"].as_f64() > Some(0.0), "{report}");
    assert!(svg.contains("taking over") && svg.contains(">whole, "));
}

/// Runs `drill corrupt` for enough rounds that recovery reads at least one damaged replica.
fn corrupt(copies: &str, rounds: &str) -> Value {
    let flags = ["corrupt", "--copies", copies, "--rounds", rounds];
    let report = drill_of(&[&flags[..], &["--size", "24MiB"]].concat());
    assert_eq!(report["drill"], "corrupt");
    assert_none(&report, &["damage_unnoticed", "accused_wrongly"]);
    report
}

#[test]
#[ignore = "needs `cargo build --release -p ramkeep`"]
fn a_backup_whose_copies_are_damaged_is_named_and_honest_ones_are_used() {
    let report = corrupt("one", "3");
    assert_some(&report, &["replicas_damaged", "replicas_named"]);
}

#[test]
#[ignore = "needs `cargo build --release -p ramkeep`"]
fn one_honest_copy_of_each_segment_is_enough() {
    let report = corrupt("all-but-one", "3");
    assert_some(&report, &["replicas_damaged", "replicas_named"]);
}

#[test]
#[ignore = "needs `cargo build --release -p ramkeep`"]
fn a_living_master_finds_its_damaged_replicas_and_replicates_anew() {
    let report = corrupt("healed", "1");
    assert_some(&report, &["replicas_damaged", "replicas_named"]);
    assert_eq!(report["replicas_damaged"], report["replicas_named"]);
    assert_eq!(report["each"][0]["victims"].as_array().unwrap().len(), 2);
}

#[test]
#[ignore = "needs `cargo build --release -p ramkeep`"]
fn a_valid_copy_of_an_older_state_takes_nothing_away() {
    let report = corrupt("stale", "1");
    assert_none(&report, &["replicas_damaged", "replicas_named"]);
    assert_eq!(report["each"][0]["victims"].as_array().unwrap().len(), 2);
}

#[test]
#[ignore = "needs `cargo build --release -p ramkeep`"]
fn everything_killed_again_while_it_comes_back_loses_nothing_either() {
    let flags = ["cold", "--size", "32MiB", "--kills", "3"];
    let report = drill_of(&[&flags[..], &["--during-recovery"]].concat());
    assert_eq!(report["kills"], 3);
    assert_none(&report, &["revived_objects", "versions_back"]);
}

#[test]
#[ignore = "needs `cargo build --release -p ramkeep`"]
fn with_memory_filled_to_a_share_all_is_served_and_written_to_after_a_kill() {
    let flags = ["crash", "--fill", "0.2", "--memory", "64MiB"];
    let report = drill_of(&[&flags[..], &["--steady", "100ms"]].concat());
    assert_eq!(report["fits"], true);
    for share in ["fullest_before", "fullest_after"] {
        assert!(report[share].as_f64() >= Some(0.2), "{share} of {report}");
    }
    assert_eq!(report["memory_before"].as_array().unwrap().len(), 4);
    assert_eq!(report["memory_after"].as_array().unwrap().len(), 3);
    assert_eq!(report["puts"], 16, "4 to each tablet");
    let tablets = ["tablets_unserved", "tablets_down", "tablets_unexplained"];
    assert_none(&report, &[&tablets[..], &["puts_failed"]].concat());
}

#[test]
#[ignore = "needs `cargo build --release -p ramkeep`"]
fn memory_that_is_nearly_full_is_cleaned_beside_writers() {
    let sizes = ["--memory", "32MiB", "--value-size", "1000..5000"];
    let report = drill_of(&[&["churn", "--for", "8s"][..], &sizes].concat());
    assert_some(&report, &["cleaned_bytes", "tables_dropped", "frames"]);
    assert!(report["frames"].as_u64() <= report["frames_bound"].as_u64());
}

/// Runs a drill that moves data, without a limit on time that matters.
fn resize(flags: &[&str]) -> Value {
    let small = ["--memory", "32MiB", "--fill", "0.25", "--within", "1m"];
    let report = drill_of(&[flags, &small].concat());
    assert_none(&report, &["recoveries", "masters_uneven", "stops_failed"]);
    assert!(report["longest_operation_ms"].as_f64() > Some(0.0), "{report}");
    report
}

#[test]
#[ignore = "needs `cargo build --release -p ramkeep`"]
fn every_process_is_restarted_in_turn_and_nothing_fails_or_is_recovered() {
    let report = resize(&["rolling"]);
    assert_eq!(report["restarts"], 3 + 4);
    let steps = report["steps"].as_array().unwrap();
    assert!(steps.iter().any(|step| step["was_leader"] == true), "{report}");
    let drained = steps.iter().filter(|step| step["drain_ms"].is_f64());
    assert_eq!(drained.count(), 4, "{report}");
    assert_eq!(report["at_end"]["servers"], 4);
}

#[test]
#[ignore = "needs `cargo build --release -p ramkeep`"]
fn a_cluster_that_grows_and_shrinks_becomes_even_without_being_asked() {
    let directory = tempfile::tempdir().unwrap();
    let picture = directory.path().join("scale.svg");
    let path = picture.to_str().unwrap();
    let report = resize(&["scale", "--up-to", "5", "--steady", "100ms", "--svg", path]);
    for (stage, servers) in [("at_start", 3), ("grown", 5), ("shrunk", 3)] {
        assert_eq!(report[stage]["servers"], servers, "{report}");
        assert!(report[stage]["tablets"].as_u64() >= Some(servers), "{report}");
    }
    let svg = std::fs::read_to_string(&picture).unwrap();
    assert!(svg.contains("5 are even"), "{svg}");
    assert_eq!(svg.matches("<polygon").count(), 5, "a band for each server");
}
