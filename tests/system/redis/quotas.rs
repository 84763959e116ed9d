//! A quota holds for a table as a whole, wherever its data lies.

use std::time::Duration;

use ramkeep_client::blocking::BlockingClient;

use super::support::{Connection, cluster_with_front, connect, info};
use crate::harness::{Cluster, await_that};

/// A cluster whose database 0 is spread over its servers.
fn spread(flags: &str) -> (Cluster, Connection) {
    let (cluster, address) = cluster_with_front(flags);
    cluster.create_spread_table("db0");
    (cluster, connect(&address))
}

fn used(cluster: &Cluster) -> u64 {
    let mut used = None;
    await_that("all masters answer", || {
        used = cluster.json(&["table", "quota", "db0"])["used_bytes"].as_u64();
        used.is_some()
    });
    used.unwrap()
}

/// Writes values of `len` bytes until one is refused. Returns their number.
fn fill(redis: &mut Connection, prefix: &str, len: usize) -> usize {
    let value = "v".repeat(len);
    let is_refused = |at: &usize| {
        let reply = redis.ask(&format!("SET {prefix}{at} {value}"));
        assert!(reply == "+OK" || reply.starts_with("-OOM"), "{reply}");
        reply != "+OK"
    };
    (0..1_000).find(is_refused).expect("the quota refuses nothing")
}

#[test]
#[ignore = "slow"]
fn a_list_on_one_master_is_neither_refused_nor_evicted_below_a_later_quota() {
    for policy in ["none", "all"] {
        let (cluster, mut redis) = spread("--servers 4");
        let push = format!("RPUSH list{}", format!(" {}", "x".repeat(1_000)).repeat(100));
        (0..10).for_each(|_| drop(redis.ask(&push)));
        cluster.json(&["table", "quota", "db0", "3MiB"]);
        cluster.json(&["table", "evict", "db0", policy]);
        for round in 1..=10 {
            assert_eq!(redis.ask(&push), format!(":{}", 1_000 + 100 * round));
            (0..4).for_each(|at| assert_eq!(redis.ask(&format!("SET k{round}-{at} v")), "+OK"));
        }
        assert_eq!(redis.ask("DBSIZE; LLEN list"), ":41; :2000");
        assert_eq!(info(&mut redis, "evicted_keys"), 0);
    }
}

#[test]
#[ignore = "long"]
fn a_few_large_values_fill_a_quota_through_a_move_and_a_takeover() {
    let (cluster, mut redis) = spread("--servers 4 --standby-from 0");
    cluster.json(&["table", "quota", "db0", "1MiB"]);
    assert_eq!(fill(&mut redis, "a", 300_000), 3);
    cluster.json(&["drain", "1"]);
    assert_eq!(fill(&mut redis, "b", 100_000), 1);
    cluster.json(&["undrain", "1"]);
    cluster.of_role("server")[1].kill();
    assert_eq!(redis.ask("DEL a0 a1 a2 b0"), ":4");
    assert_eq!(fill(&mut redis, "c", 500_000), 2);
    assert!(used(&cluster) <= 1 << 20);
}

#[test]
fn masters_divide_a_quota_without_the_coordinators() {
    let (cluster, mut redis) = spread("--servers 4");
    cluster.json(&["table", "quota", "db0", "1MiB"]);
    let keys = String::from_iter((0..40).map(|at| format!("SET k{at} v; ")));
    assert!(!redis.ask(&format!("{keys}PING")).contains('-'));
    cluster.of_role("coordinator")[0].kill();
    assert_eq!(fill(&mut redis, "a", 300_000), 3);
}

#[test]
fn a_front_needs_no_coordinator_after_a_quota_has_changed() {
    let (cluster, mut redis) = spread("--servers 3");
    assert_eq!(redis.ask("SET k v; SELECT 1; SET k w"), "+OK; +OK; +OK");
    cluster.json(&["table", "quota", "db1", "1MiB"]);
    await_that("the front knows the quota", || {
        redis.ask("CONFIG GET maxmemory").contains("1048576")
    });
    cluster.of_role("coordinator")[0].kill();
    assert_eq!(redis.ask("SELECT 0; GET k"), "+OK; v");
}

#[test]
#[ignore = "long"]
fn a_cache_of_a_few_large_values_takes_every_write() {
    let (cluster, mut redis) = spread("--servers 4");
    cluster.json(&["table", "quota", "db0", "1MiB"]);
    cluster.json(&["table", "evict", "db0", "all"]);
    let value = "v".repeat(300_000);
    let mut sizes = Vec::from_iter((0..20).map(|at| {
        assert_eq!(redis.ask(&format!("SET k{at} {value}; EXISTS k{at}")), "+OK; :1");
        redis.ask("DBSIZE")[1..].parse::<u8>().unwrap()
    }));
    // A write evicts its own size, which takes two keys if theirs are shorter. If the master that it has asked to evict
    // is slow, it asks another one too. So only most writes leave two or three keys.
    sizes.sort_unstable();
    assert!(sizes[5] >= 2 && sizes[19] <= 3, "{sizes:?}");
}

#[test]
#[ignore = "slow"]
fn a_spread_cache_keeps_the_key_that_was_just_written() {
    let (cluster, mut redis) = spread("--servers 4 --replicas 0");
    cluster.json(&["table", "quota", "db0", "400KiB"]);
    cluster.json(&["table", "evict", "db0", "all"]);
    let mut random = fastrand::Rng::with_seed(1);
    for at in 0..250 {
        let value = "v".repeat(random.usize(30_000..90_000));
        assert_eq!(redis.ask(&format!("SET k{at} {value}")), "+OK");
        assert_eq!(redis.ask(&format!("EXISTS k{at}")), ":1", "{at}");
    }
}

#[test]
#[ignore = "long"]
fn a_cache_does_not_evict_the_roster_of_a_group() {
    let (cluster, mut redis) = spread("--servers 3");
    cluster.json(&["table", "quota", "db0", "100KiB"]);
    cluster.json(&["table", "evict", "db0", "all"]);
    let table = BlockingClient::connect(&cluster.addresses).unwrap().open_table("db0").unwrap();
    let member = table.group("g").join("v", Duration::from_secs(600)).unwrap();
    let own_key = [&b"g\0member"[..], &member.id().to_be_bytes()].concat();
    for at in 0..300 {
        assert_eq!(redis.ask(&format!("SET k{at} {}", "v".repeat(1_000))), "+OK");
        // This keeps the key in use, as frequent renewals would.
        table.read(&own_key).unwrap();
    }
    assert!(info(&mut redis, "evicted_keys") > 100 && member.is_held());
    assert_eq!(table.group("g").members().unwrap().len(), 1);
}
