//! What belongs to 4e6cfb2 is refused with the way out, and stays as it is.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use ramkeep_cluster::blocking::{Supervised, eventually};
use ramkeep_wire::checksum::crc32c;

use super::binaries::{json, of_commit, up};
use crate::harness;

/// The cluster of these tests. Its files are small.
const SMALL: [&str; 2] = ["--servers=2", "--replicas=1"];
/// Bytes at the start of a file that are compared. The frames of a small table lie within them.
const COMPARED: u64 = 32 << 20;

/// The length and checksum of each file under a directory.
fn fingerprint(directory: &Path) -> BTreeMap<PathBuf, (u64, u32)> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            files.extend(fingerprint(&path));
            continue;
        }
        let file = File::open(&path).unwrap();
        let mut start = Vec::new();
        let len = file.metadata().unwrap().len();
        std::io::copy(&mut std::io::Read::take(file, COMPARED), &mut start).unwrap();
        files.insert(path, (len, crc32c(&start)));
    }
    files
}

fn assert_refused(command: &mut Command, words: &[&str]) {
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{said}");
    assert!(words.iter().all(|word| said.contains(word)), "{said}");
}

#[test]
#[ignore = "builds 4e6cfb2 from the git history"]
fn directories_of_4e6cfb2_are_refused_with_the_steps_and_still_open_with_their_binary() {
    let old = of_commit("4e6cfb2");
    let new = harness::binary();
    let data = tempfile::tempdir().unwrap();
    let logs = tempfile::tempdir().unwrap();
    let flag = |name: &str| format!("--data={}", data.path().join(name).display());
    let start_old = || up(&old, &[SMALL[0], SMALL[1], &flag("")]);
    let cluster = start_old();
    json(&cluster, &["table", "create", "t"]);
    json(&cluster, &["put", "t", "key", "value"]);
    drop(cluster);
    let before = fingerprint(data.path());

    let steps = ["older", "scan --json", "--keep-versions", "docs/upgrading.md"];
    let coordinator = ["coordinator", "--listen=127.0.0.1:0", &flag("coordinator-1")];
    assert_refused(new.command().args(coordinator), &steps);
    assert_refused(new.command().args(coordinator).arg("--new-cluster"), &steps);
    let rescue = ["coordinator", "rescue", &flag("coordinator-1")];
    assert_refused(new.command().args(rescue), &steps);
    assert_refused(new.command().args(["up", "--port=0", &flag("")]), &steps);

    // With the first flag a server wants more frames than the directory has, with the second not.
    let other = up(&new, &SMALL);
    for frames in ["--frames=500", "--frames=1"] {
        let log = logs.path().join(frames);
        let mut server = new.command();
        server.args(["server", "--listen=127.0.0.1:0", frames, &flag("server-1")]);
        server.args(["--coordinators", &other.coordinators[0]]);
        let _server =
            Supervised::start_logging(&mut server, File::create(&log).unwrap().into()).unwrap();
        let has_said = || fs::read_to_string(&log).unwrap().find("docs/upgrading.md");
        eventually("the server says why it waits", has_said).unwrap();
    }
    assert_eq!(fingerprint(data.path()), before);
    assert_eq!(json(&start_old(), &["get", "t", "key"])["value"], "value");
}

#[test]
#[ignore = "builds 4e6cfb2 from the git history"]
fn the_upgrade_drill_refuses_4e6cfb2_and_names_the_page() {
    let mut drill = harness::binary().command();
    drill.args(["drill", "upgrade", "--from"]);
    let words = ["0.1.7 or later", "docs/upgrading.md"];
    assert_refused(drill.arg(of_commit("4e6cfb2").path()), &words);
}
