//! Streams where they meet other features. `differential.rs` has their commands.

use super::support::{
    Connection, blocked, cluster, connect, front, objects, redis, shared_cluster,
};
use crate::harness::await_that;

/// A long stream with a hole and a group, a short one, and one without entries.
fn fill(redis: &mut Connection) {
    let reply = redis
        .eval("for id = 1, 1200 do redis.call('XADD', 'long', id, 'field', ('\\255'):rep(50)) end");
    assert!(!reply.starts_with('-'), "{reply}");
    redis.ask("XGROUP CREATE long g 0; XREADGROUP GROUP g ada COUNT 700 STREAMS long >; XCLAIM long g bob 0 5; \
         XACK long g 6; XDEL long 6 1200; EXPIRE long 5000; XADD short 7 a b; XADD empty MAXLEN 0 9 a b");
}

fn contents(redis: &mut Connection) -> String {
    redis.ask("XRANGE long - +; XPENDING long g; XINFO GROUPS long; XADD long 1200 a b; XRANGE short - +; \
         TYPE empty; XADD empty 9 a b; EXPIRE long 5000 XX; DBSIZE")
}

#[test]
#[ignore = "long"]
fn streams_come_back_from_an_export_and_a_snapshot_and_wake_their_readers() {
    let (cluster, _) = cluster();
    let lenient_front = front(&cluster, &[]);
    let address = lenient_front.member.address.clone();
    let mut redis = connect(&address);
    fill(&mut redis);
    redis.ask("PUBLISH news old");
    let before = contents(&mut redis);
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().to_str().unwrap();
    cluster.json(&["snapshot", "create", place]);
    let exported = cluster.run(&["export", "db0"]).stdout();
    redis.ask("FLUSHALL");
    await_that("the parts are gone", || objects(&cluster, "db0") == 0);

    let mut reader = blocked(&address, "XREAD BLOCK 0 STREAMS short 0");
    cluster.run_with(&["load", "-", "--json", "--table", "db0"], exported.as_bytes()).json();
    assert_eq!(reader.reply(), "[[short [[7-0 [a b]]]]]");
    assert!(contents(&mut redis) == before);

    let trimmed = redis.ask(
        "XGROUP DELCONSUMER long g ada; XTRIM long MAXLEN 3; XLEN long; XPENDING long g; DEL short",
    );
    assert_eq!(trimmed, ":698; :1195; :3; [:1 5-0 5-0 [[bob 1]]]; :1");
    let mut reader = blocked(&address, "XREAD BLOCK 0 STREAMS short 0");
    let mut subscriber = connect(&address);
    subscriber.ask("PUBLISH news new; SUBSCRIBE news");
    cluster.json(&["snapshot", "restore", place, "--replace"]);
    assert_eq!([reader.reply(), subscriber.reply()], ["[[short [[7-0 [a b]]]]]", "closed"]);
    assert!(contents(&mut redis) == before);
    cluster.json(&["resp", "check"]);
}

#[test]
fn a_group_shares_new_entries_and_is_worked_off_in_a_full_database() {
    let (cluster, _) = cluster();
    let lenient_front = front(&cluster, &[]);
    let address = lenient_front.member.address.clone();
    let mut redis = connect(&address);
    redis.ask("XGROUP CREATE s g $ MKSTREAM");
    let [mut ada, mut bob] = ["ada", "bob"]
        .map(|name| blocked(&address, &format!("XREADGROUP GROUP g {name} BLOCK 0 STREAMS s >")));
    redis.ask("XADD s 1 a b");
    assert_eq!(ada.reply(), "[[s [[1-0 [a b]]]]]");
    redis.ask("DEL s");
    assert!(bob.reply().starts_with("-UNBLOCKED"));

    fill(&mut redis);
    cluster.json(&["table", "quota", "db0", "1KiB"]);
    await_that("the database is full", || redis.ask("XADD long * a b").starts_with("-OOM"));
    let replies = redis.ask(
        "XREADGROUP GROUP g ada COUNT 1 STREAMS long >; XACK long g 701; XTRIM long MINID 702",
    );
    assert!(replies.ends_with("]; :1; :700"), "{replies}");
}

#[test]
#[ignore = "needs redis-server"]
fn streams_are_copied_with_their_groups_and_pending_entries() {
    let (cluster, address) = cluster();
    let (_redis, source) = redis(&[]);
    let [mut ours, mut theirs] = [&address, &source].map(|address| connect(address));
    fill(&mut theirs);
    assert_eq!(cluster.json(&["resp", "copy", &format!("redis://{source}")])["copied"], 3);
    assert!(contents(&mut ours) == contents(&mut theirs));
}

fn check_readers_of_a_lost_group(address: &str) {
    const READ: &str = "XREADGROUP GROUP g ada BLOCK 0 STREAMS s >";
    const NO_STREAM: &str = "-UNBLOCKED the stream key no longer exists";
    const NO_GROUP: &str =
        "-NOGROUP the consumer group this client was blocked on no longer exists";
    let mut redis = connect(address);
    for (change, error) in [
        ("DEL s", NO_STREAM),
        ("SET s text", NO_STREAM),
        ("FLUSHALL", NO_STREAM),
        ("PEXPIRE s 50", NO_STREAM),
        ("RENAME s other", NO_STREAM),
        ("MOVE s 1", NO_STREAM),
        ("XGROUP DESTROY s g", NO_GROUP),
        ("XADD new 1 a b; RENAME new s", NO_GROUP),
    ] {
        redis.ask("DEL s; XGROUP CREATE s g $ MKSTREAM");
        let readers = [(); 4].map(|()| blocked(address, READ));
        redis.ask(change);
        assert_eq!(readers.map(|mut reader| reader.reply()), [error; 4], "{change}");
    }
    // The stream goes while its reader begins to wait.
    let mut reader = connect(address);
    for _ in 0..30 {
        redis.ask("XGROUP CREATE s g $ MKSTREAM");
        reader.begin(READ);
        redis.ask("DEL s");
        let reply = reader.reply();
        assert!(reply == NO_STREAM || reply.starts_with("-NOGROUP No such key"), "{reply}");
    }
}

#[test]
#[ignore = "long"]
fn blocked_readers_learn_that_their_stream_or_group_is_gone() {
    let (_cluster, address) = cluster();
    check_readers_of_a_lost_group(&address);
}

#[test]
#[ignore = "needs redis-server"]
fn redis_gives_blocked_readers_the_same_errors() {
    let (_redis, address) = redis(&[]);
    check_readers_of_a_lost_group(&address);
}

fn check_watches_of_streams(address: &str) {
    const READ: &str = "XREADGROUP GROUP g ada STREAMS watched >";
    let [mut one, mut two] = [(); 2].map(|()| connect(address));
    // The pending entries of the second stream outgrow its root, and the third has parts anyway.
    for len in [2, 60, 150] {
        let fill = |value: &str| {
            format!(
                "EVAL redis.call('DEL',KEYS[1])for\tid=1,{len}\tdo\tredis.call('XADD',KEYS[1],id,'f',\
                 id==2\tand'{value}'or'v')end 1 watched; XGROUP CREATE watched g 0"
            )
        };
        let of_groups = [
            READ,
            "XACK watched g 1",
            "XCLAIM watched g bob 0 2",
            "XAUTOCLAIM watched g cy 0 0",
            "XGROUP CREATE watched h $",
            "XGROUP DESTROY watched g",
        ];
        two.ask(&fill("v"));
        for change in of_groups {
            one.ask("WATCH watched");
            two.ask(change);
            assert_eq!(one.ask("MULTI; PING; EXEC"), "+OK; +QUEUED; [+PONG]", "{len}: {change}");
        }
        for change in [
            &format!("XADD watched 999 f v; {READ}"),
            &format!("XADD watched 999 f v; XDEL watched 999; {READ}"),
            &format!("XTRIM watched MAXLEN 1; {READ}"),
            &format!("EXPIRE watched 500; {READ}"),
            &format!("{}; {READ}", fill("w")),
            "EXPIRE watched 500; PERSIST watched",
        ] {
            two.ask(&fill("v"));
            one.ask("WATCH watched");
            two.ask(change);
            assert_eq!(one.ask("MULTI; PING; EXEC"), "+OK; +QUEUED; nil", "{len}: {change}");
        }
    }
}

#[test]
fn consumer_groups_break_no_watch_of_their_stream() {
    let (_cluster, address) = shared_cluster();
    check_watches_of_streams(&address);
}

#[test]
#[ignore = "needs redis-server"]
fn redis_breaks_the_same_watches_of_streams() {
    let (_redis, address) = redis(&[]);
    check_watches_of_streams(&address);
}

#[test]
fn entries_that_were_trimmed_unread_are_no_lag() {
    let (_cluster, address) = shared_cluster();
    let mut redis = connect(&address);
    redis.ask("XGROUP CREATE lagging g 0 MKSTREAM");
    for id in 1..=6 {
        redis.ask(&format!("XADD lagging {id} f v"));
    }
    let read = "XREADGROUP GROUP g ada COUNT 1 STREAMS lagging >";
    for (change, progress) in [
        (read, "entries-read :1 lag :5"),
        ("XADD lagging MAXLEN 3 7 f v", "entries-read :1 lag :3"),
        (read, "entries-read :5 lag :2"),
        (read, "entries-read :6 lag :1"),
        ("XTRIM lagging MAXLEN 0", "entries-read :6 lag :0"),
        ("XADD lagging 8 f v; XADD lagging 9 f v", "entries-read :6 lag :2"),
        // A count that is wrong already ends with the last entry.
        ("XGROUP SETID lagging g 8 ENTRIESREAD 2", "entries-read :2 lag :7"),
        (read, "entries-read :9 lag :0"),
    ] {
        redis.ask(change);
        let groups = redis.ask("XINFO GROUPS lagging");
        assert!(groups.contains(progress), "{change}: {groups}");
    }
}
