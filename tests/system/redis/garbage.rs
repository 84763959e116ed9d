//! The parts of removed collections go before a write is refused, or a key is evicted.

use super::support::{Connection, cluster, connect, front, info};
use crate::harness::await_that;

/// Fills half of a quota with a list and removes it, again and again, beside strings that must stay. The
/// removals and the pushes go through two fronts in turn.
fn reuse_the_room(policy: &str, strings: usize, pushes: usize) {
    let (cluster, _) = cluster();
    let fronts = [(); 2].map(|()| front(&cluster, &["--deadline", "25s"]));
    let mut clients = fronts.each_ref().map(|front| connect(&front.member.address));
    cluster.create_spread_table("db0");
    cluster.json(&["table", "evict", "db0", policy]);
    cluster.json(&["table", "quota", "db0", "4MiB"]);
    let knows_quota =
        |redis: &mut Connection| redis.ask("CONFIG GET maxmemory").contains("4194304");
    await_that("the fronts know the quota", || clients.iter_mut().all(knows_quota));
    let value = "v".repeat(2_000);
    for key in 0..strings {
        assert_eq!(clients[0].ask(&format!("SET {key} {value}")), "+OK");
    }
    let push = format!("RPUSH list{}", format!(" {value}").repeat(125));
    let removals = ["DEL list", "PEXPIRE list 1", "SET list small; DEL list", "LTRIM list 1 0"];
    for (round, removal) in removals.repeat(2).into_iter().enumerate() {
        let redis = &mut clients[round / 3 % 2];
        for pushed in 1..=pushes {
            assert_eq!(redis.ask(&push), format!(":{}", 125 * pushed), "round {round}");
        }
        redis.ask(removal);
        while redis.ask("EXISTS list") != ":0" {}
    }
    assert_eq!(info(&mut clients[0], "evicted_keys"), 0);
    assert_eq!(clients[0].ask("DBSIZE"), format!(":{strings}"));
}

#[test]
#[ignore = "slow"]
fn garbage_goes_before_a_write_is_refused() {
    reuse_the_room("none", 250, 10);
}

#[test]
#[ignore = "long"]
fn garbage_goes_before_a_front_evicts() {
    reuse_the_room("all", 250, 8);
}

#[test]
#[ignore = "slow"]
fn garbage_goes_before_a_master_evicts() {
    reuse_the_room("all", 1_100, 4);
}

#[test]
#[ignore = "slow"]
fn short_lived_hashes_take_many_times_their_quota() {
    let (cluster, _) = cluster();
    let front = front(&cluster, &["--deadline", "25s"]);
    let mut redis = connect(&front.member.address);
    cluster.create_spread_table("db0");
    cluster.json(&["table", "quota", "db0", "1MiB"]);
    let value = "v".repeat(1_000);
    let write = |key| format!("HSET {key} a {value} b {value} c {value}; PEXPIRE {key} 10");
    for first in (0..1_500).step_by(10) {
        let replies = redis.ask(&Vec::from_iter((first..first + 10).map(write)).join("; "));
        assert_eq!(replies, [":3; :1"; 10].join("; "), "from key {first}");
    }
    await_that("all parts are gone", || info(&mut redis, "used_memory") == 0);
}
