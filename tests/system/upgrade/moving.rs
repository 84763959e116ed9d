//! The page's commands move a cluster of 4e6cfb2 whole.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ramkeep_cluster::blocking::kill;
use ramkeep_cluster::{ProcessRole, Up};
use ramkeep_wire::limits::{MAX_KEY, MAX_VALUE};
use serde_json::Value;

use super::binaries::{json, of_commit, up};
use super::page;
use crate::harness;

/// Names that a careless script would split, expand, or take for a flag or a path.
const ODD_NAMES: [&str; 2] = ["--all the/* $rows\\ ", "é\"'"];
const ROWS: usize = 1_200;

/// The value and version of each key.
type Objects = BTreeMap<Vec<u8>, (Vec<u8>, u64)>;

fn objects(cluster: &Up, table: &str) -> Objects {
    let bytes = |json: &Value, name: &str| match (&json[name], &json[format!("{name}_base64")]) {
        (Value::String(text), _) => text.clone().into_bytes(),
        (Value::Number(counter), _) => counter.as_i64().unwrap().to_le_bytes().to_vec(),
        (_, base64) => STANDARD.decode(base64.as_str().unwrap()).unwrap(),
    };
    let lines = cluster.binary.lines(&["scan", "--", table], b"").unwrap();
    let object = |json: &Value| (bytes(json, "value"), json["version"].as_u64().unwrap());
    let objects = lines.iter().map(|json| (bytes(json, "key"), object(json)));
    objects.collect()
}

fn tables(cluster: &Up) -> BTreeMap<String, Objects> {
    let list = json(cluster, &["table", "list"]);
    let names = list["tables"].as_array().unwrap().iter();
    let names = names.map(|table| table["name"].as_str().unwrap());
    let tables = names.map(|name| (name.to_owned(), objects(cluster, name)));
    tables.collect()
}

fn put(cluster: &Up, table: &str, key: &[u8], value: &[u8]) {
    let [put, dashes, table, input] = ["put", "--", table, "-"].map(OsStr::new);
    cluster.binary.lines(&[put, dashes, table, OsStr::from_bytes(key), input], value).unwrap();
}

/// Gives the old cluster a past.
fn fill(old: &Up) {
    for table in ["bytes", "visits", "empty", "dropped"].iter().chain(&ODD_NAMES) {
        json(old, &["table", "create", "--", table]);
    }
    let load = |rows: usize, text: &str| {
        let lines: String = (0..rows).map(|n| format!("{text} {n}\n")).collect();
        old.binary.lines(&["load", "-", "--table", "rows"], lines.as_bytes()).unwrap();
    };
    load(ROWS, "first");
    load(ROWS / 2, "second");
    for key in ["1", "2", "1000"] {
        json(old, &["rm", "rows", key]);
    }
    let every_byte: Vec<u8> = (0..=255).collect();
    put(old, "bytes", &every_byte[1..], &every_byte);
    put(old, "bytes", b"line\nbreak\x7f", b"");
    put(old, "bytes", b"eight", b"12345678");
    put(old, "bytes", &vec![1; MAX_KEY], &vec![2; MAX_VALUE]);
    put(old, "bytes", b"large", &vec![0xff; MAX_VALUE]);
    put(old, "visits", b"note", b"no counter");
    for table in ODD_NAMES {
        put(old, table, b"name", table.as_bytes());
    }
    json(old, &["incr", "visits", "up", "40"]);
    json(old, &["incr", "visits", "down", "-3"]);
    json(old, &["table", "drop", "dropped"]);

    let victim = old.of_role(ProcessRole::Server).next().unwrap();
    kill(victim.pid.cast_signed()).unwrap();
    // These writes wait for the recovery.
    load(ROWS / 4, "third");
    json(old, &["rm", "rows", "3"]);
    json(old, &["incr", "visits", "up"]);
}

#[test]
#[ignore = "builds 4e6cfb2 from the git history, and needs jq"]
fn a_cluster_of_4e6cfb2_arrives_with_every_key_value_and_version() {
    let binary = of_commit("4e6cfb2");
    let old = up(&binary, &[]);
    fill(&old);
    let before = tables(&old);
    let sizes: Vec<usize> = before.values().map(Objects::len).collect();
    assert_eq!(sizes, [1, 5, 0, ROWS - 2, 3, 1]);

    let new = up(&harness::binary(), &[]);
    let variables = [
        ("DOCS", concat!(env!("CARGO_MANIFEST_DIR"), "/docs")),
        ("OLD_COORDINATORS", &*old.coordinators[0]),
        ("RAMKEEP_COORDINATORS", &*new.coordinators[0]),
    ];
    let piped = "set -o pipefail
        RAMKEEP_COORDINATORS=$OLD_COORDINATORS \"$OLD\" --json scan rows |
        ramkeep load - -t piped --keep-versions # prints: 1198 restored";
    let script = page::commands("Move from 4e6cfb2") + piped;
    page::run(&script, &binary, &variables);
    let mut after = tables(&new);
    // Without `assert_eq`, which would print megabytes.
    assert!(after.remove("piped").as_ref() == before.get("rows"));
    assert!(after == before);

    assert_eq!(json(&new, &["incr", "visits", "up"])["value"], 42);
    assert_eq!(json(&new, &["incr", "visits", "down"])["value"], -2);
    assert_eq!(json(&new, &["get", "bytes", "eight"])["value"], "12345678");
    let (key, (_, highest)) = before["rows"].iter().max_by_key(|row| row.1.1).unwrap();
    let key = str::from_utf8(key).unwrap();
    let condition = format!("--if-version={highest}");
    let swapped = json(&new, &["put", "rows", key, "swapped", &condition])["version"].as_u64();
    assert!(swapped > Some(*highest), "{swapped:?}");
    json(&new, &["rm", "rows", key]);
    assert!(json(&new, &["put", "rows", key, "again"])["version"].as_u64() > swapped);
}
