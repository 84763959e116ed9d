//! What makes commits cheap: tables that are together, cached keys, and strings in pieces.

use std::collections::BTreeSet;

use super::support::{cluster, connect, front, objects};
use crate::harness::{Cluster, await_that};

fn masters_in_use(cluster: &Cluster) -> usize {
    let status = cluster.json(&["status"]);
    let tablets = status["tablets"].as_array().unwrap();
    BTreeSet::from_iter(tablets.iter().map(|tablet| tablet["owner"].as_u64().unwrap())).len()
}

#[test]
#[ignore = "long"]
fn new_databases_share_a_master_and_an_operator_gathers_an_old_one() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    redis.ask("MSET a 1 b 2; SELECT 1; MSET a 1 b 2");
    assert_eq!(masters_in_use(&cluster), 1);
    cluster.create_spread_table("db2");
    redis.ask("SELECT 2; MSET a 1 b 2 c 3");
    assert_eq!(masters_in_use(&cluster), 3);
    cluster.json(&["table", "together", "db2"]);
    await_that("the table is gathered", || masters_in_use(&cluster) == 1);
    assert_eq!(redis.ask("MGET a b c"), "[1 2 3]");
    cluster.json(&["table", "spread", "db1"]);
    let together = ["db0", "db1", "db2"].map(|name| cluster.listed_table(name)["together"].clone());
    assert_eq!(together, [true, false, true]);
    assert_eq!(cluster.owners_of("db0").len(), 1);
    assert_eq!(cluster.owners_of("db0"), cluster.owners_of("db2"));
}

#[test]
#[ignore = "long"]
fn a_cache_without_a_quota_is_not_kept_together() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    redis.ask("SET a 1; SELECT 1; SET a 1");
    cluster.json(&["table", "quota", "db1", "1MiB"]);
    assert_eq!(redis.ask("CONFIG SET maxmemory-policy allkeys-lru"), "+OK");
    for cache in ["db0", "db2"] {
        await_that("the cache is spread", || cluster.listed_table(cache)["placement"] == "spread");
    }
    let listed = cluster.json(&["table", "list"]);
    let placement = |name: &str| {
        let mut tables = listed["tables"].as_array().unwrap().iter();
        let table = tables.find(|table| table["name"] == name).unwrap();
        (table["together"].as_bool().unwrap(), table["tablets"].as_u64().unwrap())
    };
    assert_eq!(["db0", "db1", "db2"].map(placement), [(false, 3), (true, 1), (false, 3)]);
}

#[test]
fn no_reply_comes_from_a_key_that_another_front_has_changed() {
    let (cluster, address) = cluster();
    let fast = front(&cluster, &["--fast-commits"]);
    let [mut first, mut second] = [&address, &fast.member.address].map(|address| connect(address));
    for (cached, change, command, reply) in [
        ("SADD a 1; SADD a 2", "SREM a 1", "SADD a 1", ":1"),
        ("RPUSH b 1; LPOP b", "RPUSH b 2", "LPOP b", "2"),
        ("SADD c 1; SADD c 2", "DEL c", "RPUSH c 1", ":1"),
        ("HSET d f 1; HSET d f 2", "HSET d f 5", "HINCRBY d f 1", ":6"),
    ] {
        cached.split("; ").for_each(|command| drop(first.ask(command)));
        second.ask(change);
        assert_eq!(first.ask(command), reply, "{command}");
        std::mem::swap(&mut first, &mut second);
    }
}

#[test]
#[ignore = "long"]
fn a_patched_string_gets_pieces_only_on_request() {
    let (cluster, address) = cluster();
    let pieces = front(&cluster, &["--string-pieces"]);
    let text = "x".repeat(100_000);
    for (address, is_whole) in [(&address, true), (&pieces.member.address, false)] {
        let mut redis = connect(address);
        redis.ask(&format!("SET a {text} EX 1000; APPEND a y; SETRANGE a 0 z"));
        assert_eq!(redis.ask("GET a; PERSIST a"), format!("z{}y; :1", &text[1..]));
        assert_eq!(objects(&cluster, "db0") == 1, is_whole);
    }
    let mut redis = connect(&address);
    let patched = redis.ask("GET a");
    let exported = cluster.run(&["export", "db0"]).stdout();
    assert_eq!(redis.ask("COPY a b; MOVE a 1"), ":1; :1");
    cluster.run_with(&["load", "-", "--json", "--table", "db0"], exported.as_bytes()).json();
    assert!(
        redis.ask("MGET a b; SELECT 1; GET a") == format!("[{patched} {patched}]; +OK; {patched}")
    );
}
