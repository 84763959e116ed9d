//! What tools see: `INFO`, `CLIENT` and `MEMORY USAGE`.

use super::support::{cluster, connect, encode, front, info};
use crate::harness::await_that;

#[test]
fn info_counts_the_keys_of_all_fronts_and_no_parts() {
    let (cluster, address) = cluster();
    let other = front(&cluster, &[]);
    let mut redis = connect(&address);
    let list = format!(" {}", "x".repeat(1_000)).repeat(100);
    redis.ask(&format!(
        "SELECT 5; SET a 1; SELECT 0; RPUSH list{list}; SETEX b 1000 1; PSETEX c 1 1"
    ));
    await_that("a key expires", || redis.ask("GET c") == "nil");
    let mut tool = connect(&other.member.address);
    await_that("another front shows the keys", || {
        let text = tool.ask("INFO keyspace");
        text.contains("db0:keys=2,expires=1,") && text.contains("db5:keys=1,expires=0,")
    });
    assert!((100_000..120_000).contains(&info(&mut tool, "used_memory")));
    assert_eq!(info(&mut tool, "expired_keys"), 1);
    let usage = tool.call(&["MEMORY", "USAGE", "list"]).1.parse().unwrap();
    assert!((90_000..130_000).contains(&usage), "{usage}");
    assert_eq!(tool.ask("MEMORY USAGE none"), "nil");

    redis.ask("CONFIG RESETSTAT; GET b; MGET b c d; LLEN list; INCR list");
    assert_eq!(["keyspace_hits", "keyspace_misses"].map(|name| info(&mut redis, name)), [3, 2]);
    let text = redis.ask("INFO everything");
    assert!(text.contains("cmdstat_get:calls=1,") && text.contains("errorstat_WRONGTYPE:count=1"));
    cluster.json(&["table", "drop", "db5"]);
    await_that("a dropped table is not shown", || !tool.ask("INFO").contains("db5"));
}

#[test]
fn clients_are_listed_and_killed() {
    let (_cluster, address) = cluster();
    let mut redis = connect(&address);
    let mut other = connect(&address);
    let id = other.call(&["CLIENT", "ID"]).1;
    other.ask("CLIENT SETNAME worker; SELECT 3; MULTI; SET a 1");
    let line = redis.ask(&format!("CLIENT LIST ID {id}"));
    for field in ["name=worker", "db=3", "multi=1", "flags=x", "cmd=set"] {
        assert!(line.contains(field), "{line}");
    }
    assert_eq!(redis.ask("CLIENT LIST").matches("laddr=").count(), 2);
    redis.refuses("CLIENT KILL 127.0.0.1:1", "No such client");
    assert_eq!(redis.ask("CLIENT KILL USER nobody; CLIENT KILL TYPE normal"), ":0; :1");
    assert_eq!((other.receive(), info(&mut redis, "connected_clients")), (None, 1));
    assert_eq!(redis.ask("CLIENT KILL USER default SKIPME no"), ":1");
    assert_eq!(redis.receive(), None);
}

#[test]
fn replies_can_be_skipped_and_turned_off() {
    let (_cluster, address) = cluster();
    let mut redis = connect(&address);
    let increments = encode(&["INCR", "n"]).repeat(4);
    for mode in ["OFF", "ON", "SKIP"] {
        redis.send(&[&encode(&["CLIENT", "REPLY", mode])[..], &increments].concat());
    }
    let replies = Vec::from_iter((0..8).map(|_| redis.receive().unwrap().1));
    assert_eq!(replies.join(" "), "OK 5 6 7 8 10 11 12");
}
