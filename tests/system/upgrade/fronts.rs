//! Fronts of the latest release and of this one use the same keys at once.

use std::thread;

use ramkeep_cluster::blocking::Supervised;
use ramkeep_cluster::{Binary, Up};

use super::binaries::{LATEST_RELEASE, json, of_commit, up};
use crate::harness;
use crate::redis::client::{Connection, connect};

const ROUNDS: usize = 300;

/// A front of the latest release, and a new one.
fn fronts(cluster: &Up) -> [(Supervised, Connection); 2] {
    [of_commit(LATEST_RELEASE), harness::binary()].map(|binary: Binary| {
        let mut command = binary.against(&cluster.coordinators.join(",")).command();
        command.args(["resp", "--json", "--listen=127.0.0.1:0", "--deadline=25s"]);
        let process = Supervised::start(&mut command).unwrap();
        let redis = connect(&process.announcement().unwrap().address);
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
    new.ask(&format!("RPUSH short{}", format!(" {:01000}", 0).repeat(7)));
    assert_eq!(old.ask("RPUSH short x"), ":8");
    assert_eq!(new.ask("LLEN l; HLEN h; SCARD s; ZCARD z; DBSIZE"), ":600; :600; :600; :600; :5");
    let all = "LRANGE l 0 -1; HGETALL h; SMEMBERS s; ZRANGE z 0 -1 WITHSCORES; LRANGE short 0 -1";
    assert!(old.ask(all) == new.ask(all));
}

#[test]
#[ignore = "builds the latest release from the git history"]
fn a_front_of_the_latest_release_shares_all_types_with_a_new_one_in_the_cluster_of_either() {
    for binary in [of_commit(LATEST_RELEASE), harness::binary()] {
        let cluster = up(&binary, &[]);
        let [(_old, mut old), (_new, mut new)] = fronts(&cluster);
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
#[ignore = "builds the latest release from the git history"]
fn a_front_of_the_latest_release_refuses_a_collection_with_long_members_and_harms_none() {
    let job = "j".repeat(70_000);
    let cluster = up(&of_commit(LATEST_RELEASE), &[]);
    let [_, (_new, mut new)] = fronts(&cluster);
    new.refuses(&format!("ZADD z 1 {job}"), "until you run `ramkeep upgrade finish`");

    let cluster = up(&harness::binary(), &[]);
    let [(_old, mut old), (_new, mut new)] = fronts(&cluster);
    let fill = "ZADD z 1 # 2 a; SADD s # a; HSETEX h EX 9000 FIELDS 2 # v a v; \
        XGROUP CREATE x ## 0 MKSTREAM";
    assert_eq!(new.ask(&fill.replace('#', &job)), ":2; :2; :1; +OK");
    for command in ["ZCARD z", "ZADD z 3 b", "SMEMBERS s", "HGET h a", "XLEN x", "RENAME z y"] {
        old.refuses(command, "the collection is damaged");
    }
    let old_tool = of_commit(LATEST_RELEASE).against(&cluster.coordinators.join(","));
    for arguments in [&["resp", "check", "--repair"][..], &["export", "db0"]] {
        assert!(!old_tool.run(arguments, b"").unwrap().status.success(), "{arguments:?}");
    }
    assert_eq!(new.ask(&format!("ZRANK z {job}; SCARD s; HGET h {job}; XLEN x")), ":0; :2; v; :0");
    assert_eq!(json(&cluster, &["resp", "check"])["damaged"], 0);
}
