//! What releases store from 0.1.1 on: checkpoints, snapshots, exports, indexes, the locks of
//! transactions, and the collections of Redis clients. `features.json` has what the release's own
//! binary showed of it; `second_history.rs` tells how the cluster came to have it.

use std::fs;
use std::path::{Path, PathBuf};

use ramkeep_wire::BootId;
use ramkeep_wire::checksum::crc32c;
use serde_json::{Map, Value, json};

use crate::archive::Archive;
use crate::client::Connection;
use crate::directories::{date_to_boot, list, objects, shows};
use crate::power::accept_each_loss;
use crate::second_history::{
    COORDINATOR, IN_DOUBT, IN_DOUBT_KEYS, server_flags, start_cluster, start_coordinator,
};
use crate::testbed::{SERVERS, TODAY, Testbed};
use crate::{version_14, version_15};

/// The directories after `ramkeep shutdown`, with final checkpoints.
pub(crate) const SEALED: &str = "sealed.gz";
/// The directories of the same cluster after a restart and a kill, with an undecided transaction.
pub(crate) const KILLED: &str = "killed.gz";
/// Release 0.1.1, the only one whose commits did not wait for the disks.
pub(crate) const UNSYNCED_COMMITS: &str = "0debb9e4";
/// The folders `snapshots` and `exports`.
pub(crate) const SAVED: &str = "saved.gz";
pub(crate) const EXPECTED: &str = "features.json";
/// The databases of the front that hold keys.
pub(crate) const DATABASES: [u8; 2] = [0, 3];
/// The tables of native programs.
pub(crate) const TABLES: [&str; 4] = ["flights", "flights-before", "kept", "ordered"];

/// The folder of each release that has these features, and what its binary showed.
pub(crate) fn releases() -> Vec<(PathBuf, Value)> {
    let with_expected = |release: PathBuf| {
        let expected = fs::read(release.join(EXPECTED)).unwrap();
        (release, serde_json::from_slice(&expected).unwrap())
    };
    let later = crate::releases().into_iter();
    let later = later.filter(|release| !crate::is_small(release));
    later.map(with_expected).collect()
}

/// The count and the checksum stand for a list.
fn digest(lines: &[String]) -> Value {
    json!({ "count": lines.len(), "crc32c": crc32c(lines.join("\n").as_bytes()) })
}

/// The objects of the native tables. An export has no deadlines, so they are left out.
fn observe_tables(testbed: &Testbed) -> Value {
    let of_table = |table: &str| {
        let mut objects = objects(testbed, table);
        for deadline in objects.iter_mut().filter_map(|object| object.get_mut("deadline_ms")) {
            *deadline = json!("some");
        }
        (table.to_owned(), Value::from(objects))
    };
    Map::from_iter(TABLES.map(of_table)).into()
}

/// The indexes, and the order in which each gives its keys.
fn observe_indexes(testbed: &Testbed) -> Value {
    let keys = |words: &[&str]| {
        let lines = testbed.lines(words, &[]);
        let keys = lines.iter().map(|line| line["key"].as_str().unwrap());
        Vec::from_iter(keys).join(" ")
    };
    let listed = testbed.json("index list");
    let indexes = list(&listed["indexes"]).iter().map(|index| {
        let [table, name] = ["table", "name"].map(|field| index[field].as_str().unwrap());
        let definition = json!([index["field"], index["numeric"]]);
        let found = json!({ "definition": definition, "keys": keys(&["find", table, name]) });
        (format!("{table} {name}"), found)
    });
    json!({
        "indexes": Map::from_iter(indexes),
        "ordered_tables": listed["ordered_tables"],
        "range": keys(&["scan", "ordered", "--from", "15", "--to", "3"]),
    })
}

/// The key is as [`Connection`] shows it, in which only `\xff` is escaped.
fn observe_key(redis: &mut Connection, shown: &str) -> Value {
    let parts = shown.split("\\xff").map(str::as_bytes);
    let key = Vec::from_iter(parts).join(&0xff);
    let mut ask = |command: &str| {
        let mut words = Vec::from_iter(command.split(' ').map(str::as_bytes));
        words.insert(1, &key);
        redis.call(&words)
    };
    let kind = ask("TYPE").1;
    let expires = ask("TTL").1 != "-1";
    let texts = |reply: crate::client::Value| {
        assert_eq!(reply.0, '*', "{shown}: {reply}");
        Vec::from_iter(reply.2.into_iter().map(|item| item.1))
    };
    let mut contents = match &*kind {
        "string" => vec![ask("GET").1],
        "hash" => Vec::from_iter(texts(ask("HGETALL")).chunks(2).map(|pair| pair.join("="))),
        "list" => texts(ask("LRANGE 0 -1")),
        "set" => texts(ask("SMEMBERS")),
        "zset" => texts(ask("ZRANGE 0 -1 WITHSCORES")),
        "stream" => observe_stream(redis, shown),
        _ => panic!("{shown} has the type {kind}"),
    };
    if let "hash" | "set" = &*kind {
        contents.sort();
    }
    json!({ "type": kind, "expires": expires, "contents": digest(&contents) })
}

/// The entries and the state of a stream, and its groups with their consumers and pending entries.
fn observe_stream(redis: &mut Connection, key: &str) -> Vec<String> {
    let full = redis.call(&["XINFO", "STREAM", key, "FULL", "COUNT", "0"]).2;
    let field = |name| full.chunks(2).find(|pair| pair[0].1 == name).unwrap()[1].to_string();
    let names = ["last-generated-id", "max-deleted-entry-id", "entries-added", "entries", "groups"];
    names.map(field).into()
}

/// All keys of Redis clients.
pub(crate) fn observe_redis(redis: &mut Connection) -> Value {
    let mut keys = Map::new();
    for database in DATABASES {
        assert_eq!(redis.ask(&format!("SELECT {database}")), "+OK");
        for key in redis.call(&["KEYS", "*"]).2 {
            keys.insert(format!("{database} {}", key.1), observe_key(redis, &key.1));
        }
    }
    keys.into()
}

pub(crate) fn observe(testbed: &Testbed, redis: &mut Connection) -> Value {
    json!({
        "tables": observe_tables(testbed),
        "indexes": observe_indexes(testbed),
        "redis": observe_redis(redis),
    })
}

fn assert_holds_objects(testbed: &Testbed, redis: &mut Connection, expected: &Value) {
    let tables = observe_tables(testbed);
    assert!(shows(&tables, &expected["tables"]), "{tables:#}");
    assert_eq!(observe_redis(redis), expected["redis"]);
    if version_15::is_recorded(expected) {
        version_15::assert_holds_deadlines(redis);
    }
}

pub(crate) fn assert_holds(testbed: &Testbed, redis: &mut Connection, expected: &Value) {
    assert_holds_objects(testbed, redis, expected);
    assert_eq!(observe_indexes(testbed), expected["indexes"]);
    if version_14::is_recorded(expected) {
        assert_eq!(testbed.json("table evict kept")["evict"], "expiring");
    }
}

/// The large collections grow, shrink and go.
fn assert_collections_change(redis: &mut Connection, expected: &Value) {
    let fields = (0..300).map(|number| format!(" later-{number} {number}"));
    let grow = format!("SELECT 0; HSET hash-large{}", String::from_iter(fields));
    assert_eq!(redis.ask(&grow), "+OK; :300");
    let replies = redis.ask("HLEN hash-large; HGET hash-large field-999; LPOP list-large");
    assert_eq!(replies, ":700; value-999; element-100");
    let replies = redis.ask("ZPOPMAX zset-large; SREM set-large member-7; DEL set-large");
    assert_eq!(replies, "[member-999 999.5]; :1; :1");
    if version_14::is_recorded(expected) {
        version_14::assert_data_changes(redis);
    }
    if version_15::is_recorded(expected) {
        version_15::assert_data_changes(redis);
    }
}

/// Starts this build on directories whose machines have rebooted since.
fn reboot(archive: &Path) -> Testbed {
    let mut testbed = unpack_rebooted(archive);
    start_cluster(&mut testbed, "");
    testbed
}

pub(crate) fn unpack_rebooted(archive: &Path) -> Testbed {
    let testbed = Testbed::new(TODAY, COORDINATOR);
    Archive::read(archive).unpack(testbed.root());
    for name in SERVERS {
        date_to_boot(&testbed.root().join(name), BootId([0xb0; 16]));
    }
    testbed
}

fn new_cluster_beside(archive: &Path) -> Testbed {
    let mut testbed = Testbed::new(TODAY, COORDINATOR);
    Archive::read(archive).unpack(testbed.root());
    start_cluster(&mut testbed, "--new-cluster");
    testbed
}

#[test]
#[ignore = "long"]
fn a_cluster_that_was_shut_down_opens_whole_after_a_reboot_and_is_upgraded() {
    for (release, expected) in releases() {
        let mut testbed = reboot(&release.join(SEALED));
        let redis = &mut testbed.front();
        assert_holds(&testbed, redis, &expected);
        assert_eq!(testbed.json("status")["losses"], json!([]));
        if version_15::is_recorded(&expected) {
            version_15::assert_holds_settings(&testbed, redis);
        }
        testbed.finish_upgrade();
        assert_holds(&testbed, redis, &expected);
        assert_collections_change(redis, &expected);
    }
}

#[test]
#[ignore = "long"]
fn what_was_synced_outlives_a_power_failure_and_an_undecided_transaction_commits() {
    for (release, expected) in releases() {
        let mut testbed = unpack_rebooted(&release.join(KILLED));
        start_coordinator(&mut testbed, "--accept-power-loss");
        SERVERS.iter().for_each(|name| testbed.start(name, &server_flags(name)));
        if release.ends_with(UNSYNCED_COMMITS) {
            accept_each_loss(&testbed);
        }
        testbed.await_servers(SERVERS.len());
        let redis = &mut testbed.front();
        assert_holds(&testbed, redis, &expected);
        assert_eq!(redis.ask(&format!("SELECT {IN_DOUBT}")), "+OK");
        for number in 0..IN_DOUBT_KEYS {
            assert_eq!(redis.ask(&format!("INCR key-{number}")), ":2");
        }
    }
}

#[test]
#[ignore = "long"]
fn the_snapshots_of_every_release_are_restored_whole() {
    for (release, expected) in releases() {
        let mut testbed = new_cluster_beside(&release.join(SAVED));
        let verified = testbed.json("snapshot verify snapshots");
        assert_eq!(list(&verified["snapshots"]).len(), 2);
        testbed.json("snapshot restore snapshots");
        let redis = &mut testbed.front();
        assert_holds(&testbed, redis, &expected);
        assert_collections_change(redis, &expected);
    }
}

#[test]
#[ignore = "long"]
fn the_exports_of_every_release_load_whole() {
    for (release, expected) in releases() {
        let mut testbed = new_cluster_beside(&release.join(SAVED));
        for table in TABLES {
            let file = format!("exports/{table}.jsonl");
            testbed.json(&format!("load {file} --table {table} --keep-versions"));
        }
        for table in DATABASES.map(|number| format!("db{number}")) {
            testbed.json(&format!("load exports/{table}.jsonl --table {table}"));
        }
        let redis = &mut testbed.front();
        assert_holds_objects(&testbed, redis, &expected);
        assert_collections_change(redis, &expected);
    }
}
