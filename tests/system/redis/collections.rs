//! Large collections, and the collector of their parts.

use std::thread;

use serde_json::Value;

use super::support::{Connection, cluster, connect, front, objects};
use crate::harness::{Cluster, await_that};

fn fill(redis: &mut Connection, command: &str, words: impl Fn(usize) -> String) {
    for first in (0..2_000).step_by(500) {
        let reply =
            redis.ask(&format!("{command}{}", String::from_iter((first..first + 500).map(&words))));
        assert!(reply.starts_with(':'), "{reply}");
    }
}

/// The entries of the registry.
fn listed(cluster: &Cluster) -> Vec<Value> {
    let exported = cluster.run(&["export", "resp-collections"]).stdout();
    let entries = exported.lines().filter(|line| !line.contains("swept-"));
    entries.map(|line| line.parse().unwrap()).collect()
}

fn element(at: usize) -> String {
    format!(" element-{at:040}")
}

#[test]
#[ignore = "long"]
fn the_parts_of_a_collection_go_however_its_key_goes() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    fill(&mut redis, "RPUSH kept", element);
    // A sweep beside the collector may list a collection again that has just gone.
    await_that("the sweep is over", || {
        cluster.run(&["get", "resp-collections", "swept-0"]).code() == 0
    });
    let of_kept = objects(&cluster, "db0");
    fill(&mut redis, "SADD removed", element);
    fill(&mut redis, "HSET overwritten", |at| element(at).repeat(2));
    fill(&mut redis, "ZADD expired", |at| format!(" {at}{}", element(at)));
    fill(&mut redis, "RPUSH trimmed", element);
    assert!(objects(&cluster, "db0") > 5 * of_kept && of_kept > 40);
    redis.ask(
        "RENAME kept renamed; DEL removed; SET overwritten x; PEXPIRE expired 1; LTRIM trimmed 0 0",
    );
    // The front that has removed them dies, and another cleans up.
    cluster.of_role("resp")[0].kill();
    let other = front(&cluster, &[]);
    await_that("the parts are gone", || {
        objects(&cluster, "db0") == of_kept + 2 && listed(&cluster).len() == 1
    });
    let all = connect(&other.member.address).call(&["LRANGE", "renamed", "0", "-1"]).2;
    assert!(all.iter().map(|item| format!(" {item}")).eq((0..2_000).map(element)));
}

#[test]
#[ignore = "long"]
fn parts_that_a_load_brings_before_their_key_stay() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    fill(&mut redis, "RPUSH list", element);
    let exported = cluster.run(&["export", "db0"]).stdout();
    let (header, parts): (Vec<_>, Vec<_>) =
        exported.lines().partition(|line| line.contains("\"key\":\"list\""));
    let load = |lines: &[&str]| {
        let done = cluster.run_with(
            &["load", "-", "--format", "jsonl", "--table", "db0"],
            lines.join("\n").as_bytes(),
        );
        assert_eq!(done.code(), 0, "{done:?}");
    };
    cluster.json(&["table", "drop", "db0"]);
    load(&parts);
    let expires = || listed(&cluster).iter().any(|entry| entry["ttl_ms"].is_u64());
    await_that("the collector has looked", expires);
    load(&header);
    await_that("the collector has found the key", || !expires());
    assert_eq!(redis.call(&["LRANGE", "list", "0", "-1"]).2.len(), 2_000);
    redis.ask("DEL list");
    await_that("the parts are gone", || objects(&cluster, "db0") == 0);
}

#[test]
#[ignore = "slow"]
fn a_reader_never_sees_parts_of_different_times() {
    let (cluster, address) = cluster();
    let other = front(&cluster, &[]);
    let mut writer = connect(&address);
    fill(&mut writer, "HSET accounts", |at| format!(" account-{at:030} 0"));
    thread::scope(|scope| {
        let writing = scope.spawn(|| {
            for round in 1..150 {
                let [from, to] = [round * 7 % 2_000, round * 131 % 2_000]
                    .map(|at| format!("accounts account-{at:030}"));
                writer.ask(&format!("MULTI; HINCRBY {from} -{round}; HINCRBY {to} {round}; EXEC"));
            }
        });
        let mut reader = connect(&other.member.address);
        let mut looks = 0;
        while !writing.is_finished() || looks < 3 {
            let all = reader.call(&["HVALS", "accounts"]);
            assert_eq!(
                (all.2.len(), all.2.iter().map(|item| item.1.parse::<i64>().unwrap()).sum::<i64>()),
                (2_000, 0),
                "{}",
                all.1
            );
            looks += 1;
        }
    });
}

#[test]
#[ignore = "long"]
fn a_database_that_is_restored_alone_loses_its_parts_too() {
    let (cluster, address) = cluster();
    let place = tempfile::tempdir().unwrap();
    let mut redis = connect(&address);
    let place = place.path().to_str().unwrap();
    fill(&mut redis, "RPUSH list", element);
    cluster.json(&["snapshot", "create", place]);
    cluster.json(&["snapshot", "restore", place, "--table", "db0", "--as", "db5"]);
    assert_eq!(redis.ask("SELECT 5; LLEN list"), "+OK; :2000");
    let is_marked = |entry: &&Value| entry["value"] != "";
    await_that("the copy is listed", || listed(&cluster).iter().filter(is_marked).count() == 2);
    redis.ask("DEL list");
    await_that("its parts are gone", || objects(&cluster, "db5") == 0);
    assert_eq!(redis.ask("SELECT 0; LINDEX list 1000"), format!("+OK;{}", element(1_000)));
}
