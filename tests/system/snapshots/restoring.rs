//! A restore gives exactly the snapshot, in any cluster, or nothing.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::gate::{Gate, Held};
use super::support::{
    Place, REMOVED_VERSION, Running, client, cluster, dump, fill, fill_sample, objects,
    table_names, without_versions,
};
use crate::harness::{Cluster, await_that, run, send};

#[test]
#[ignore = "long"]
fn another_topology_gets_objects_versions_deadlines_counters_rights_and_quotas() {
    let source = cluster(3, 2);
    let place = Place::new();
    fill_sample(&source);
    source.create_spread_table("large");
    let large = fill(&source, "large", 40);
    large.write(vec![b'k'; 65_535], vec![1; 1 << 20]).unwrap();
    place.run_on(&source, "create").json();
    let expected = dump(&source);
    large.write("later", "v").unwrap();
    drop(source);

    // This amount of memory makes the segments larger.
    let flags = ["--coordinators", "1", "--servers", "2", "--replicas", "0"];
    let target = Cluster::start_with(1_100 << 20, &flags);
    let done = place.run_on(&target, "restore");
    assert_eq!((done.code(), &*done.stderr()), (0, ""));
    assert_eq!(dump(&target), expected);
    // The versions of every master must be above the removed one.
    target.json(&["table", "spread", "empty"]);
    let table = client(&target).open_table("empty").unwrap();
    for key in 0..40 {
        assert!(table.write([key], "new").unwrap().0 > REMOVED_VERSION);
    }
}

#[test]
fn a_recorded_snapshot_of_each_format_is_restored() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/snapshots/golden");
    // For a new format: RECORD_SNAPSHOT=format-N. What is recorded never changes.
    if let Some(name) = std::env::var_os("RECORD_SNAPSHOT") {
        let source = cluster(2, 1);
        let folder = golden.join(name);
        fs::create_dir(&folder).unwrap();
        fill_sample(&source);
        source.json(&["snapshot", "create", folder.to_str().unwrap()]);
        fs::write(folder.join("expected.txt"), dump(&source)).unwrap();
    }
    let folders = Vec::from_iter(fs::read_dir(golden).unwrap().map(|entry| entry.unwrap().path()));
    assert!(!folders.is_empty());
    for folder in folders {
        let target = cluster(1, 0);
        for command in ["verify", "restore"] {
            target.json(&["snapshot", command, folder.to_str().unwrap()]);
        }
        let expected = fs::read_to_string(folder.join("expected.txt")).unwrap();
        assert_eq!(dump(&target), expected);
    }
}

#[test]
#[ignore = "long"]
fn a_table_that_exists_is_kept_unless_it_is_to_be_replaced() {
    let live = cluster(2, 1);
    let place = Place::new();
    let client = client(&live);
    let table = fill(&live, "t", 4);
    fill(&live, "other", 1);
    live.json(&["grant", "read", "--user", "bob", "--table", "t"]);
    let saved = objects(&client, "t");
    table.write_for("brief", "v", Duration::from_secs(1)).unwrap();
    let expires = Instant::now() + Duration::from_secs(1);
    place.run_on(&live, "create").json();
    table.remove("0").unwrap();
    table.write("later", "v").unwrap();
    live.json(&["revoke", "all", "--everyone", "--all-tables"]);
    await_that("it has expired", || Instant::now() > expires);
    let before = dump(&live);

    for (line, code, words) in [
        ("restore", 3, "table t and 1 more exist"),
        ("restore --table t --as other", 3, "table other exists"),
        ("restore --table nope", 5, "has no table nope"),
        ("restore --as u", 2, "exactly one --table"),
        ("restore --snapshot nope", 1, "no snapshot nope"),
    ] {
        place.run_on(&live, line).assert_failed(code, words);
    }
    assert_eq!(dump(&live), before);

    let beside = place.run_on(&live, "restore --table t --as beside");
    assert_eq!(beside.json()["objects"], 4);
    assert!(beside.stderr().contains("every client lacks"), "{beside:?}");
    assert_eq!(objects(&client, "beside"), saved);
    assert_eq!(live.json(&["user"])["rights"].as_array().unwrap().len(), 2);
    assert!(table.read("later").unwrap().is_some());

    place.run_on(&live, "restore --replace --cluster-rights").json();
    assert_eq!(objects(&client, "t"), saved);
    assert_eq!(table.read("later"), Ok(None));
    assert_eq!(table_names(&client), ["beside", "other", "t"]);
    assert_eq!(live.json(&["user"])["rights"].as_array().unwrap().len(), 3);
}

/// A restore that has written some objects, and waits for its last segment.
fn halfway(place: &Place, target: &Cluster) -> (Running, Held) {
    let file = place.last_large_segment();
    let first = Gate::at(&file);
    let restore = place.start_on(target, "restore");
    let verifying = first.await_reader();
    let second = Gate::at(&file);
    verifying.release();
    let held = second.await_reader();
    let client = client(target);
    await_that("objects are written", || {
        let names = table_names(&client);
        let table = client.open_table(&names[0]).unwrap();
        table.scan().next().is_some()
    });
    (restore, held)
}

#[test]
#[ignore = "long"]
fn an_interrupted_restore_shows_no_table_and_can_be_repeated() {
    let source = cluster(1, 0);
    let target = cluster(2, 1);
    let place = Place::new();
    fill(&source, "t", 100);
    place.run_on(&source, "create").json();
    let client = client(&target);

    let (restore, held) = halfway(&place, &target);
    send(restore.pid(), Signal::TERM);
    await_that("it cleans up", || table_names(&client).is_empty());
    held.release();
    restore.wait().assert_failed(5, "no table is restored");

    let (restore, held) = halfway(&place, &target);
    client.create_table("t").unwrap().write("k", "v").unwrap();
    held.release();
    restore.wait().assert_failed(5, "table t exists");
    assert_eq!((table_names(&client).len(), objects(&client, "t").len()), (1, 1));
    client.drop_table("t").unwrap();

    drop(halfway(&place, &target));
    let [unfinished] = &table_names(&client)[..] else {
        panic!("one table is left");
    };
    assert!(unfinished.starts_with(".restoring-"));
    let doctor = target.run(&["doctor"]).stdout();
    assert!(doctor.contains(&format!("table {unfinished} belongs to an unfinished")), "{doctor}");
    let saved = Place::new().run_on(&target, "create").json();
    assert_eq!(saved["tables"], serde_json::json!([]));
    client.open_table(unfinished).unwrap().write("stray", "v").unwrap();
    place.run_on(&target, "restore").json();
    // The cluster has had a table of the name, so the objects have a fresh version.
    assert_eq!(without_versions(dump(&target).lines()), without_versions(dump(&source).lines()));
}

#[test]
#[ignore = "long"]
fn a_cluster_that_is_too_small_says_so_and_gets_no_table() {
    let source = cluster(1, 0);
    let target = cluster(1, 0);
    let place = Place::new();
    fill(&source, "t", 450);
    fill(&target, "there", 450);
    place.run_on(&source, "create").json();
    place.run_on(&target, "restore").assert_failed(5, "the cluster is too small");
    assert_eq!(table_names(&client(&target)), ["there"]);
    client(&target).drop_table("there").unwrap();
    assert_eq!(place.run_on(&target, "restore").json()["objects"], 450);
}

#[test]
fn only_operators_create_and_restore() {
    let directory = tempfile::tempdir().unwrap();
    let place = Place::new();
    let at = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let authority = ["--authority", &at("authority")];
    run(&[&["cert", "init", "--json"][..], &authority].concat()).json();
    for role in ["client", "operator"] {
        run(&[&["cert", role, role, "--json", "--out", &at(role)][..], &authority].concat()).json();
    }
    let flags = ["--coordinators", "1", "--servers", "1", "--replicas", "0"];
    let live = Cluster::start(&[&flags[..], &authority].concat());
    fill(&live, "t", 1);
    let run_as = |role, line| {
        let proof = ["--encrypt", "--transport", "tcp", "--certificate", &at(role)];
        live.run(&[&place.arguments(line)[..], &proof].concat())
    };
    for line in ["create", "restore --table t --as u"] {
        let before = (place.files(""), dump(&live));
        run_as("client", line).assert_failed(5, "denied");
        assert_eq!((place.files(""), dump(&live)), before);
        run_as("operator", line).json();
    }
}

#[test]
#[ignore = "long"]
fn a_restored_table_gets_its_name_only_when_it_is_on_the_disks() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let data = data.path().to_str().unwrap();
    let flags = ["--coordinators", "1", "--servers", "3", "--sync-every", "4s", "--data", data];
    let cluster = Cluster::start_with(64 << 20, &flags);
    let place = Place::new();
    client(&cluster).create_table("t").unwrap().write("key", "value").unwrap();
    place.run_on(&cluster, "create").json();
    place.run_on(&cluster, "restore --replace").json();
    let status = cluster.json(&["status"]);
    let processes = status["processes"].as_array().unwrap().iter();
    let unwritten =
        Vec::from_iter(processes.filter_map(|process| process["disk"]["unwritten"].as_u64()));
    assert_eq!(unwritten, [0; 3], "{status}");
}
