//! Pipelines that share commits, or run in pieces, keep their order and their replies.

use std::thread;

use super::support::{cluster, cluster_with_front, connect, encode, front};

#[test]
#[ignore = "long"]
fn pipelined_transactions_answer_as_they_would_one_by_one() {
    let (_cluster, address) = cluster();
    let mut redis = connect(&address);
    let plain = "MULTI; INCR n; GET s; EXEC; MULTI; APPEND s x; LPUSH n x; INCR n; EXEC";
    for between in [
        "MULTI; EXEC",
        "MULTI; INCR n; DISCARD",
        "MULTI; INCR n; NONSENSE; EXEC",
        "MULTI; INCR n; MULTI; EXEC",
        "MULTI; SELECT 1; INCR n; EXEC",
        "MULTI; BLPOP l 0; DEL n; EXEC",
        "WATCH n; INCR n",
        "EXEC",
    ] {
        let pipeline = format!("SELECT 0; FLUSHALL; {plain}; {between}; {plain}; {plain}; GET n");
        let one_by_one = Vec::from_iter(pipeline.split("; ").map(|command| redis.ask(command)));
        assert_eq!(redis.ask(&pipeline), one_by_one.join("; "), "{between}");
    }
}

/// Each pipeline raises the counters from first to last, and reads them from last to first. So no counter
/// may be seen above an earlier one.
#[test]
#[ignore = "long"]
fn mixed_pipelines_on_hot_keys_keep_their_order() {
    const ROUNDS: usize = 20;
    let (cluster, address) = cluster_with_front("--servers 3");
    // Database 0 is spread, and database 1 is together.
    cluster.create_spread_table("db0");
    let other = front(&cluster, &[]);
    let fronts = [&address, &address, &address, &other.member.address];
    for (db, keys) in [(0, &["a", "b", "c"][..]), (0, &["d", "e", "f", "g"]), (1, &["a", "b", "c"])]
    {
        let raises = keys.iter().map(|key| format!("INCR {key}"));
        let reads = keys.iter().rev().map(|key| format!("GET {key}"));
        let pipeline = Vec::from_iter(raises.chain(reads)).join("; ");
        let work = |address: &String| {
            let mut redis = connect(address);
            redis.ask(&format!("SELECT {db}"));
            let round = |_| {
                let replies = redis.ask(&pipeline).replace(':', "");
                let numbers = replies.split("; ").map(|reply| reply.parse().expect(&replies));
                let seen: Vec<usize> = numbers.skip(keys.len() - 1).collect();
                assert!(seen.is_sorted(), "{replies}");
                seen[0]
            };
            Vec::from_iter((0..ROUNDS).map(round))
        };
        let mut counted = thread::scope(|scope| {
            let threads = fronts.map(|address| scope.spawn(|| work(address)));
            threads.map(|thread| thread.join().unwrap()).concat()
        });
        counted.sort_unstable();
        assert_eq!(counted, Vec::from_iter(1..=fronts.len() * ROUNDS));
    }
}

#[test]
fn gets_among_sets_see_their_own_writes_and_one_instant() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    redis.ask("SET a old; INCR n; RPUSH list x; MSET x 0 y 0");
    let replies =
        redis.ask("GET a; SET a 1; GET a; GET n; GET none; SET a 2 EX 99; GET a; GET list");
    assert!(replies.starts_with("old; +OK; 1; 1; nil; +OK; 2; -WRONGTYPE"), "{replies}");

    // Each side writes its own key, and then reads the other's. They cannot both miss the other's round.
    let other = front(&cluster, &[]);
    let mut sides = [(redis, "x", "y"), (connect(&other.member.address), "y", "x")];
    for round in (1..50).map(|round| round.to_string()) {
        for (side, own, others) in &mut sides {
            let gets = encode(&["GET", others]).repeat(7);
            side.send(&[encode(&["SET", own, &round]), gets].concat());
        }
        let seen = sides.each_mut().map(|(side, ..)| [(); 8].map(|()| side.reply()));
        assert!(seen.iter().any(|replies| replies[1] == round), "{seen:?}");
    }
}
