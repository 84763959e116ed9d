//! Restores of Redis databases beside the tables that fronts make for themselves.

use ramkeep_resp::data::{CollectionRoot, Registration};
use serde_json::json;

use super::gate::Gate;
use super::support::{Place, client, cluster, objects, table_names};
use crate::harness::{Apart, Cluster, await_that};
use crate::redis::support::{Connection, connect, front};

const FRONT_TABLES: [&str; 2] = ["resp-channels", "resp-collections"];

fn start_front(cluster: &Cluster) -> (Apart, Connection) {
    let front = front(cluster, &[]);
    let redis = connect(&front.member.address);
    (front, redis)
}

fn push_large_list(redis: &mut Connection) {
    let elements = format!(" {:0500}", 0).repeat(100);
    assert_eq!(redis.ask(&format!("RPUSH list{elements}")), ":100");
}

/// A cluster without a running front, and its snapshot. They have both tables of the fronts, and a
/// large list in `db0`.
fn saved_cluster() -> (Cluster, Place) {
    let cluster = cluster(1, 0);
    let place = Place::new();
    let (_front, mut redis) = start_front(&cluster);
    push_large_list(&mut redis);
    assert_eq!(redis.ask("SUBSCRIBE saved"), "[subscribe saved :1]");
    cluster.json(&["grant", "read", "--user", "ada", "--table", "resp-channels"]);
    cluster.json(&["user", "block", "eve"]);
    place.run_on(&cluster, "create").json();
    (cluster, place)
}

#[test]
#[ignore = "long"]
fn a_dropped_database_is_restored_while_others_keep_their_collections_and_channels() {
    let (cluster, place) = saved_cluster();
    let client = client(&cluster);
    let (front, mut redis) = start_front(&cluster);
    redis.ask("SELECT 1");
    push_large_list(&mut redis);
    let mut subscriber = connect(&front.member.address);
    subscriber.ask("SUBSCRIBE news");
    cluster.json(&["revoke", "read", "--user", "ada", "--table", "resp-channels"]);
    let rights = cluster.json(&["user"]);
    let ids = || FRONT_TABLES.map(|name| client.open_table(name).unwrap().id());
    let ids_before = ids();

    for command in ["restore", "restore --table db0 --table resp-collections"] {
        client.drop_table("db0").unwrap();
        assert_eq!(place.run_on(&cluster, command).json()["tables"], json!(["db0"]));
    }
    assert_eq!(ids(), ids_before);
    assert_eq!(cluster.json(&["user"]), rights);
    assert_eq!(redis.ask("PUBLISH news back"), ":1");
    assert_eq!(subscriber.reply(), "[message news back]");
    for db in [0, 1] {
        assert_eq!(redis.ask(&format!("SELECT {db}; LLEN list; DEL list")), "+OK; :100; :1");
        await_that("the parts are gone", || objects(&client, &format!("db{db}")).is_empty());
    }
}

#[test]
fn a_collection_that_is_removed_before_any_front_has_seen_it_is_collected() {
    let (cluster, place) = saved_cluster();
    let client = client(&cluster);
    client.drop_table("resp-collections").unwrap();
    place.run_on(&cluster, "restore --table db0 --as db5").json();
    let table = client.open_table("db5").unwrap();
    let root = CollectionRoot::read(&table.read("list").unwrap().unwrap().value).unwrap();
    let registry = client.open_table("resp-collections").unwrap();
    assert!(registry.read(Registration::listing(5, root.id())).unwrap().is_some());
    table.remove("list").unwrap();
    let _front = start_front(&cluster);
    await_that("the parts are gone", || objects(&client, "db5").is_empty());
}

#[test]
#[ignore = "long"]
fn front_tables_that_appear_before_or_during_a_restore_stay_and_get_their_rights() {
    let (source, place) = saved_cluster();
    for made_before in [0, FRONT_TABLES.len()] {
        let target = cluster(1, 0);
        let client = client(&target);
        let create = |name: &&str| {
            client.create_table(name).unwrap().write("live", "value").unwrap();
        };
        FRONT_TABLES[..made_before].iter().for_each(create);
        let gate = Gate::at(&place.files("segments")[0]);
        let restore = place.start_on(&target, "restore");
        let held = gate.await_reader();
        FRONT_TABLES[made_before..].iter().for_each(create);
        held.release();

        assert_eq!(restore.wait().json()["tables"], json!(["db0"]));
        assert_eq!(table_names(&client), ["db0", "resp-channels", "resp-collections"]);
        for name in FRONT_TABLES {
            assert!(client.open_table(name).unwrap().read("live").unwrap().is_some(), "{name}");
        }
        assert_eq!(target.json(&["user"]), source.json(&["user"]));
    }
}

#[test]
fn a_database_or_a_front_table_that_is_wanted_for_its_own_sake_needs_replace() {
    let (cluster, place) = saved_cluster();
    place.run_on(&cluster, "restore").assert_failed(3, "table db0 exists");
    for command in ["restore --table resp-channels", "restore --table db0 --as resp-channels"] {
        place.run_on(&cluster, command).assert_failed(3, "table resp-channels exists");
    }
}

#[test]
fn the_restore_of_the_only_database_brings_back_no_revoked_right() {
    let (cluster, place) = saved_cluster();
    cluster.json(&["revoke", "read", "--user", "ada", "--table", "resp-channels"]);
    let rights = cluster.json(&["user"]);
    cluster.json(&["table", "drop", "db0"]);
    assert_eq!(place.run_on(&cluster, "restore").json()["tables"], json!(["db0"]));
    assert_eq!(cluster.json(&["user"]), rights);
}
