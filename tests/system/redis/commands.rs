//! Strings, keys and `MULTI`, beside the native client and across two fronts.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use super::support::{cluster, connect, front, objects, shared_cluster};
use crate::harness::await_that;

#[test]
fn strings_and_counters_are_the_objects_of_the_native_client() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    assert_eq!(
        redis.ask("SET a hello EX 100; INCRBY n 5; SELECT 3; SET a three"),
        "+OK; :5; +OK; +OK"
    );
    assert_eq!(cluster.run(&["get", "db0", "a"]).stdout().trim(), "hello");
    assert_eq!(cluster.run(&["get", "db3", "a"]).stdout().trim(), "three");
    assert_eq!(cluster.run(&["incr", "db0", "n", "2"]).stdout().trim(), "7");
    cluster.json(&["put", "db0", "b", "41", "--ttl", "1h"]);
    assert_eq!(
        redis.ask("SELECT 0; GET n; APPEND n 0; INCR b; MGET n c"),
        "+OK; 7; :2; :42; [70 nil]"
    );
    let left = redis.call(&["TTL", "b"]).1.parse::<u32>().unwrap();
    assert!((3_500..=3_600).contains(&left), "{left}");
    assert_eq!(redis.ask("PSETEX soon 50 x"), "+OK");
    await_that("the key expires", || redis.ask("GET soon") == "nil");

    // No string can pose as a collection, and no key as one of its parts.
    redis.ask("RPUSH list x");
    let header = cluster.run(&["get", "db0", "list"]).0.stdout;
    assert!(header.starts_with(b"\xffRKRESP1"), "{header:?}");
    for key in [&b"forged"[..], b"", &header] {
        redis.call(&[b"SET", key, &header]);
        assert_eq!(redis.call(&[b"TYPE", key]).1, "string");
        assert_eq!(redis.call(&[b"GET", key]).1, header.escape_ascii().to_string());
    }
    assert_eq!(redis.ask("DBSIZE"), ":7");

    cluster.json(&["table", "drop", "db0"]);
    assert_eq!(redis.ask("GET a"), "nil");
    assert_eq!(redis.ask("RPUSH list y; LLEN list"), ":1; :1");
}

#[test]
fn watch_notices_every_change_through_another_front() {
    let (cluster, address) = cluster();
    let other = front(&cluster, &[]);
    let mut one = connect(&address);
    let mut two = connect(&other.member.address);
    let exec = "MULTI; INCR done; EXEC";
    for change in [
        "SET k 1; DEL k",
        "SET k 1",
        "SET k 1",
        "EXPIRE k 100",
        "DEL k",
        "HSET k a b",
        "HSET k a c",
        "FLUSHDB",
    ] {
        one.ask("WATCH k");
        change.split("; ").for_each(|command| drop(two.ask(command)));
        assert_eq!(one.ask(exec), "+OK; +QUEUED; nil", "{change}");
    }
    assert_eq!(one.ask("WATCH k; GET k; UNWATCH; WATCH k"), "+OK; nil; +OK; +OK");
    two.ask("GET k; DEL k");
    assert_eq!(one.ask(exec), "+OK; +QUEUED; [:1]");
    one.refuses("MULTI; INCR done; GEOPOS k a; EXEC", "EXECABORT");
    one.refuses("WATCH k; SET k 1; MULTI; INCR done; EXEC now", "EXECABORT");
    assert_eq!(one.ask("MULTI; GET done; EXEC"), "+OK; +QUEUED; [1]");
    let replies = one.ask(
        "MULTI; INCR done; LPUSH done x; SELECT 1; SET done 9; CLIENT SETNAME me; EXEC; GET done",
    );
    assert!(
        replies.contains("[:2 -WRONGTYPE") && replies.ends_with("+OK +OK +OK]; 9"),
        "{replies}"
    );
}

#[test]
#[ignore = "long"]
fn no_client_sees_half_a_command_or_a_pipeline_out_of_order() {
    let (cluster, address) = cluster();
    let other = front(&cluster, &[]);
    let keys = Vec::from_iter((0..6).map(|at| format!("k{at}")));
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut writer = connect(&address);
            for round in 1..=150 {
                // Short pipelines run one by one, and long ones as a transaction.
                let sets = keys.iter().map(|key| format!("SET {key} {round}"));
                Vec::from_iter(sets)
                    .chunks(2 + round % 5)
                    .for_each(|some| drop(writer.ask(&some.join("; "))));
                writer.ask(&format!("MSET x {round} y {round} z {round}"));
            }
            is_over.store(true, Relaxed);
        });
        let mut reader = connect(&other.member.address);
        let mut looks = 0;
        while !is_over.load(Relaxed) || looks < 10 {
            let gets = Vec::from_iter(
                keys.iter().rev().take(2 + looks % 5).map(|key| format!("GET {key}")),
            );
            let seen = Vec::from_iter(
                reader.ask(&gets.join("; ")).split("; ").map(|value| value.parse().unwrap_or(0)),
            );
            assert!(seen.is_sorted(), "{seen:?}");
            let all = reader.call(&["MGET", "x", "y", "z"]).2;
            assert!(all.iter().all(|value| *value == all[0]), "{all:?}");
            looks += 1;
        }
    });
}

#[test]
fn an_unordered_pipeline_keeps_the_order_of_its_replies_and_of_each_key() {
    let (cluster, _) = cluster();
    let unordered = front(&cluster, &["--unordered-pipelines"]);
    let mut redis = connect(&unordered.member.address);
    let replies = redis.ask("SET a 1; SET b x; INCR c; INCR a; INCR b; GET c; SET d 1 XX; DEL a; GET a; RPUSH l x; GET l; GET b");
    let expected = "+OK; +OK; :1; :2; -ERR value is not an integer or out of range; 1; nil; :1; nil; :1; -WRONGTYPE";
    assert!(replies.starts_with(expected) && replies.ends_with("; x"), "{replies}");
}

#[test]
#[ignore = "slow"]
fn a_scan_brings_each_key_once_in_pages_of_its_count() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    let value = "v".repeat(300);
    for first in (0..5_000).step_by(500) {
        redis.ask(&format!(
            "MSET{}",
            String::from_iter((first..first + 500).map(|at| format!(" key{at} {value}")))
        ));
    }
    redis.ask(&format!(
        "SADD keyset {value}a {value}b {value}c {value}d {value}e {value}f {value}g {value}h"
    ));
    let mut scan = |options: &str| {
        let mut cursor = "0".to_owned();
        let mut keys = Vec::new();
        let mut steps = 0;
        while steps == 0 || cursor != "0" {
            let mut reply = redis
                .call(&Vec::from_iter(
                    ["SCAN", &cursor].into_iter().chain(options.split_whitespace()),
                ))
                .2;
            keys.extend(reply.pop().unwrap().2);
            cursor = reply.pop().unwrap().1;
            steps += 1;
            assert!(cursor.parse::<u64>().unwrap() < 1 << 53);
        }
        assert!(steps > 1 && BTreeSet::from_iter(&keys).len() == keys.len());
        keys.len()
    };
    assert_eq!([scan(""), scan("MATCH key4?"), scan("TYPE set")], [5_001, 10, 1]);
    assert_eq!(redis.call(&["SCAN", "0", "COUNT", "100"]).2[1].2.len(), 100);
    assert_eq!(redis.ask("DBSIZE; FLUSHALL; DBSIZE; RANDOMKEY"), ":5001; +OK; :0; nil");
    await_that("the parts of the set are gone", || objects(&cluster, "db0") == 0);
}

#[test]
fn a_command_that_cannot_run_fails_alone() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    redis.ask("SET small 1");
    cluster.json(&["table", "quota", "db0", "100KiB"]);
    let replies = redis.ask(&format!(
        "INCR small; RPUSH list a; SET large {}; INCR small; LLEN list",
        "x".repeat(200_000)
    ));
    assert!(
        replies.starts_with(":2; :1; -OOM the table would exceed its quota")
            && replies.ends_with("; :3; :1"),
        "{replies}"
    );
    redis.refuses(
        &format!("SET large {}", "x".repeat((16 << 20) + 1)),
        "maximum allowed size (16777216 bytes)",
    );
    redis.refuses("GEOPOS places a", "Ramkeep does not support geospatial");
    assert_eq!(redis.ask("WAIT 5 0"), ":2");
}

#[test]
fn a_setting_is_refused_if_its_effect_would_be_missing() {
    let (_cluster, address) = shared_cluster();
    let mut redis = connect(&address);
    for setting in [
        "requirepass secret",
        "proto-max-bulk-len 1048576",
        "stream-node-max-entries 10",
        "hash-max-anything 1",
        "hash-max-listpack-entries many",
        "timeout 60",
    ] {
        let (name, _) = setting.split_once(' ').unwrap();
        redis.refuses(&format!("CONFIG SET {setting}"), &format!("cannot change '{name}'"));
    }
    let harmless = "CONFIG SET timeout 0 proto-max-bulk-len 67108864 list-max-listpack-size -2";
    assert_eq!(redis.ask(harmless), "+OK");
    assert_eq!(redis.ask("CONFIG SET hash-max-listpack-value 1kb"), "+OK");
}
