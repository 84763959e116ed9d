//! Tables that evict, beside crashes, collections, indexes and snapshots.

use std::ops::Range;

use super::support::{Connection, cluster, connect, front, info};
use crate::harness::{Cluster, await_that};

/// Runs a command for each number, which stands for `#`. None may fail.
fn write(redis: &mut Connection, command: &str, numbers: Range<usize>) {
    for number in numbers {
        let reply = redis.ask(&command.replace('#', &number.to_string()));
        assert!(!reply.starts_with('-'), "{number}: {reply}");
    }
}

fn keys(redis: &mut Connection) -> Vec<String> {
    redis.call(&["KEYS", "*"]).2.into_iter().map(|key| key.1).collect()
}

#[test]
#[ignore = "slow"]
fn a_cache_takes_three_times_the_memory_and_survives_a_crash_when_it_is_full() {
    let flags = ["--coordinators", "1", "--servers", "3", "--replicas", "1", "--poll", "never"];
    let cluster = Cluster::start_with(32 << 20, &flags);
    let lenient_front = front(&cluster, &["--deadline", "25s"]);
    let mut redis = connect(&lenient_front.member.address);
    assert_eq!(redis.ask("SELECT 1; SET precious 1; SELECT 0; SET first 1"), "+OK; +OK; +OK; +OK");
    cluster.json(&["table", "evict", "db0", "all"]);
    let set = format!("SET # {}", "v".repeat(100_000));
    write(&mut redis, &set, 0..3_000);
    let before = keys(&mut redis);
    assert!((100..1_000).contains(&before.len()), "{}", before.len());
    assert!(info(&mut redis, "evicted_keys") > 2_000);
    cluster.of_role("server")[0].kill();
    assert!(keys(&mut redis).iter().all(|key| before.contains(key)));
    write(&mut redis, &set, 3_000..3_300);
    assert_eq!(redis.ask("SELECT 1; GET precious"), "+OK; 1");
}

#[test]
#[ignore = "slow"]
fn a_full_cache_has_ready_standbys_and_is_whole_again_after_a_takeover() {
    // Three strict servers survive no further crash, so they evict nothing to make room for one.
    let flags =
        ["--coordinators", "1", "--standby-from", "0", "--poll", "never", "--min-replicas=2"];
    let cluster = Cluster::start_with(48 << 20, &flags);
    let lenient_front = front(&cluster, &["--deadline", "25s"]);
    let mut redis = connect(&lenient_front.member.address);
    assert_eq!(redis.ask("CONFIG SET maxmemory-policy allkeys-lru"), "+OK");
    let set = format!("SET # {}", "v".repeat(20_000));
    write(&mut redis, &set, 0..6_000);
    assert!(info(&mut redis, "evicted_keys") > 1_000);
    await_that("all standbys are ready", || {
        let status = cluster.json(&["status"]);
        status["standbys"].as_array().unwrap().iter().all(|standby| standby["state"] == "ready")
    });
    let before = keys(&mut redis).len();
    assert_eq!(cluster.owners_of("db0"), cluster.of_role("server"));
    cluster.of_role("server")[0].kill();
    write(&mut redis, &set, 6_000..6_300);
    cluster.up.until_whole(3).unwrap();
    let after = keys(&mut redis).len();
    assert!(after > before * 7 / 10, "{after} of {before}");
}

#[test]
#[ignore = "slow"]
fn long_values_evict_another_database_and_one_beyond_the_quota_evicts_nothing() {
    let cluster = Cluster::start_with(64 << 20, &["--coordinators", "1", "--poll", "never"]);
    let lenient_front = front(&cluster, &["--deadline", "25s"]);
    let mut redis = connect(&lenient_front.member.address);
    assert_eq!(redis.ask("CONFIG SET maxmemory-policy allkeys-lru"), "+OK");
    write(&mut redis, &format!("SET # {}", "v".repeat(10_000)), 0..7_000);
    assert_eq!(redis.ask("SELECT 1"), "+OK");
    let long = format!("SET # {}", "v".repeat(2 << 20));
    write(&mut redis, &long, 0..60);
    cluster.of_role("server")[0].kill();
    write(&mut redis, &long, 60..64);

    assert_eq!(redis.ask("SELECT 2; SET kept 1"), "+OK; +OK");
    cluster.json(&["table", "quota", "db2", "8MiB"]);
    await_that("the front knows the quota", || {
        redis.ask("CONFIG GET maxmemory").contains("8388608")
    });
    redis.refuses(&format!("SET large {}", "v".repeat(9 << 20)), "OOM");
    redis.refuses("CONFIG SET maxmemory 0", "ramkeep table quota db2");
    assert_eq!(redis.ask("GET kept"), "1");
}

#[test]
#[ignore = "slow"]
fn collections_are_evicted_whole_and_those_in_use_stay() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    redis.refuses("CONFIG SET maxmemory-policy often", "'often' is no maxmemory-policy");
    redis.refuses("CONFIG SET maxmemory 3mb", "ramkeep table quota db0");
    assert_eq!(
        redis.ask("CONFIG SET maxmemory-policy allkeys-lru; CONFIG GET maxmemory-policy"),
        "+OK; [maxmemory-policy allkeys-lru]"
    );
    cluster.json(&["table", "quota", "db0", "3MiB"]);
    let push = format!("RPUSH #{}; LLEN 0", format!(" {}", "x".repeat(1_000)).repeat(30));
    write(&mut redis, &push, 0..400);
    let kept = keys(&mut redis);
    assert!((30..105).contains(&kept.len()) && kept.contains(&"0".to_owned()), "{kept:?}");
    for key in kept {
        let list = redis.call(&["LRANGE", &key, "0", "-1"]);
        assert!(list.0 == '*' && [0, 30].contains(&list.2.len()), "{list}");
    }
    assert_eq!(redis.ask("CONFIG SET maxmemory-policy noeviction"), "+OK");
    await_that("writes are refused", || redis.ask(&push).starts_with("-OOM"));
}

#[test]
#[ignore = "long"]
fn an_index_follows_evictions_and_a_snapshot_keeps_the_policy() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    cluster.create_spread_table("db0");
    cluster.json(&["table", "create", "db0", "--ordered"]);
    cluster.json(&["table", "evict", "db0", "expiring"]);
    cluster.json(&["table", "quota", "db0", "300KiB"]);
    write(&mut redis, "SET lasting# 1", 0..10);
    write(&mut redis, &format!("SETEX # 5000 {}", "v".repeat(3_000)), 0..150);
    await_that("the index has the keys that are left", || {
        let sorted = cluster.run(&["scan", "db0", "--from", "0"]).stdout();
        let count = sorted.lines().count();
        count < 120 && count == keys(&mut redis).len() && sorted.matches("lasting").count() == 10
    });
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().to_str().unwrap();
    cluster.json(&["snapshot", "create", place]);
    cluster.json(&["table", "drop", "db0"]);
    cluster.json(&["snapshot", "restore", place]);
    assert_eq!(cluster.json(&["table", "evict", "db0"])["evict"], "expiring");
}
