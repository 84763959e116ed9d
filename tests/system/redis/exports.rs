//! Large collections through `export`, `load` and `resp check`, beside a running front.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use ramkeep_client::blocking::BlockingClient;
use ramkeep_resp::data::{CollectionRoot, part_key};
use serde_json::{Value, json};

use super::support::{Connection, cluster, connect, objects, redis};
use crate::harness::{Cluster, CommandOutput, await_that};

/// Adds elements of about 100 bytes. In `element`, `#` is a member and `%` its number.
fn fill(redis: &mut Connection, command: &str, element: &str, count: usize) {
    let words = |at: usize| {
        let member = format!("{at:0100}");
        element.replace('#', &member).replace('%', &at.to_string())
    };
    for some in Vec::from_iter((0..count).map(words)).chunks(500) {
        let reply = redis.ask(&format!("{command} {}", some.join(" ")));
        assert!(reply.starts_with(':'), "{reply}");
    }
}

fn fill_each_type(redis: &mut Connection) {
    fill(redis, "HSET a:hash", "# %", 200);
    fill(redis, "RPUSH a:list", "#", 200);
    fill(redis, "SADD b:set", "#", 200);
    fill(redis, "ZADD b:sorted", "%.1 #", 200);
    redis.ask("EXPIRE a:hash 5000; SADD b:small x; SET b:text x");
}

fn contents(redis: &mut Connection) -> String {
    redis.ask(
        "HGETALL a:hash; LRANGE a:list 0 -1; SMEMBERS b:set; ZRANGE b:sorted 0 -1 WITHSCORES; \
         SMEMBERS b:small; GET b:text",
    )
}

#[track_caller]
fn printed(cluster: &Cluster, arguments: &[&str]) -> String {
    let done = cluster.run(arguments);
    assert_eq!(done.code(), 0, "{}", done.stderr());
    done.stdout()
}

fn load(cluster: &Cluster, flags: &[&str], lines: &str) -> CommandOutput {
    let arguments = [&["load", "-", "--json", "--table"], flags].concat();
    cluster.run_with(&arguments, lines.as_bytes())
}

#[test]
#[ignore = "long"]
fn collections_come_back_whole_after_a_flush_and_over_keys_that_exist() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    fill_each_type(&mut redis);
    let before = contents(&mut redis);
    // A scan has the parts in any order, as the exports of 0.1.1 have.
    let scanned = printed(&cluster, &["scan", "db0", "--json"]);
    let exported = printed(&cluster, &["export", "db0"]);
    for lines in [scanned, exported] {
        for change in ["FLUSHALL", "LPOP a:list 50; DEL b:set; SET b:sorted x"] {
            redis.ask(change);
            let loaded = load(&cluster, &["db0"], &lines).json();
            assert_eq!(loaded["rows"], lines.lines().count());
            assert_eq!(loaded["replaced"], 0);
            assert_eq!(loaded["overwritten"], if change == "FLUSHALL" { 0 } else { 5 });
            await_that("the old parts are gone", || {
                objects(&cluster, "db0") == printed(&cluster, &["export", "db0"]).lines().count()
            });
            assert_eq!(cluster.json(&["resp", "check"])["collections"], 5);
            assert_eq!(contents(&mut redis), before);
            let left: u32 = redis.ask("TTL a:hash")[1..].parse().unwrap();
            assert!((4_000..=5_000).contains(&left), "{left}");
        }
    }
    redis.ask("FLUSHALL");
    await_that("all parts are gone", || objects(&cluster, "db0") == 0);
}

#[test]
#[ignore = "long"]
fn a_collection_that_has_expired_since_its_export_is_skipped_with_its_parts() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    fill(&mut redis, "RPUSH brief", "#", 200);
    fill(&mut redis, "RPUSH long", "#", 200);
    redis.ask("EXPIRE brief 1000; EXPIRE long 5000");
    // Moves all deadlines back, as if the file were half an hour old.
    let age = |line: &str| {
        let mut object: Value = line.parse().unwrap();
        if let Some(deadline) = object["expires_at_ms"].as_u64() {
            object["expires_at_ms"] = (deadline - 1_800_000).into();
        }
        format!("{object}\n")
    };
    let lines = Vec::from_iter(printed(&cluster, &["export", "db0"]).lines().map(age));
    let reversed = String::from_iter(lines.iter().rev().cloned());
    for (db, input) in [(1, lines.concat()), (2, reversed)] {
        let table = format!("db{db}");
        let done = load(&cluster, &[&table], &input);
        let half = lines.len() / 2;
        assert_eq!([&done.json()["stored"], &done.json()["expired"]], [half, half]);
        assert_eq!((&*done.stderr(), objects(&cluster, &table)), ("", half));
        assert_eq!(redis.ask(&format!("SELECT {db}; EXISTS brief; LLEN long")), "+OK; :0; :200");
        let left: u32 = redis.ask("TTL long")[1..].parse().unwrap();
        assert!((3_000..=3_200).contains(&left), "{left}");
    }
}

/// Starts a Redis on the append-only file in a directory.
fn redis_in(directory: &Path, flags: &[&str]) -> (impl Sized, String) {
    let files = ["--appendonly", "yes", "--dir", directory.to_str().unwrap()];
    let (process, address) = redis(&[&files, flags].concat());
    await_that("it has loaded", || connect(&address).ask("PING") == "+PONG");
    (process, address)
}

#[test]
#[ignore = "needs redis-server"]
fn the_files_of_a_redis_are_refused_and_the_advice_brings_their_keys_in() {
    let (cluster, address) = cluster();
    let source = tempfile::tempdir().unwrap();
    let flags = ["--appendfsync", "always", "--aof-timestamp-enabled", "yes"];
    let (_source, source_address) = redis_in(source.path(), &flags);
    connect(&source_address).ask("SET saved 1; SAVE; SET later 2");
    let parts = source.path().join("appendonlydir");
    let dump = fs::read(source.path().join("dump.rdb")).unwrap();
    let log = fs::read(parts.join("appendonly.aof.1.incr.aof")).unwrap();
    let files = fs::read_dir(&parts).unwrap().map(|entry| entry.unwrap().path());
    for path in files.chain([parts.clone()]) {
        let refused = cluster.run(&["load", path.to_str().unwrap(), "--table", "t"]);
        refused.assert_failed(5, "copy all of that instead");
    }
    let mut ours = connect(&address);
    let with_preamble = [&dump[..], &log].concat();
    for (file, values) in [(dump, "[1 nil]"), (log, "[1 2]"), (with_preamble, "[1 2]")] {
        let refused = cluster.run_with(&["load", "-", "--table", "t"], &file);
        refused.assert_failed(5, "as appendonly.aof into an empty directory");
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("appendonly.aof"), file).unwrap();
        let (_redis, copy) = redis_in(directory.path(), &[]);
        cluster.json(&["resp", "copy", &format!("redis://{copy}")]);
        assert_eq!(ours.ask("MGET saved later; FLUSHALL"), format!("{values}; +OK"));
    }
    cluster.run(&["scan", "t"]).assert_failed(5, "there is no table t");
}

#[test]
#[ignore = "slow"]
fn collections_pass_through_other_tables_with_their_versions() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    fill_each_type(&mut redis);
    let before = contents(&mut redis);
    let exported = printed(&cluster, &["export", "db0"]);
    cluster.json(&["table", "create", "copy", "--ordered"]);
    printed(&cluster, &["index", "create", "copy", "field"]);
    load(&cluster, &["copy"], &exported).json();
    // No collector works on this table.
    let once = objects(&cluster, "copy");
    load(&cluster, &["copy"], &exported).json();
    assert_eq!(objects(&cluster, "copy"), once);

    let sorted = printed(&cluster, &["scan", "copy", "--json"]);
    let keeping = ["db3", "--keep-versions"];
    assert_eq!(load(&cluster, &keeping, &sorted).json()["restored"], once);
    assert_eq!(load(&cluster, &keeping, &sorted).json()["already_there"], once);
    let version = |table| cluster.json(&["get", table, "a:list"])["version"].clone();
    assert_eq!(version("db3"), version("copy"));
    redis.ask("SELECT 3");
    assert_eq!(contents(&mut redis), before);
    redis.ask("RPUSH a:list later");
    load(&cluster, &keeping, &sorted).assert_failed(3, "the key a:list has version");
    assert_eq!(redis.ask("LINDEX a:list -1"), "later");

    let some = printed(&cluster, &["export", "copy", "--prefix", "a:"]);
    load(&cluster, &["db4"], &some).json();
    assert_eq!(redis.ask("SELECT 4; DBSIZE; HLEN a:hash"), "+OK; :2; :200");
    let tables = ["resp", "check", "--table", "db4", "--table", "copy"];
    assert_eq!(cluster.json(&tables)["collections"], 7);
    // A scan with a prefix has the keys without their parts.
    let keys = printed(&cluster, &["scan", "copy", "--prefix", "a:", "--json"]);
    assert_eq!(load(&cluster, &["db5"], &keys).code(), 5);
    assert_eq!(objects(&cluster, "db5"), 0);
}

#[test]
#[ignore = "slow"]
fn an_export_beside_steady_transfers_has_their_sum() {
    const ACCOUNTS: usize = 5_000;
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    fill(&mut redis, "HSET accounts", "# 0", ACCOUNTS);
    let has_ended = AtomicBool::new(false);
    let transfer = |first: usize| {
        let mut writer = connect(&address);
        for round in (first..).take_while(|_| !has_ended.load(Relaxed)) {
            let [from, to] = [7, 131].map(|step| round * step % ACCOUNTS);
            writer.ask(&format!(
                "MULTI; HINCRBY accounts {from:0100} -{round}; HINCRBY accounts {to:0100} {round}; EXEC"
            ));
        }
    };
    let [exported, checked] = thread::scope(|scope| {
        for first in [1, 1_000, 2_000] {
            scope.spawn(move || transfer(first));
        }
        let commands = [["export", "db0"], ["resp", "check"]];
        let done = commands.map(|words| cluster.run(&[words[0], words[1], "--deadline", "1min"]));
        has_ended.store(true, Relaxed);
        done
    });
    assert_eq!(checked.code(), 0, "{checked:?}");
    assert_eq!(exported.code(), 0, "{}", exported.stderr());
    load(&cluster, &["db1"], &exported.stdout()).json();
    redis.ask("SELECT 1");
    let values = redis.call(&["HVALS", "accounts"]).2;
    let values = Vec::from_iter(values.iter().map(|item| item.1.parse::<i64>().unwrap()));
    assert_eq!((values.len(), values.iter().sum()), (ACCOUNTS, 0));
    assert!(values.iter().any(|value| *value != 0));
}

#[test]
fn a_load_names_a_torn_collection_and_stores_it_only_when_asked() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    fill(&mut redis, "HSET torn", "# 0", 200);
    fill(&mut redis, "RPUSH whole", "#", 200);
    let is_root = |line: &&str| line.contains(r#""key":"torn""#);
    let earlier = printed(&cluster, &["scan", "db0", "--json"]);
    redis.ask(&format!("HINCRBY torn {:0100} 1", 7));
    let later = printed(&cluster, &["scan", "db0", "--json"]);
    let root = earlier.lines().filter(is_root);
    let lines = root.chain(later.lines().filter(|line| !is_root(line)));
    let lines = String::from_iter(lines.map(|line| format!("{line}\n")));
    redis.ask("SELECT 1; SET torn untouched");

    let done = load(&cluster, &["db1"], &lines);
    assert_eq!(done.code(), 5, "{done:?}");
    for words in ["line 1: the collection of key torn is torn", "--salvage"] {
        assert!(done.stderr().contains(words), "{done:?}");
    }
    assert_eq!(redis.ask("GET torn; LLEN whole"), "untouched; :200");

    let done = load(&cluster, &["db1", "--salvage"], &lines);
    assert_eq!(done.code(), 0, "{done:?}");
    assert!(done.stderr().contains(r#""warning":"torn""#), "{done:?}");
    assert_eq!(redis.call(&["HVALS", "torn"]).2.len(), 200);
}

#[test]
#[ignore = "long"]
fn a_check_names_what_is_gone_and_a_repair_keeps_the_rest() {
    let (cluster, address) = cluster();
    fill(&mut connect(&address), "RPUSH list", "#", 160);
    // A load gives the list parts that the front has never cached.
    let exported = printed(&cluster, &["export", "db0"]);
    load(&cluster, &["db2"], &exported).json();
    let client = BlockingClient::connect(cluster.coordinators.split(',')).unwrap();
    let table = client.open_table("db2").unwrap();
    let root = CollectionRoot::read(&table.read("list").unwrap().unwrap().value).unwrap();
    table.remove(part_key(root.id(), 2)).unwrap();
    let mut redis = connect(&address);
    redis.refuses("SELECT 2; LRANGE list 0 -1", "`ramkeep resp check --repair`");
    let export = cluster.run(&["export", "db2"]);
    export.assert_failed(5, "the collection of key list is damaged");

    let lines = |done: &CommandOutput| -> Vec<Value> {
        done.stdout().lines().map(|line| line.parse().unwrap()).collect()
    };
    let report = |state: &str, repaired: u8| {
        let finding = json!({
            "table": "db2", "key": "list", "state": state, "type": "list",
            "elements": 160, "kept": 144, "uncertain": 0, "lost": 16, "gaps": [[16, 31]],
        });
        let totals = json!({
            "collections": 2, "unbalanced": 0, "damaged": 1, "repaired": repaired, "lost": 16,
            "in_pieces": 0, "joined": 0,
        });
        vec![finding, totals]
    };
    let checked = cluster.run(&["resp", "check", "--json"]);
    assert_eq!((checked.code(), lines(&checked)), (5, report("damaged", 0)));
    let repaired = cluster.run(&["resp", "check", "--json", "--repair"]);
    assert_eq!((repaired.code(), lines(&repaired)), (0, report("repaired", 1)));
    let list = redis.call(&["LRANGE", "list", "0", "-1"]).2;
    let numbers = list.iter().map(|item| item.1.parse::<usize>().unwrap());
    assert!(numbers.eq((0..16).chain(32..160)));
    assert_eq!(cluster.json(&["resp", "check"])["damaged"], 0);
    let missing = cluster.run(&["resp", "check", "--table", "nope"]);
    missing.assert_failed(5, "there is no table nope");
}

#[test]
#[ignore = "long"]
fn a_snapshot_comes_back_whole_beside_the_collector_of_a_flush() {
    let (cluster, address) = cluster();
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().to_str().unwrap();
    let mut redis = connect(&address);
    fill_each_type(&mut redis);
    let before = contents(&mut redis);
    let sound = objects(&cluster, "db0");
    cluster.json(&["snapshot", "create", place]);
    for tables in [&["--table", "db0"][..], &[]] {
        redis.ask("FLUSHALL");
        printed(&cluster, &[&["snapshot", "restore", place, "--replace"], tables].concat());
        // Once the parts of this one are gone, the collector has been through the new table.
        fill(&mut redis, "RPUSH removed", "#", 200);
        redis.ask("DEL removed");
        await_that("the collector has run", || objects(&cluster, "db0") <= sound);
        assert_eq!(cluster.json(&["resp", "check"])["collections"], 5);
        assert_eq!(contents(&mut redis), before);
    }
}
