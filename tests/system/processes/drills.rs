//! Small drills: every promise is kept while processes are killed, stopped and robbed of their
//! disks. Asserts on what was found, never on how long it took.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use ramkeep_cluster::Binary;
use serde_json::Value;

use crate::harness::{CommandOutput, binary, run};

/// Runs a drill of little data that must pass.
fn drill(flags: &[&str]) -> Value {
    drill_of(&[flags, &["--size", "2MiB"]].concat())
}

/// Runs a drill that must pass.
fn drill_of(flags: &[&str]) -> Value {
    passing_drill(&binary(), flags)
}

/// The report of a drill of this binary, which must pass.
pub(crate) fn passing_drill(binary: &Binary, flags: &[&str]) -> Value {
    let done = CommandOutput(binary.run(&[&["drill"], flags, &["--json"]].concat(), b"").unwrap());
    assert_eq!(done.code(), 0, "{done:?}");
    let report = done.json();
    assert_eq!(report["passed"], true);
    assert_none(&report, &["lost_writes", "stale_reads", "wrong_values", "failed_operations"]);
    assert_some(&report, &["objects", "operations", "acknowledged_writes"]);
    report
}

/// Runs a drill that makes network namespaces, and must pass.
fn drill_in_namespaces(flags: &[&str]) -> Value {
    let mut as_root = Command::new("unshare");
    as_root.args(["--map-root-user", env!("CARGO_BIN_EXE_ramkeep")]);
    as_root.env("RAMKEEP_SUSPECT_AFTER", "2s");
    let report = CommandOutput(as_root.args(flags).arg("--json").output().unwrap()).json();
    assert!(report["skipped"].is_null(), "{report}");
    assert_eq!(report["passed"], true, "{report}");
    report
}

pub(crate) fn assert_none(report: &Value, fields: &[&str]) {
    for field in fields {
        assert_eq!(report[field], 0, "{field} of {report}");
    }
}

pub(crate) fn assert_some(report: &Value, fields: &[&str]) {
    for field in fields {
        assert!(report[field].as_u64() > Some(0), "{field} of {report}");
    }
}

const METADATA: [&str; 3] = ["metadata_applied_twice", "metadata_lost", "metadata_failed"];

#[test]
#[ignore = "slow"]
fn killing_the_leader_again_and_again_loses_no_command_and_runs_none_twice() {
    let report = drill(&["coordinator", "--kills", "3"]);
    assert_eq!(report["drill"], "coordinator");
    assert_eq!(report["kills"], 3);
    assert_none(&report, &METADATA);
    assert_some(&report, &["metadata_commands"]);
    let elected = ["p50", "p90", "max"].map(|name| report["elected_ms"][name].as_f64());
    assert!(elected[0] > Some(0.0) && elected.is_sorted(), "{report}");
}

#[test]
#[ignore = "slow"]
fn five_coordinators_outlive_their_leader_too() {
    let report = drill(&["coordinator", "--kills", "1", "--coordinators", "5"]);
    assert_none(&report, &METADATA);
}

#[test]
#[ignore = "long"]
fn everything_killed_at_once_comes_back_with_nothing_lost() {
    let report = drill_of(&["cold", "--size", "8MiB"]);
    assert_eq!(report["drill"], "cold");
    assert_none(&report, &["revived_objects", "versions_back"]);
    assert_some(&report, &["removed_objects"]);
    for field in ["restart_ms", "first_read_ms", "recover_ms"] {
        assert!(report[field].as_f64() > Some(0.0), "{field} of {report}");
    }
}

#[test]
#[ignore = "slow"]
fn without_any_coordinator_reads_and_writes_go_on_and_afterwards_all_else_does() {
    let report = drill(&["outage", "--seconds", "5"]);
    assert_eq!(report["drill"], "outage");
    assert_eq!(report["seconds"], 5);
    for field in ["leader_ms", "enlist_ms", "create_ms", "epoch_change_ms"] {
        assert!(report[field].as_f64() > Some(0.0), "{field} of {report}");
    }
}

#[test]
#[ignore = "slow"]
fn under_load_only_the_killed_server_is_declared_crashed() {
    let report = drill(&["load", "--for", "3s", "--clients", "2", "--kill"]);
    assert_eq!(report["drill"], "load");
    assert_none(&report, &["servers_declared_dead", "leader_changes"]);
    assert_some(&report, &["load_operations", "objects"]);
    assert!(report["detect_ms"].as_f64() > Some(0.0), "{report}");
    for field in ["symptoms_reported", "suspicions", "verifications"] {
        assert!(report[field].is_u64(), "{field} of {report}");
    }
}

#[test]
#[ignore = "long"]
fn data_spread_over_many_tables_is_served_again_in_each_of_them() {
    let flags = ["crash", "--tables", "12", "--size", "1MiB"];
    let report = drill_of(&[&flags[..], &["--steady", "100ms"]].concat());
    assert_eq!(report["puts"], 12 * 16, "4 to each tablet of every table");
    assert_none(&report, &["tablets_unserved", "puts_failed"]);
    assert!(report["served_ms"].as_f64() <= report["unavailable_ms"].as_f64());
}

#[test]
#[ignore = "slow"]
fn clients_that_come_and_go_beside_a_drill_all_write() {
    let flags = ["crash", "--role", "backup", "--size", "1MiB"];
    let report = drill_of(&[&flags[..], &["--client-churn", "2"]].concat());
    assert_some(&report, &["churn_clients"]);
    assert_none(&report, &["churn_failed"]);
}

#[test]
#[ignore = "slow"]
fn while_many_clients_are_connected_servers_come_and_die_and_the_status_is_told() {
    let report = drill(&["clients", "--clients", "40"]);
    assert_eq!(report["drill"], "clients");
    assert_eq!(report["clients"], 40);
    assert_some(&report, &["status_asked"]);
    let clients = ["clients_refused", "clients_failed", "status_failed"];
    assert_none(&report, &clients);
    assert_none(&report, &["joins_failed", "recoveries_failed"]);
    for field in ["connect_ms", "join_ms", "detect_ms", "recover_ms"] {
        assert!(report[field].as_f64() > Some(0.0), "{field} of {report}");
    }
}

#[test]
#[ignore = "needs iproute2 and the right to make namespaces"]
fn a_link_that_was_cut_for_a_second_is_used_again() {
    let flags = ["drill", "cut", "--for", "1s", "--way", "both", "--size", "2MiB"];
    let report = drill_in_namespaces(&flags);
    assert_none(&report, &["lost_writes", "failed_operations", "sides_stuck"]);
    let cuts = report["cuts"].as_array().unwrap();
    assert_eq!(cuts.len(), 3, "clients, a server and the leader: {report}");
    for side in cuts.iter().flat_map(|cut| cut["sides"].as_array().unwrap()) {
        assert!(side["first_ms"].as_f64() <= side["all_ms"].as_f64(), "{side}");
    }
}

#[test]
#[ignore = "needs iproute2, /dev/net/tun and the right to make namespaces"]
fn all_keys_take_writes_on_slow_links_and_while_a_partial_cut_lasts() {
    let flags = ["drill", "network", "--for", "1s", "--within", "25s", "--size", "2MiB"];
    let cases = ["delay", "narrow", "firewall", "leader-only", "bad-link"];
    let report = drill_in_namespaces(&[&flags[..], &["--case", &cases.join(",")]].concat());
    assert_none(&report, &["lost_writes", "failed_operations", "cases_late", "needless_crashes"]);
    assert_eq!(report["rounds_passed"], cases.len(), "{report}");
    let [delay, narrow, firewall, leader_only, _] = &report["each"].as_array().unwrap()[..] else {
        panic!("{report}");
    };
    assert!(delay["median_ms"].as_f64() >= Some(20.0), "packets are not delayed: {delay}");
    assert_some(narrow, &["acknowledged_writes"]);
    for case in [firewall, leader_only] {
        assert_eq!(case["taken_out"], case["victims"], "{case}");
    }
}

#[test]
fn shares_and_links_that_are_none_are_wrong_usage() {
    for (flags, words) in [
        (&["crash", "--fill", "1.2"][..], "0.01 to 0.99"),
        (&["crash", "--fill", "0.5", "--size", "1MiB"], "--size"),
        (&["crash", "--tables", "0"], "--tables"),
        (&["coordinator", "--coordinators", "1"], "3 or 5"),
        (&["rolling", "--servers", "2"], "3 or more"),
        (&["rolling", "--fill", "0.7"], "no room"),
        (&["scale", "--servers", "2"], "3 or more"),
        (&["scale", "--up-to", "3"], "--up-to"),
        (&["clients", "--clients", "0"], "--clients"),
        (&["cut", "--link", "moon"], "moon"),
        (&["cut", "--for", "long"], "--for"),
        (&["network", "--case", "moon"], "moon"),
        (&["network", "--servers", "2"], "3 or more"),
        (&["network", "--victim", "5"], "--victim"),
    ] {
        let done = run(&[&["drill"], flags].concat());
        done.assert_failed(2, words);
    }
}

#[test]
fn an_upgrade_drill_says_what_is_wrong_with_its_old_binary() {
    let directory = tempfile::tempdir().unwrap();
    let too_old = directory.path().join("ramkeep");
    fs::write(&too_old, "#!/bin/sh\necho ramkeep 0.1.5\n").unwrap();
    fs::set_permissions(&too_old, fs::Permissions::from_mode(0o755)).unwrap();
    for (from, words) in [
        ("no such file", "No such file"),
        ("Cargo.toml", "it cannot be run"),
        ("/bin/true", "it is not a ramkeep binary"),
        (too_old.to_str().unwrap(), "it is release 0.1.5, and only"),
    ] {
        run(&["drill", "upgrade", "--from", from]).assert_failed(2, words);
    }
}

#[test]
#[ignore = "slow"]
fn transfers_keep_their_total_through_kills_of_servers_and_clients_and_through_moves() {
    let report = drill(&["bank", "--transfers", "300", "--kills", "2", "--accounts", "20"]);
    assert_none(&report, &["wrong_totals", "lost_transfers", "miscounted_transfers"]);
    assert_some(&report, &["transfers", "audits", "conflicts"]);
}

#[test]
fn a_drill_that_cannot_succeed_is_refused_before_it_starts() {
    for (flags, cause) in [
        ("--svg /nonexistent/crash.svg", "--svg /nonexistent/crash.svg: No such file"),
        ("--servers 2", "3 or more"),
        ("--servers 3 --replicas 3", "4 or more"),
        ("--svg /tmp", "is a directory"),
        ("--size 1GiB --memory 64MiB", "raise --memory"),
        ("--size 64TiB", "are available"),
    ] {
        let done = run(&Vec::from_iter(["drill", "crash"].into_iter().chain(flags.split(' '))));
        assert!(done.code() == 2 && done.stderr().contains(cause), "{done:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_crash_drill_fails_if_its_outage_exceeds_the_limit() {
    let done = run(&["drill", "crash", "--size", "2MiB", "--steady", "0s", "--within", "1ms"]);
    assert!(done.code() == 1 && done.stderr().contains("checks: outage_too_long 1"), "{done:?}");
}

#[test]
#[ignore = "long"]
fn a_crash_drill_on_three_servers_ends_with_a_whole_cluster_and_a_short_table() {
    let done = run(&["drill", "crash", "--servers", "3", "--size", "1MiB", "--steady", "0s"]);
    assert_eq!(done.code(), 0, "{done:?}");
    let text = done.stdout();
    let (events, summary) = text.split_once("\n\n").unwrap();
    assert!(events.contains("back as server 4"), "{text}");
    let rows = Vec::from_iter(summary.lines().map(|row| row.trim().split("  ").next().unwrap()));
    let expected = "acknowledged writes, lost writes, wrong answers, failed operations, longest outage, \
                    whole again after, crash: passed";
    assert_eq!(rows.join(", "), expected);
}

#[test]
fn observing_without_a_cluster_fails_as_any_command_does() {
    let nobody = crate::ports::reserved_address().to_string();
    let done = run(&["drill", "observe", "--coordinators", &nobody, "--deadline", "1s"]);
    assert_eq!(done.code(), 4, "{done:?}");
}
