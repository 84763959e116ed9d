//! A new cluster saves itself into the place of a lost one, and no command takes it for that one.

use super::support::{Place, client, cluster, dump, fill, table_names};

#[test]
#[ignore = "long"]
fn the_snapshot_of_a_lost_cluster_is_named_and_kept() {
    let place = Place::new();
    place.run("list").assert_failed(1, "does not exist");
    let lost = cluster(1, 0);
    fill(&lost, "t", 2);
    let saved = place.run_on(&lost, "create").json();
    let id = saved["id"].as_str().unwrap();
    let expected = dump(&lost);
    drop(lost);

    let new = cluster(1, 0);
    for _ in 0..2 {
        assert!(place.run_on(&new, "create").stderr().contains("no tables"));
    }
    place.run_on(&new, "restore").assert_failed(2, id);
    place.run_on(&new, "restore --replace").assert_failed(2, id);
    place.run_on(&new, "restore --table t").assert_failed(5, id);

    // A program has made its table, and found it empty.
    let table = client(&new).create_table("t").unwrap();
    place.run_on(&new, "create").json();
    table.write("kept", "v").unwrap();
    let refused = place.run_on(&new, "restore --replace");
    let said = refused.stderr();
    let error = said.lines().last().unwrap();
    assert_eq!(refused.code(), 2, "{said}");
    assert!(error.contains("no objects") && error.contains(id), "{said}");
    assert!(table.read("kept").unwrap().is_some());
    assert_eq!(table_names(&client(&new)), ["t"]);

    let pruned = place.run("prune --keep 1").json();
    assert_eq!(pruned["removed"].as_array().unwrap().len(), 2);
    for line in ["list", "verify"] {
        let done = place.run(line);
        assert_eq!(done.code(), 0, "{done:?}");
        assert!(done.stderr().contains(id), "{done:?}");
    }
    let line = format!("restore --replace --keep-versions --snapshot {id}");
    place.run_on(&new, &line).json();
    assert_eq!(dump(&new), expected);
}

#[test]
fn a_place_with_nothing_but_empty_snapshots_is_listed_and_restored() {
    let empty = cluster(1, 0);
    let place = Place::new();
    std::fs::create_dir_all(&place.path).unwrap();
    assert_eq!(place.listed(), (vec![], 0));
    place.run_on(&empty, "create").json();
    assert_eq!(place.run_on(&empty, "restore").json()["objects"], 0);
}

#[test]
#[ignore = "long"]
fn a_new_cluster_gets_the_requests_to_keep_tables_together_or_to_spread_them() {
    let lost = cluster(2, 0);
    for (name, request) in [("a", "together"), ("b", "together"), ("wide", "spread")] {
        fill(&lost, name, 1);
        lost.json(&["table", request, name]);
    }
    fill(&lost, "plain", 1);
    let place = Place::new();
    place.run_on(&lost, "create").json();
    drop(lost);

    let new = cluster(2, 0);
    place.run_on(&new, "restore").json();
    new.json(&["balance", "now"]);
    let [a, b, wide, plain] = ["a", "b", "wide", "plain"].map(|name| new.listed_table(name));
    let placements = [&a, &b, &wide, &plain].map(|table| &table["placement"]);
    assert_eq!(placements, ["together", "together", "spread", "one_master"]);
    assert_eq!((&a["servers"], &wide["cause"]), (&b["servers"], &"requested".into()));
}

#[test]
fn a_restore_does_not_change_where_a_table_of_the_cluster_lies() {
    let live = cluster(2, 0);
    let place = Place::new();
    for (name, request) in [("a", "together"), ("b", "together"), ("c", "spread")] {
        fill(&live, name, 1);
        live.json(&["table", request, name]);
    }
    place.run_on(&live, "create").json();
    live.json(&["table", "spread", "b"]);
    live.json(&["table", "together", "c"]);
    place.run_on(&live, "restore --table a --as copy").json();
    place.run_on(&live, "restore --replace").json();
    let marks = ["a", "b", "c", "copy"].map(|name| live.listed_table(name)["together"].clone());
    assert_eq!(marks, [true, false, true, false]);
    assert_eq!(live.listed_table("c")["placement"], "together");
}
