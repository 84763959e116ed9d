//! Snapshots are taken under load, share their files, and are pruned.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;

use super::gate::Gate;
use super::support::{Place, Running, client, cluster, dump, fill};
use crate::harness::{await_that, ramkeep};

#[test]
fn a_writer_that_writes_a_before_b_never_has_b_without_a() {
    const WRITERS: u64 = 3;
    let source = cluster(3, 1);
    let place = Place::new();
    let table = client(&source).create_spread_table("t").unwrap();
    let is_over = AtomicBool::new(false);
    let written = AtomicU64::new(0);
    let taken = thread::scope(|scope| {
        for writer in 0..WRITERS {
            let table = &table;
            let is_over = &is_over;
            let written = &written;
            scope.spawn(move || {
                for number in (0..).take_while(|_| !is_over.load(Relaxed)) {
                    table.write(format!("{writer} {number}"), "v").unwrap();
                    written.fetch_add(1, Relaxed);
                }
            });
        }
        let taken = ["a", "b", "c"].map(|name| {
            let before = written.load(Relaxed);
            await_that("writes go on", || written.load(Relaxed) > before + 50);
            let done = place.run_on(&source, &format!("create --name {name}"));
            (name, before + 50, done)
        });
        is_over.store(true, Relaxed);
        taken
    });
    for (name, acknowledged, done) in taken {
        done.json();
        let restore = format!("restore --snapshot {name} --table t --as {name}");
        place.run_on(&source, &restore).json();
        let mut numbers = vec![Vec::new(); WRITERS as usize];
        for (key, _) in client(&source).open_table(name).unwrap().scan().flatten() {
            let (writer, number) = str::from_utf8(&key).unwrap().split_once(' ').unwrap();
            numbers[writer.parse::<usize>().unwrap()].push(number.parse::<usize>().unwrap());
        }
        assert!(numbers.concat().len() as u64 > acknowledged);
        for some in numbers {
            assert!(some.iter().all(|number| *number < some.len()), "a gap in {name}");
        }
    }
}

#[test]
#[ignore = "long"]
fn a_later_snapshot_copies_little_and_outlives_the_one_that_it_shares_with() {
    let source = cluster(1, 0);
    let other = cluster(1, 0);
    let place = Place::new();
    let table = fill(&source, "t", 160);
    let first = place.run_on(&source, "create --name first").json();
    assert_eq!(first["copied_bytes"], first["bytes"]);
    for path in place.files("") {
        let mode = |path: &std::path::Path| path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&path), mode(path.parent().unwrap())), (0o600, 0o700));
    }
    place.run_on(&source, "create --name first").assert_failed(3, "has that name");
    assert_eq!(place.run_on(&other, "create").json()["bytes"], 0);
    table.remove("0").unwrap();
    let second = place.run_on(&source, "create").json();
    let [copied, all] = ["copied_bytes", "bytes"].map(|field| second[field].as_u64().unwrap());
    assert!(all > 10 << 20 && copied < 3 << 20, "{second}");

    let foreign = place.last_large_segment().with_file_name("notes");
    fs::write(&foreign, "mine").unwrap();
    let pruned = place.run("prune --keep 1").json();
    assert_eq!(pruned["removed"], serde_json::json!([first["id"]]));
    assert_eq!(pruned["kept"], 2, "one of each cluster");
    place.run("verify").json();
    place.run_on(&other, "restore --replace").assert_failed(2, "several clusters");
    assert_eq!(place.run_on(&other, "restore").json()["objects"], 159);
    assert_eq!(dump(&other), dump(&source));
    let id = second["id"].as_str().unwrap();
    place.run(&format!("prune --snapshot {id}")).json();
    assert_eq!(place.files("segments"), [foreign]);
}

#[test]
#[ignore = "long"]
fn a_create_loses_no_file_to_a_prune_or_fails() {
    let source = cluster(1, 0);
    let place = Place::new();
    fill(&source, "t", 80);
    place.run_on(&source, "create --name a").json();
    let gate = Gate::at(&place.last_large_segment());
    let create = place.start_on(&source, "create --name b");
    let held = gate.await_reader();
    assert_eq!(place.listed(), (vec!["complete".into()], 1));
    place.run_on(&source, "create --name meanwhile").json();
    for name in ["a", "meanwhile"] {
        place.run(&format!("prune --snapshot {name}")).json();
    }
    held.release();
    assert!(create.wait().json()["copied_bytes"].as_u64() < Some(3 << 20));
    place.run("verify").json();

    let gate = Gate::at(&place.last_large_segment());
    let create = place.start_on(&source, "create --name c");
    let held = gate.await_reader();
    place.run("prune --keep 1 --unfinished-for 0s").json();
    held.release();
    create.wait().assert_failed(3, "a prune took this snapshot for interrupted");
    assert_eq!(place.listed(), (vec!["complete".into()], 0));
    place.run("verify").json();
}

#[test]
fn two_creates_at_once_both_make_a_snapshot() {
    let source = cluster(2, 0);
    let place = Place::new();
    fill(&source, "t", 80);
    for create in [(); 2].map(|()| place.start_on(&source, "create")) {
        create.wait().json();
    }
    assert_eq!(place.listed(), (vec!["complete".into(); 2], 0));
    place.run("verify").json();
}

#[test]
#[ignore = "long"]
fn a_killed_create_is_no_snapshot_and_can_be_repeated() {
    let source = cluster(1, 0);
    fill(&source, "t", 400);
    let kill = |_| {
        let place = Place::new();
        let create = place.start_on(&source, "create");
        await_that("a segment is written", || !place.files("segments").is_empty());
        drop(create);
        // The signal may come too late.
        place.files("snapshots").is_empty().then_some(place)
    };
    let place = (0..10).find_map(kill).unwrap();
    assert_eq!(place.listed(), (vec![], 1));
    place.run("verify").assert_failed(1, "there is no snapshot");
    place.run_on(&source, "restore").assert_failed(1, "there is no snapshot");
    let whole = place.run_on(&source, "create").json();
    place.run("verify").json();
    assert_eq!(place.run("prune --keep 1").json()["freed_bytes"], 0);
    place.run("prune --keep 1 --unfinished-for 0s").json();
    assert_eq!(place.listed(), (vec!["complete".into()], 0));
    assert_eq!(place.run("list").json()["bytes"], whole["bytes"]);
}

#[test]
fn a_place_that_is_full_or_cannot_be_written_keeps_nothing() {
    let source = cluster(1, 0);
    let place = Place::new();
    fill(&source, "t", 80);
    let mut limited = Command::new("sh");
    limited.args(["-c", r#"ulimit -f 100; exec "$@""#, "sh"]);
    limited.arg(ramkeep().get_program()).args(place.arguments("create"));
    limited.env("RAMKEEP_COORDINATORS", &source.coordinators);
    Running::start(&mut limited).wait().assert_failed(5, "File too large");
    assert_eq!(place.files(""), [] as [std::path::PathBuf; 0]);

    fs::write(place.path.join("snapshots"), "").unwrap();
    place.run_on(&source, "create").assert_failed(5, "Not a directory");
    fs::remove_file(place.path.join("snapshots")).unwrap();
    place.run_on(&source, "create").json();
    place.run("verify").json();
}
