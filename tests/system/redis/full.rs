//! What removes elements, or adds nothing, works with full memory, and above a quota.

use super::support::{Connection, connect, front, info};
use crate::harness::{Cluster, await_that};

/// Elements of each collection.
const COUNT: usize = 600;

fn small_cluster() -> Cluster {
    let flags =
        ["--resp", "--coordinators", "1", "--servers", "2", "--replicas", "1", "--poll", "never"];
    Cluster::start_with(32 << 20, &flags)
}

fn start() -> (Cluster, Connection) {
    let cluster = small_cluster();
    let mut redis = connect(&cluster.of_role("resp")[0].address);
    // Some members are long, so that a removal may put a longer key into a parent.
    let member = |at: usize| format!("{at}{}", ".".repeat(at % 2 * 300));
    for [add, element] in
        [["RPUSH l", " M"], ["HSET h", " M v"], ["SADD s", " M"], ["ZADD z", " # M"]]
    {
        let all = (0..COUNT).map(|at| {
            let scored = element.replace('#', &at.to_string());
            scored.replace('M', &member(at))
        });
        assert_eq!(redis.ask(&format!("{add}{}", String::from_iter(all))), ":600");
    }
    let long = "x".repeat(900_000);
    assert_eq!(redis.ask(&format!("RPUSH pair {long} {long}")), ":2");
    for _ in 0..9 {
        redis.ask(&format!("RPUSH long {}", &long[..700_000]));
    }
    (cluster, redis)
}

/// Writes strings until no server takes another.
fn fill(redis: &mut Connection) {
    let mut written = 0;
    // Garbage can go at any time, and short strings would take minutes to fill its room.
    let mut fills_soon = |len: usize| {
        let value = "v".repeat(len);
        let mut refused = 0;
        (0..400).any(|_| {
            written += 1;
            let reply = redis.call(&["SET", &format!("filler-{written}"), &value]);
            assert!(reply.1 == "OK" || reply.1.starts_with("OOM"), "{reply}");
            refused = if reply.1 == "OK" { 0 } else { refused + 1 };
            refused == 10
        })
    };
    while ![200_000, 5_000, 100].into_iter().all(&mut fills_soon) {}
}

/// Runs all that removes. `exhaust` comes first each time, so that none lives on what another has freed.
fn remove(redis: &mut Connection, exhaust: fn(&mut Connection)) {
    let each = |command: &str| {
        let all = (0..40).step_by(2).map(|at| command.replace('#', &at.to_string()));
        Vec::from_iter(all).join("; ")
    };
    let singles = ["LPOP l", "ZPOPMIN z", "HDEL h #", "SREM s #", "LMOVE l working RIGHT LEFT"];
    let others = [
        "MULTI; RPOP l 5; ZREM z 100; SPOP s 3; RPUSH l x; EXEC",
        "EVAL redis.call('SET','taken',#redis.call('LPOP','l',4)) 0",
        "SMOVE s other 101; LREM l 0 200; LMPOP 1 l LEFT; ZMPOP 1 z MAX",
        "LTRIM l 10 -1; LTRIM l 0 199; ZREMRANGEBYSCORE z 0 50; ZREMRANGEBYRANK z 0 -101",
        "LPOP pair",
        "LTRIM long 0 3",
    ];
    for commands in singles.map(each).into_iter().chain(others.map(str::to_owned)) {
        exhaust(redis);
        let replies = redis.ask(&commands);
        let error = replies.split("; ").find(|reply| reply.starts_with('-'));
        assert_eq!(error, None, "{commands}");
    }
    assert_eq!(
        redis.ask("LLEN l; ZCARD z; HLEN h; LLEN working; LLEN pair; LLEN long; GET taken"),
        ":200; :100; :580; :20; :1; :4; 4"
    );
    assert_eq!(redis.call(&["LPOP", "pair"]).1.len(), 900_000);
    assert_eq!(redis.ask("EXISTS pair"), ":0");

    // A command that grows fails alone, although it shares a transaction with removals.
    exhaust(redis);
    let growing = format!("RPUSH l{}", format!(" {}", "x".repeat(100_000)).repeat(38));
    let replies = redis.ask(&format!("HDEL h 50; HDEL h 52; {growing}; HDEL h 54"));
    assert!(replies.starts_with(":1; :1; -OOM") && replies.ends_with("; :1"), "{replies}");
}

#[test]
#[ignore = "slow"]
fn removals_work_with_full_memory() {
    let (_cluster, mut redis) = start();
    remove(&mut redis, fill);
}

#[test]
#[ignore = "long"]
fn removals_work_above_a_quota() {
    let (cluster, mut redis) = start();
    cluster.json(&["table", "quota", "db0", "30KiB"]);
    await_that("all servers know the quota", || {
        let sets = Vec::from_iter((0..30).map(|at| format!("SET probe-{at} {}", "v".repeat(at))));
        let is_refused = |set: &String| redis.ask(set).starts_with("-OOM");
        let refused = sets.iter().map(is_refused).filter(|is_so| *is_so).count();
        (0..30).for_each(|at| drop(redis.ask(&format!("DEL probe-{at}"))));
        refused == sets.len()
    });
    remove(&mut redis, |_| {});
}

#[test]
#[ignore = "long"]
fn used_memory_nears_maxmemory_before_writes_are_refused() {
    let cluster = small_cluster();
    let mut redis = connect(&cluster.of_role("resp")[0].address);
    let value = "v".repeat(10_000);
    let mut shares = Vec::new();
    for key in 0.. {
        if key % 100 == 0 {
            let [used, limit] = ["used_memory", "maxmemory"].map(|name| info(&mut redis, name));
            shares.push(used as f64 / limit as f64);
        }
        let reply = redis.call(&["SET", &key.to_string(), &value]);
        if reply.1 != "OK" {
            assert!(reply.1.starts_with("OOM"), "{reply}");
            break;
        }
    }
    println!("{shares:.2?}");
    assert!(shares[shares.len() / 2] < 0.7 && shares[shares.len() - 1] > 0.9, "{shares:.2?}");
    assert_eq!(redis.ask("CONFIG GET maxmemory"), "[maxmemory 0]");
}

/// Runs changes that add nothing, through a default front and through one with `--string-pieces`.
fn change_in_place(exhaust: fn(&Cluster, &mut Connection)) {
    let cluster = small_cluster();
    cluster.create_spread_table("db0");
    let with_pieces = front(&cluster, &["--string-pieces"]);
    let addresses = [&cluster.of_role("resp")[0].address, &with_pieces.member.address];
    let mut fronts = addresses.map(|address| connect(address));
    let text = "x".repeat(300_000);
    let short = "s".repeat(5_000);
    let elements = format!(" {}", &text[..1_000]).repeat(200);
    for at in 0..2 {
        fronts[1].ask(&format!("SET whole{at} {text}; SETRANGE long{at} 1500000 x"));
        fronts[1].ask(&format!("RPUSH list{at}{elements}"));
        for key in ["cut", "set", "mset", "renamed"] {
            fronts[1].ask(&format!("SETRANGE {key}{at} 0 {text}"));
        }
    }
    for (at, redis) in fronts.iter_mut().enumerate() {
        for (commands, replies) in [
            ("SETBIT whole# 80007 1; GETRANGE whole# 10000 10000", ":0; y"),
            ("SETRANGE whole# 9 ab; BITFIELD whole# SET u8 0 65", ":300000; [:120]"),
            ("SETBIT cut# 80007 1; SETRANGE cut# 299999 z; SETBIT long# 9 1", ":0; :300000; :0"),
            ("SET set# @; STRLEN set#", "+OK; :5000"),
            ("MSET mset# @ list# @; STRLEN list#", "+OK; :5000"),
            ("GETSET set# s", &short),
            ("RENAME renamed# long#; STRLEN long#", "+OK; :300000"),
            ("SETEX long# 1000 @", "+OK"),
        ] {
            exhaust(&cluster, redis);
            let commands = commands.replace('#', &at.to_string());
            assert_eq!(redis.ask(&commands.replace('@', &short)), replies, "{commands}");
        }
        exhaust(&cluster, redis);
        redis.refuses(&format!("SET cut{at} {}", text.repeat(3)), "OOM");
    }
}

#[test]
#[ignore = "slow"]
fn changes_that_add_nothing_work_with_full_memory() {
    change_in_place(|_, redis| fill(redis));
}

#[test]
#[ignore = "long"]
fn changes_that_add_nothing_work_above_a_quota() {
    change_in_place(|cluster, _| drop(cluster.json(&["table", "quota", "db0", "30KiB"])));
}
