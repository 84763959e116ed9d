//! Times to live of hash fields.

use std::time::Duration;

use super::support::{Connection, cluster, connect, front, objects};
use crate::harness::await_that;

/// Fills the hash `h`, and returns the arguments that name all its fields.
fn fill(redis: &mut Connection, count: usize) -> String {
    let fields = Vec::from_iter((0..count).map(|at| format!("f{at}")));
    let pairs = String::from_iter(fields.iter().map(|field| format!(" {field} 1")));
    assert_eq!(redis.ask(&format!("HSET h{pairs}")), format!(":{count}"));
    format!("FIELDS {count} {}", fields.join(" "))
}

#[test]
#[ignore = "long"]
fn fields_expire_in_small_and_large_hashes_and_the_key_with_the_last() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    for count in [4, 1_000] {
        let all = fill(&mut redis, count);
        for (commands, replies) in [
            ("HEXPIREAT h 4000000000 FIELDS 3 f0 f1 no", "[:1 :1 :-2]"),
            ("HEXPIRE h 9 GT FIELDS 2 f0 f2; HEXPIRE h 9 NX FIELDS 1 f0", "[:0 :0]; [:0]"),
            (
                "HINCRBY h f0 1; HSET h f1 1; HEXPIRETIME h FIELDS 2 f0 f1",
                ":2; :0; [:4000000000 :-1]",
            ),
            ("HEXPIRE h 9 FIELDS 1 f0 NX; HSETEX h FIELDS 1 f0 9 FNX EX 9", "[:0]; :0"),
            ("HGETEX h PERSIST FIELDS 1 f0; HTTL h FIELDS 1 f0", "[2]; [:-1]"),
            ("HEXPIRE h 0 FIELDS 1 f3; HSETEX h FNX EX 999 FIELDS 1 f3 x", "[:2]; :1"),
            ("HGETDEL h FIELDS 2 f3 f3; HPEXPIRE h 50 FIELDS 1 f2; TTL h", "[x nil]; [:1]; :-1"),
        ] {
            assert_eq!(redis.ask(commands), replies, "{commands}");
        }
        redis.refuses("HEXPIRE h 1 FIELDS 2 f0", "numfields");
        redis.refuses("HEXPIRE h 1 NX XX FIELDS 1 f0", "'XX'");
        await_that("the field expires", || redis.ask("HEXISTS h f2") == ":0");
        assert_eq!(redis.ask("HLEN h"), format!(":{}", count - 2));
        assert_eq!(redis.call(&["HKEYS", "h"]).2.len(), count - 2);
        redis.ask(&format!("HPEXPIRE h 500 {all}"));
        await_that("nothing is left of the hash", || objects(&cluster, "db0") == 0);
    }
}

#[test]
#[ignore = "long"]
fn the_times_survive_a_rename_a_copy_an_export_and_a_check() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    for count in [4, 1_000] {
        let all = fill(&mut redis, count);
        redis.ask(&format!("HEXPIREAT h 4000000000 {all}; RENAME h a; COPY a b; EXPIRE b 5000"));
        let exported = cluster.run(&["export", "db0"]).stdout();
        redis.ask("FLUSHALL");
        cluster.run_with(&["load", "-", "--json", "--table", "db0"], exported.as_bytes()).json();
        assert_eq!(cluster.json(&["resp", "check"])["collections"], 2);
        for key in ["a", "b"] {
            let replies = redis.ask(&format!("HLEN {key}; HEXPIRETIME {key} FIELDS 1 f3"));
            assert_eq!(replies, format!(":{count}; [:4000000000]"));
        }
        assert_eq!(redis.ask("TTL a; PERSIST b; TTL b; DEL a b"), ":-1; :1; :-1; :2");
    }
}

#[test]
#[ignore = "long"]
fn a_hash_whose_deadline_passes_between_export_and_load_is_gone() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    redis.ask("HSETEX a EX 9000 FIELDS 1 f 1; PEXPIRE a 4000; HSETEX b PX 4000 FIELDS 1 f 1");
    let exported = cluster.run(&["export", "db0"]).stdout();
    assert_eq!(exported.lines().count(), 2);
    await_that("both expire", || objects(&cluster, "db0") == 0);
    cluster.run_with(&["load", "-", "--json", "--table", "db0"], exported.as_bytes()).json();
    assert_eq!(redis.ask("HSET a g 2; HGETALL a; TTL a"), ":1; [g 2]; :-1");
    assert_eq!(redis.ask("SET b 1 NX"), "+OK");
}

#[test]
#[ignore = "slow"]
fn a_volatile_policy_spares_a_hash_of_which_only_the_fields_expire() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    redis
        .ask("HSETEX kept EX 9000 FIELDS 1 f 1; HSETEX goes EX 9000 FIELDS 1 f 1; EXPIRE goes 999");
    redis.ask("CONFIG SET maxmemory-policy volatile-lru");
    cluster.json(&["table", "quota", "db0", "100KiB"]);
    for key in 0..1_000 {
        assert_eq!(redis.ask(&format!("SET k{key} {key:01000} EX 9000")), "+OK");
    }
    assert_eq!(redis.ask("EXISTS kept; EXISTS goes"), ":1; :0");
}

#[test]
#[ignore = "slow"]
fn long_overdue_values_leave_a_hash_writable_in_little_work_memory() {
    let (cluster, _) = cluster();
    let small = front(&cluster, &["--work-memory", "128MiB"]);
    let mut redis = connect(&small.member.address);
    let value = "x".repeat(1_500_000);
    let fields = Vec::from_iter((0..24).map(|at| format!("f{at}")));
    for field in &fields {
        assert_eq!(redis.ask(&format!("HSET h {field} {value}")), ":1");
    }
    redis.ask("HSET h kept 1");
    for field in &fields {
        assert_eq!(redis.ask(&format!("HPEXPIRE h 3000 FIELDS 1 {field}")), "[:1]");
    }
    await_that("the fields expire", || redis.ask("HLEN h") == ":1");
    for _ in &fields {
        assert!(redis.ask("HINCRBY h kept 1").starts_with(':'));
    }
    assert_eq!(redis.ask("HGETALL h"), "[kept 25]");
    await_that("their pieces are gone", || objects(&cluster, "db0") == 1);
}

#[test]
#[ignore = "long"]
fn watch_sees_a_field_expire_but_not_one_that_has_expired_unread() {
    let (_cluster, address) = cluster();
    let mut redis = connect(&address);
    for count in [4, 1_000] {
        fill(&mut redis, count);
        // Without a pause, a front has usually not removed the field yet.
        for pause in [0, 500] {
            assert_eq!(redis.ask("HSETEX h PX 500 FIELDS 1 a 1; WATCH h"), ":1; +OK");
            let was_watched = redis.ask("HEXISTS h a") == ":1";
            await_that("the field expires", || redis.ask("HEXISTS h a") == ":0");
            std::thread::sleep(Duration::from_millis(pause));
            let replies = redis.ask("MULTI; SET x 1; EXEC");
            assert!(!was_watched || replies == "+OK; +QUEUED; nil", "{replies}");
        }
        // Another key tells the time. A read of the hash would record the expiry, and leave the field
        // to the removal in the background, which fails a `WATCH` if it comes before the `EXEC`.
        assert_eq!(redis.ask("HSETEX h PX 1 FIELDS 1 a 1; SET later 1 PX 5"), ":1; +OK");
        await_that("the field expires", || redis.ask("EXISTS later") == ":0");
        assert_eq!(redis.ask("WATCH h; HGET h a"), "+OK; nil");
        assert_eq!(redis.ask("MULTI; DEL h; EXEC"), "+OK; +QUEUED; [:1]");
    }
}

#[test]
fn a_slow_script_does_not_bring_back_a_field_that_another_client_has_missed() {
    let (cluster, address) = cluster();
    let other = front(&cluster, &[]);
    let mut reader = connect(&other.member.address);
    let mut redis = connect(&address);
    assert_eq!(reader.ask("HSET h kept 1; HSETEX h PX 300 FIELDS 1 a 1"), ":1; :1");
    let script = "local function now() local t = redis.call('TIME') return t[1] + t[2] / 1e6 end \
        local value = redis.call('HGET', 'h', 'a') \
        local began = now() while value and now() < began + 0.8 do end \
        return redis.call('HEXPIRE', 'h', 100, 'FIELDS', 1, 'a')";
    std::thread::scope(|scope| {
        let renewal = scope.spawn(|| redis.eval(script));
        await_that("the field expires", || reader.ask("HGET h a") == "nil");
        assert_eq!(renewal.join().unwrap(), "[:-2]");
    });
    assert_eq!(reader.ask("HGETALL h"), "[kept 1]");
}

#[test]
#[ignore = "long"]
fn the_room_of_expired_fields_returns_to_a_full_quota_after_a_crash_too() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    let all = fill(&mut redis, 2_000);
    redis.ask("HSET h kept 1");
    redis.ask(&format!("HPEXPIRE h 2000 {all}"));
    cluster.json(&["table", "quota", "db0", "10KiB"]);
    cluster.of_role("server")[0].kill();
    await_that("the parts are gone", || objects(&cluster, "db0") == 1);
    await_that("there is room", || redis.ask(&format!("SET k {:01000}", 0)) == "+OK");
    assert_eq!(redis.ask("HGETALL h"), "[kept 1]");
}
