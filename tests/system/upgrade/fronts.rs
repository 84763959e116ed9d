//! Fronts of an earlier release and of this one use the same keys at once.

use std::thread;

use ramkeep_cluster::blocking::Supervised;
use ramkeep_cluster::{Announcement, Binary, Up};

use super::binaries::{json, of_commit, succeeded, up};
use crate::harness::{self, await_that};
use crate::redis::client::{Connection, connect};

const ROUNDS: usize = 300;

/// A front of an earlier commit, and a new one.
fn fronts(cluster: &Up, commit: &str) -> [(Supervised, Connection); 2] {
    [of_commit(commit), harness::binary()].map(|binary: Binary| {
        let mut command = binary.against(&cluster.coordinators.join(",")).command();
        command.args(["resp", "--json", "--listen=127.0.0.1:0", "--deadline=25s"]);
        let process = Supervised::start(&mut command).unwrap();
        let redis = connect(&Announcement::parse(&process.line().unwrap()).unwrap().address);
        (process, redis)
    })
}

/// Both fronts grow and shrink the same collections, and then read the same from them.
fn share_collections(old: &mut Connection, new: &mut Connection) {
    let change = |redis: &mut Connection, name: &str| {
        for round in 0..ROUNDS {
            let mut commands = format!("RPUSH l #; HSET h # v; SADD s #; ZADD z {round} #");
            if round % 3 == 2 {
                commands += "; LPOP l; HDEL h #; SPOP s; ZPOPMIN z";
            }
            let replies = redis.ask(&commands.replace('#', &format!("{name}{round:0200}")));
            assert!(!replies.contains('-'), "{replies}");
        }
    };
    change(old, "first");
    thread::scope(|scope| {
        scope.spawn(|| change(old, "old"));
        change(new, "new");
    });
    // A front of 0.1.1 leaves no list of this size in its root.
    new.ask(&format!("RPUSH short{}", format!(" {:01000}", 0).repeat(7)));
    assert_eq!(old.ask("RPUSH short x"), ":8");
    assert_eq!(new.ask("LLEN l; HLEN h; SCARD s; ZCARD z; DBSIZE"), ":600; :600; :600; :600; :5");
    let all = "LRANGE l 0 -1; HGETALL h; SMEMBERS s; ZRANGE z 0 -1 WITHSCORES; LRANGE short 0 -1";
    assert!(old.ask(all) == new.ask(all));
}

#[test]
#[ignore = "builds 0.1.3 from the git history"]
fn a_front_of_0_1_3_shares_all_types_with_a_new_one_in_an_old_and_in_a_new_cluster() {
    share_all_types("f5169a81");
}

#[test]
#[ignore = "builds 0.1.4 from the git history"]
fn a_front_of_0_1_4_shares_all_types_with_a_new_one_in_an_old_and_in_a_new_cluster() {
    share_all_types("d43c553b");
}

#[test]
#[ignore = "builds 0.1.5 from the git history"]
fn a_front_of_0_1_5_shares_all_types_with_a_new_one_in_an_old_and_in_a_new_cluster() {
    share_all_types("4d98b8e7");
}

#[test]
#[ignore = "builds 0.1.6 from the git history"]
fn a_front_of_0_1_6_shares_all_types_with_a_new_one_in_an_old_and_in_a_new_cluster() {
    share_all_types("58ddfbfe");
}

fn share_all_types(commit: &str) {
    for binary in [of_commit(commit), harness::binary()] {
        let cluster = up(&binary, &[]);
        let [(_old, mut old), (_new, mut new)] = fronts(&cluster, commit);
        share_collections(&mut old, &mut new);
        assert_eq!(old.ask("SETRANGE text 100000 a; APPEND text b"), ":100001; :100002");
        assert_eq!(new.ask("APPEND text c; GETRANGE text -3 -1"), ":100003; abc");
        assert_eq!(old.ask("APPEND text d; GETRANGE text -4 -1"), ":100004; abcd");
        for key in ["h", "small"] {
            assert_eq!(old.ask(&format!("HSETEX {key} EXAT 4000000000 FIELDS 1 f v")), ":1");
            assert_eq!(new.ask(&format!("HSETEX {key} EXAT 4000000001 FIELDS 1 g v")), ":1");
            for redis in [&mut old, &mut new] {
                let deadlines = redis.ask(&format!("HEXPIRETIME {key} FIELDS 2 f g"));
                assert_eq!(deadlines, "[:4000000000 :4000000001]");
            }
        }
        assert_eq!(json(&cluster, &["resp", "check"])["damaged"], 0);
    }
}

#[test]
#[ignore = "builds 0.1.2 from the git history"]
fn a_front_of_0_1_2_shares_all_types_with_a_new_one_in_an_old_cluster() {
    let cluster = up(&of_commit("e4e134cc"), &[]);
    let [(_old, mut old), (_new, mut new)] = fronts(&cluster, "e4e134cc");
    share_collections(&mut old, &mut new);
    let long = "0123456789".repeat(120_000);
    assert_eq!(new.ask(&format!("SET text {long}; XADD events 1 a b")), "+OK; 1-0");
    assert_eq!(old.ask("APPEND text x; XADD events 2 c d"), ":1200001; 2-0");
    assert!(new.ask("GET text") == long + "x");
    assert_eq!(new.ask("XRANGE events - +"), "[[1-0 [a b]] [2-0 [c d]]]");
    for score in 0..20 {
        assert_eq!(new.ask(&format!("ZADD wide {score} {score:x<1100}")), ":1");
    }
    let reads = format!("ZRANGE wide 0 -1 WITHSCORES; ZRANK wide {:x<1100}", 7);
    assert!(old.ask(&reads) == new.ask(&reads));
    new.refuses("HSETEX h EX 100 FIELDS 1 f v", "upgrade finish");
    assert_eq!(json(&cluster, &["resp", "check"])["damaged"], 0);
}

#[test]
#[ignore = "builds 0.1.1 from the git history"]
fn a_new_front_writes_only_the_old_formats_into_an_old_cluster() {
    let cluster = up(&of_commit("0debb9e4"), &[]);
    let [(_old, mut old), (_new, mut new)] = fronts(&cluster, "0debb9e4");
    share_collections(&mut old, &mut new);
    new.refuses("SETRANGE long 2000000 x", "upgrade finish");
    new.refuses("CONFIG SET maxmemory-policy allkeys-lru", "upgrade finish");
    new.refuses("XADD stream * a b", "upgrade finish");
    new.begin("BLPOP jobs 0");
    old.ask("RPUSH jobs a");
    assert_eq!(new.reply(), "[jobs a]");
    assert_eq!(new.ask("SET a 1; GET a; GET b; MGET a b"), "+OK; 1; nil; [1 nil]");
}

#[test]
#[ignore = "builds 0.1.1 from the git history"]
fn an_old_front_damages_no_key_that_it_cannot_read() {
    let cluster = up(&harness::binary(), &[]);
    let [(_old, mut old), (new_process, mut new)] = fronts(&cluster, "0debb9e4");
    share_collections(&mut old, &mut new);
    let long = "0123456789".repeat(120_000);
    new.ask(&format!("SET text {long}; RPUSH jobs {long}; HSET page f {long}; LPUSH l {long}"));
    new.ask(&format!("XADD events 1 f {}; XADD few 1 a b", &long[..20_000]));
    drop(new_process);
    for command in [
        "GET text",
        "APPEND text x",
        "INCR text",
        "RENAME text other",
        "COPY text other",
        "MOVE text 1",
        "LPOP jobs",
        "RPUSH jobs x",
        "RENAME jobs other",
        "HSET page g v",
        "HDEL page f",
        "LPOP l",
        "MOVE l 1",
        "APPEND few x",
        "RPUSH few x",
        "RENAME events other",
        "MOVE events 1",
    ] {
        old.refuses(command, "");
    }
    assert_eq!(old.ask("EXPIRE text 5000; RPUSH l last; RENAME l list"), ":1; :602; +OK");
    // The sweeper may add its notes at any time. A refused MOVE has made database 1.
    let listed = || {
        let entries = cluster.binary.lines(&["scan", "resp-collections", "--json"], b"").unwrap();
        entries
            .iter()
            .filter(|entry| entry["key"] != "swept-0" && entry["key"] != "swept-1")
            .count()
    };
    let before = listed();
    old.ask("DEL z");
    await_that("the old collector has made a round", || listed() < before);

    let [_, (_new, mut new)] = fronts(&cluster, "0debb9e4");
    assert!(
        new.ask("GET text; LINDEX jobs 0; HGET page f; LPOP list") == [&long[..]; 4].join("; ")
    );
    assert_eq!(new.ask("XLEN events; XLEN few"), ":1; :1");
    let printed = cluster.binary.lines(&["resp", "check", "--json"], b"").unwrap();
    // The old front may leave a tree unbalanced, which gets a line before the summary.
    let summary = printed.last().unwrap();
    assert!(summary["collections"] == 9 && summary["damaged"] == 0, "{printed:?}");
}

#[test]
#[ignore = "builds 0.1.2 from the git history"]
fn a_front_of_0_1_2_works_beside_commits_in_one_phase_and_leaves_expiring_fields_alone() {
    for placement in ["together", "spread"] {
        let cluster = up(&harness::binary(), &[]);
        json(&cluster, &["table", "create", "db0"]);
        json(&cluster, &["table", placement, "db0"]);
        let [(_old, mut old), (_new, mut new)] = fronts(&cluster, "e4e134cc");
        share_collections(&mut old, &mut new);
        assert_eq!(new.ask("SETRANGE text 100000 a; APPEND text b"), ":100001; :100002");
        assert_eq!(old.ask("APPEND text c; GETRANGE text -3 -1"), ":100003; abc");
        assert_eq!(old.ask("COPY text copy"), ":1");
        assert_eq!(new.ask("APPEND copy d; GETRANGE copy -4 -1"), ":100004; abcd");
        for key in ["h", "small"] {
            assert_eq!(new.ask(&format!("HSETEX {key} EXAT 4000000000 FIELDS 1 f v")), ":1");
            old.refuses(&format!("HSET {key} f other"), "");
            assert_eq!(new.ask(&format!("HEXPIRETIME {key} FIELDS 1 f")), "[:4000000000]");
        }
        // The old front leaves sparse nodes, which the check lists before its summary.
        let checked = succeeded(cluster.binary.run(&["resp", "check", "--json"], b"").unwrap());
        let summary: serde_json::Value = checked.lines().last().unwrap().parse().unwrap();
        assert_eq!(summary["damaged"], 0, "{checked}");
    }
}
