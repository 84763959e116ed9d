//! What this build refuses of earlier releases, and the way that each refusal names. `.ci/soak upgrade` runs these
//! tests, which need the binaries of the last two releases.
//!
//! The latest release leaves a recorded cluster at its version. So it can also stop that cluster in any state.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use ramkeep_cluster::blocking::eventually;
use ramkeep_wire::ProtocolVersion;
use serde_json::{Value, json};

use crate::RELEASES;
use crate::directories::list;
use crate::features::{SEALED, assert_holds, releases, unpack_rebooted};
use crate::opening::spawn_servers;
use crate::second_history::{COORDINATOR, server_flags, start_cluster};
use crate::testbed::{SERVERS, TODAY, Testbed};

const THE_STEP: [&str; 2] = ["upgrade finish", "stop all its processes"];
const START_COORDINATOR: [&str; 7] =
    ["coordinator", "--id", "1", "--data", "coordinator-1", "--listen", COORDINATOR];

/// The binary of the latest release, or of one that is `back` releases older.
fn binary_of(back: usize) -> PathBuf {
    binary_at(RELEASES[RELEASES.len() - 1 - back])
}

fn binary_at(commit: &str) -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join(".ci/release-binary");
    let built = Command::new(script).arg(commit).output().unwrap();
    assert!(built.status.success(), "{built:?}");
    String::from_utf8(built.stdout).unwrap().trim_end().into()
}

/// The recorded cluster of a release, run by an old binary.
fn run_by(binary: &Path, release: &Path) -> Testbed {
    let mut testbed = unpack_rebooted(&release.join(SEALED));
    testbed.switch_to(binary);
    start_cluster(&mut testbed, "");
    testbed
}

fn assert_refused(testbed: &Testbed, command: &[&str], words: &[&str]) {
    let output = testbed.run(command, &[]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{command:?}: {said}");
    assert!(words.iter().all(|word| said.contains(word)), "{command:?}: {said}");
}

/// Starts a further server, which must say why it cannot join.
fn assert_server_is_refused(testbed: &mut Testbed) {
    let log = testbed.spawn_logging("server-5", &server_flags("server-5"));
    let has_said = || {
        let said = std::fs::read_to_string(&log).unwrap();
        THE_STEP.iter().all(|words| said.contains(words)).then_some(())
    };
    eventually("the server names the step", has_said).unwrap();
    testbed.kill("server-5");
}

/// The servers, the tables and the version of a running cluster.
fn census(testbed: &Testbed) -> Value {
    let status = testbed.json("status");
    let ids = Vec::from_iter(list(&status["servers"]).iter().map(|server| server["id"].clone()));
    json!([ids, list(&testbed.json("table list")["tables"]).len(), status["cluster_version"]])
}

/// Stops all processes, and checks that this build opens the directories whole.
fn assert_opens_whole(mut testbed: Testbed, expected: &Value) {
    testbed.kill_all();
    testbed.switch_to(TODAY);
    start_cluster(&mut testbed, "");
    let redis = &mut testbed.front();
    assert_holds(&testbed, redis, expected);
    let status = testbed.json("status");
    assert_eq!(status["losses"], json!([]));
    assert_eq!(status["cluster_version"], ProtocolVersion::OLDEST.0);
}

#[test]
#[ignore = "builds earlier releases from the git history"]
fn a_server_and_a_client_from_before_the_latest_release_are_refused_and_change_nothing() {
    let mut testbed = Testbed::new(TODAY, COORDINATOR);
    start_cluster(&mut testbed, "--new-cluster");
    let before = census(&testbed);
    testbed.switch_to(binary_of(1));
    assert_refused(&testbed, &["table", "create", "t", "--deadline", "3s"], &THE_STEP);
    assert_server_is_refused(&mut testbed);
    testbed.switch_to(TODAY);
    assert_eq!(census(&testbed), before);
}

#[test]
#[ignore = "builds earlier releases from the git history"]
fn a_running_cluster_that_has_not_finished_its_upgrade_is_refused_until_it_is_stopped() {
    let (release, expected) = releases().pop().unwrap();
    for old in [binary_of(0), binary_of(1)] {
        let mut testbed = run_by(&old, &release);
        let before = census(&testbed);
        testbed.switch_to(TODAY);
        assert_refused(&testbed, &["table", "drop", "flights"], &THE_STEP);
        assert_refused(&testbed, &["status", "--wait-whole"], &["needs_upgrade"]);
        assert_server_is_refused(&mut testbed);
        testbed.kill("coordinator-1");
        assert_refused(&testbed, &START_COORDINATOR, &THE_STEP);
        testbed.switch_to(&old);
        testbed.start("coordinator-1", "");
        testbed.await_servers(SERVERS.len());
        assert_eq!(census(&testbed), before);
        assert_opens_whole(testbed, &expected);
    }
}

#[test]
#[ignore = "builds earlier releases from the git history"]
fn a_server_that_was_started_again_with_its_old_binary_keeps_the_cluster_unopened() {
    let (release, expected) = releases().pop().unwrap();
    let mut testbed = unpack_rebooted(&release.join(SEALED));
    testbed.switch_to(binary_of(1));
    let log = testbed.spawn_logging("server-2", &server_flags("server-2"));
    let waits = || std::fs::read_to_string(&log).unwrap().find("waiting for a coordinator");
    eventually("the server waits", waits).unwrap();
    testbed.switch_to(TODAY);
    assert_refused(&testbed, &START_COORDINATOR, &["server-2.socket", "Nothing was changed"]);
    assert_opens_whole(testbed, &expected);
}

#[test]
#[ignore = "builds earlier releases from the git history"]
fn a_rescue_without_mirrors_is_left_to_the_release_that_the_refusal_names() {
    let named = binary_at("58ddfbfe");
    for (release, expected) in releases() {
        let mut testbed = unpack_rebooted(&release.join(SEALED));
        let rescue = ["coordinator", "rescue", "--data", "coordinator-1"];
        assert_refused(&testbed, &rescue, &["no mirrors", "0.1.6", "Nothing was changed"]);
        testbed.switch_to(&named);
        let trial: Value = serde_json::from_slice(&testbed.run(&rescue, &[]).stdout).unwrap();
        let cluster = &trial["cluster"];
        testbed.json(&format!("{} --confirm {}", rescue.join(" "), cluster.as_str().unwrap()));

        testbed.switch_to(TODAY);
        let files =
            ["journal", "snapshot"].map(|name| testbed.root().join("coordinator-1").join(name));
        let read = || files.clone().map(|file| std::fs::read(file).unwrap());
        let before = read();
        assert_refused(&testbed, &START_COORDINATOR, &["rescued without mirrors", "--wait-whole"]);
        assert!(read() == before, "the refusal has changed the directory");

        testbed.switch_to(&named);
        start_cluster(&mut testbed, "");
        assert_opens_whole(testbed, &expected);
    }
}

#[test]
#[ignore = "builds earlier releases from the git history"]
fn a_cluster_that_was_killed_in_a_move_opens_whole() {
    for (release, expected) in releases() {
        let testbed = run_by(&binary_of(0), &release);
        testbed.json("balance off");
        let is_moving = |testbed: &Testbed| {
            list(&testbed.json("balance status")["moves"]).iter().any(|it| it["state"] == "copying")
        };
        eventually("no move copies", || (!is_moving(&testbed)).then_some(())).unwrap();
        let server = testbed.json("status --server unix:server-4.socket")["server"].clone();
        testbed.pause("server-4");
        // The target is paused, so the move cannot end. It may own one of these ranges already.
        let begin = |range| {
            testbed.succeeds(&format!("move flights --range {range} --to {server} --no-wait"))
        };
        assert!(["0-0", "7-7", "f-f"].into_iter().any(begin));
        assert!(is_moving(&testbed));
        assert_opens_whole(testbed, &expected);
    }
}

#[test]
#[ignore = "builds earlier releases from the git history"]
fn a_cluster_that_was_killed_in_its_recoveries_opens_whole() {
    for (release, expected) in releases() {
        for life in [100, 300, 600, 1_200].map(Duration::from_millis) {
            let mut testbed = unpack_rebooted(&release.join(SEALED));
            testbed.switch_to(binary_of(0));
            testbed.start("coordinator-1", "");
            spawn_servers(&mut testbed);
            thread::sleep(life);
            assert_opens_whole(testbed, &expected);
        }
    }
}

#[test]
#[ignore = "builds earlier releases from the git history"]
fn the_latest_release_runs_a_cluster_that_this_build_has_opened() {
    for (release, expected) in releases() {
        let mut testbed = run_by(Path::new(TODAY), &release);
        testbed.kill_all();
        testbed.switch_to(binary_of(0));
        start_cluster(&mut testbed, "");
        let redis = &mut testbed.front();
        assert_holds(&testbed, redis, &expected);
    }
}
