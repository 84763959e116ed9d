//! Keyspace notifications.

use std::collections::BTreeSet;
use std::time::Duration;

use rustix::process::Signal;

use super::support::{
    Connection, cluster, cluster_with_front, cluster_without_failover, connect, front, redis,
};
use crate::harness::{send, suspend};

#[test]
#[ignore = "long"]
fn each_removal_and_expiry_is_announced_once_and_nothing_else() {
    let (cluster, address) = cluster();
    let other = front(&cluster, &[]);
    let mut redis = connect(&address);
    let mut listener = connect(&other.member.address);
    listener.ask("PSUBSCRIBE __key*");
    let mut hears = |channel: &str, message: &str| {
        assert_eq!(listener.reply(), format!("[pmessage __key* {channel} {message}]"));
    };
    redis.ask("SET unannounced 1; DEL unannounced");
    redis.refuses("CONFIG SET notify-keyspace-events E?", "Invalid event class");
    assert_eq!(redis.ask("CONFIG SET notify-keyspace-events Egx"), "+OK");
    let setting = connect(&other.member.address).ask("CONFIG GET notify-keyspace-events");
    assert_eq!(setting, "[notify-keyspace-events gxE]");

    redis.ask("SET a 1; RENAME a b; DEL absent; WATCH b; SET b 2; MULTI; DEL b; EXEC");
    redis.ask("RPUSH list 1; LPOP list");
    hears("__keyevent@0__:del", "list");
    redis.ask("SET kept 1 PX 2000; PERSIST kept; SET brief 1 PX 2000");
    hears("__keyevent@0__:expired", "brief");
    redis.ask("HSETEX fields PX 100 FIELDS 1 f 1");
    hears("__keyevent@0__:del", "fields");
    redis.ask("HSETEX key EX 1000 FIELDS 1 f 1; PEXPIRE key 100");
    hears("__keyevent@0__:expired", "key");
    for late in ["SET late 2 EXAT 1", "SET late 2 XX GET PXAT 1"] {
        redis.ask("SET late 1");
        redis.ask(late);
        hears("__keyevent@0__:expired", "late");
    }
    redis.ask("CONFIG SET notify-keyspace-events Kg; DEL b");
    hears("__keyspace@0__:b", "del");
}

#[test]
fn the_setting_shows_what_is_sent_and_refuses_to_send_nothing() {
    let (_cluster, address) = cluster();
    let mut redis = connect(&address);
    let set = |redis: &mut Connection, letters: &str| {
        let reply = redis.call(&["CONFIG", "SET", "notify-keyspace-events", letters]).to_string();
        [reply, redis.call(&["CONFIG", "GET", "notify-keyspace-events"]).2.remove(1).1]
    };
    assert_eq!(set(&mut redis, "KEA"), ["+OK", "gxeKE"]);
    assert_eq!(set(&mut redis, "E$lxm"), ["+OK", "xE"]);
    for letters in ["E$", "Klshztdnm", "KE", "gxe", "A"] {
        let [reply, shown] = set(&mut redis, letters);
        assert!(
            reply.contains("would send no event") && shown == "xE",
            "{letters}: {reply}, {shown}"
        );
    }
    assert_eq!(set(&mut redis, ""), ["+OK", ""]);
}

#[test]
fn the_first_key_of_a_new_database_is_announced_however_soon_it_expires() {
    let (_cluster, address) = cluster();
    let [mut redis, mut listener] = [&address; 2].map(|address| connect(address));
    redis.ask("CONFIG SET notify-keyspace-events Ex");
    listener.ask("PSUBSCRIBE *");
    for db in 0..8 {
        redis.ask(&format!("SELECT {db}; SET brief v PX 1"));
        while redis.ask("GET brief") != "nil" {}
        assert_eq!(listener.reply(), format!("[pmessage * __keyevent@{db}__:expired brief]"));
    }
}

#[test]
#[ignore = "long"]
fn no_expiry_is_lost_or_repeated_while_its_database_moves() {
    const KEYS: usize = 2_000;
    let (cluster, address) = cluster_without_failover();
    let mut redis = connect(&address);
    let mut listener = connect(&address);
    redis.ask("CONFIG SET notify-keyspace-events Egx; SET end 1");
    listener.ask("PSUBSCRIBE __keyevent@0__:*");
    cluster.json(&["balance", "off"]);
    let set = |number| format!("SET {number} v PX {}", 500 + 2 * number);
    redis.ask(&Vec::from_iter((0..KEYS).map(set)).join("; "));
    // Each master gives all its keys away, and regains them later.
    for (moves, to) in ["1", "2", "3"].into_iter().cycle().enumerate() {
        cluster.json(&["move", "db0", "--to", to]);
        if moves >= 3 && redis.ask("DBSIZE") == ":1" {
            break;
        }
    }
    assert_each_expires_once(&mut redis, &mut listener, KEYS);
}

#[test]
#[ignore = "long"]
fn no_expiry_is_lost_when_its_master_stops_or_was_killed_before() {
    const KEYS: usize = 1_000;
    for (signal, standby_from) in [(Signal::TERM, "0"), (Signal::KILL, "0"), (Signal::KILL, "1GiB")]
    {
        let (cluster, address) =
            cluster_with_front(&format!("--servers 3 --standby-from {standby_from}"));
        cluster.create_spread_table("db0");
        let [mut redis, mut listener] = [&address; 2].map(|address| connect(address));
        redis.ask("CONFIG SET notify-keyspace-events Egx; SET end 1");
        listener.ask("PSUBSCRIBE __keyevent@0__:*");
        let master = cluster.owners_of("db0")[0];
        let set = |number| format!("SET {number} v PX {}", 1_500 + number);
        redis.ask(&Vec::from_iter((0..KEYS).map(set)).join("; "));
        // A master that is killed takes along the keys that it has expired and not handed out.
        if signal == Signal::KILL {
            suspend(master.pid);
        }
        // Only time brings the keys to their deadlines. The check holds however many have passed.
        std::thread::sleep(Duration::from_millis(1_700));
        send(master.pid, signal);
        assert_each_expires_once(&mut redis, &mut listener, KEYS);
    }
}

#[test]
#[ignore = "long"]
fn a_master_that_hangs_delays_no_event_of_the_others() {
    // With replicas, the other masters would wait for their hanging backup.
    let (cluster, address) = cluster_with_front("--servers 3 --replicas 0 --suspect-after 30s");
    let [mut redis, mut listener] = [&address; 2].map(|address| connect(address));
    redis.ask("CONFIG SET notify-keyspace-events Ex; SET first 1");
    listener.ask("SUBSCRIBE __keyevent@0__:expired");
    cluster.json(&["balance", "off"]);
    cluster.json(&["move", "resp-channels", "--to", "2"]);
    cluster.json(&["move", "db0", "--to", "2"]);
    cluster.json(&["move", "db0", "--range", "0-7", "--to", "1"]);
    // About half of these keys lie on each master.
    redis.ask(&Vec::from_iter((0..64).map(|key| format!("SET {key} v PX 2000"))).join("; "));
    let hanging = cluster.of_role("server").into_iter().find(|server| server.id == 1).unwrap();
    suspend(hanging.pid);
    let event = listener.receive();
    send(hanging.pid, Signal::CONT);
    assert_eq!(event.expect("an event of server 2").2[1].1, "__keyevent@0__:expired");
    (1..64).for_each(|count| assert!(listener.receive().is_some(), "{count} have come"));
}

#[test]
#[ignore = "long"]
fn a_front_that_stops_publishes_its_waiting_events() {
    let (cluster, address) = cluster_without_failover();
    let mut stopping = front(&cluster, &[]);
    let mut redis = connect(&stopping.member.address);
    let mut listener = connect(&address);
    redis.ask("CONFIG SET notify-keyspace-events Eg");
    listener.ask("SUBSCRIBE __keyevent@0__:del");
    // One command queues the events of many commits.
    let keys = Vec::from_iter((0..3_000).map(|key| key.to_string()));
    assert_eq!(redis.ask(&format!("MSET {} v", keys.join(" v "))), "+OK");
    assert_eq!(redis.ask(&format!("DEL {}", keys.join(" "))), ":3000");
    send(stopping.member.pid, Signal::TERM);
    assert!(stopping.process.child.wait().unwrap().success());
    connect(&address).ask("PUBLISH __keyevent@0__:del end");
    let events = std::iter::repeat_with(|| listener.receive().unwrap().2[2].1.clone());
    assert_eq!(events.take_while(|key| key != "end").count(), keys.len());
}

/// The removal of the key `end` shows that no further event follows.
fn assert_each_expires_once(redis: &mut Connection, listener: &mut Connection, keys: usize) {
    let mut expired = BTreeSet::new();
    while expired.len() < keys {
        let event = listener.receive();
        let event = event.unwrap_or_else(|| panic!("{} of {keys} have come", expired.len()));
        assert_eq!(event.2[2].1, "__keyevent@0__:expired");
        assert!(expired.insert(event.2[3].1.clone()), "{event} has come twice");
    }
    redis.ask("DEL end");
    assert_eq!(listener.reply(), "[pmessage __keyevent@0__:* __keyevent@0__:del end]");
}

/// Commands that remove the key `k`, or that might seem to, by the command that makes it.
const REMOVALS: &[(&str, &str)] = &[
    (
        "SET k v",
        "DEL k|UNLINK k|DEL none k k|GETDEL k|EXPIRE k 0|PEXPIRE k -1|EXPIREAT k 1|PEXPIREAT k 1|\
         GETEX k EXAT 1|GETEX k PXAT 1|SORT none STORE k|SORT none BY store LIMIT 0 1 STORE k|\
         BITOP AND k none|BITOP NOT k none|SUNIONSTORE k none|SINTERSTORE k none|SDIFFSTORE k none|\
         ZUNIONSTORE k 1 none|ZINTERSTORE k 1 none|ZDIFFSTORE k 1 none|ZRANGESTORE k none 0 -1|\
         RENAME k other|RENAMENX k other|MOVE k 1|FLUSHDB|FLUSHALL|SET other v; RENAME other k|\
         SET other v; COPY other k REPLACE|SADD other v; SUNIONSTORE k other|DEL k; SET k w; DEL k|\
         EVAL redis.call('sort','none','store','k') 0|EVAL redis.call('del','k')error() 0",
    ),
    ("SETRANGE k 2000000 v", "DEL k|GETDEL k|EXPIRE k 0|GETEX k EXAT 1|BITOP OR k none|SET k v"),
    ("HSET k f v", "HDEL k f|HDEL k g|DEL k|EXPIRE k 0"),
    (
        "RPUSH k 1",
        "LPOP k|RPOP k 2|LMPOP 2 none k LEFT|LREM k 0 1|LTRIM k 1 0|LMOVE k other LEFT LEFT|\
         LMOVE k k LEFT RIGHT|RPOPLPUSH k other|RPOPLPUSH k k|BLPOP k 0|BRPOP none k 0|\
         BLMOVE k other LEFT LEFT 0|BRPOPLPUSH k other 0|BLMPOP 0 1 k RIGHT|SORT k LIMIT 1 1 STORE k|\
         SORT k STORE k|SORT k LIMIT 1 1 STORE none",
    ),
    ("SADD k m", "SREM k m|SPOP k|SPOP k 5|SMOVE k other m|SMOVE k k m|SDIFFSTORE k k k"),
    (
        "ZADD k 0 m",
        "ZREM k m|ZPOPMIN k|ZPOPMAX k 2|ZMPOP 1 k MIN|BZPOPMIN k 0|BZPOPMAX k 0|BZMPOP 0 1 k MAX|\
         ZREMRANGEBYRANK k 0 -1|ZREMRANGEBYSCORE k 0 0|ZREMRANGEBYLEX k - +|ZRANGESTORE k k 1 1|\
         ZADD none XX 0 m",
    ),
    ("XADD k 1 f v", "XDEL k 1|XTRIM k MAXLEN 0|DEL k"),
];

/// The events of some commands, up to a mark that is removed after them.
fn events(redis: &mut Connection, listener: &mut Connection, commands: &str) -> Vec<String> {
    redis.ask(commands);
    redis.ask("SET mark v; DEL mark; FLUSHALL");
    let mut next = || listener.receive().expect(commands).2;
    let events = std::iter::repeat_with(&mut next).take_while(|event| event[2].1 != "mark");
    events.map(|event| event[2].1.clone()).collect()
}

#[test]
#[ignore = "needs redis-server"]
fn every_command_that_removes_a_key_sends_the_del_of_redis() {
    let (_cluster, ours) = cluster();
    let (_redis, theirs) = redis(&[]);
    let mut both = [&ours, &theirs].map(|address| {
        let [mut redis, mut listener] = [address; 2].map(|address| connect(address));
        redis.ask("CONFIG SET notify-keyspace-events Eg");
        listener.ask("SUBSCRIBE __keyevent@0__:del");
        (redis, listener)
    });
    let mut announced = 0;
    for (setup, removals) in REMOVALS {
        for removal in removals.split('|') {
            for commands in [removal.to_owned(), format!("MULTI; {removal}; EXEC")] {
                let [ours, theirs] = both.each_mut().map(|(redis, listener)| {
                    redis.ask(setup);
                    events(redis, listener, &commands)
                });
                assert_eq!(ours, theirs, "{setup}; {commands}");
                announced += ours.len();
            }
        }
    }
    assert!(announced > 100, "{announced}");
}

#[test]
#[ignore = "long"]
fn every_command_that_removes_the_last_field_of_a_hash_sends_del() {
    let (_cluster, address) = cluster();
    let [mut redis, mut listener] = [&address; 2].map(|address| connect(address));
    redis.ask("CONFIG SET notify-keyspace-events Eg");
    listener.ask("SUBSCRIBE __keyevent@0__:del");
    for removal in [
        "HGETDEL k FIELDS 1 f",
        "HEXPIRE k 0 FIELDS 1 f",
        "HPEXPIRE k 0 FIELDS 1 f",
        "HEXPIREAT k 1 FIELDS 1 f",
        "HPEXPIREAT k 1 FIELDS 1 f",
        "HGETEX k EXAT 1 FIELDS 1 f",
        "HSETEX k EXAT 1 FIELDS 1 f w",
    ] {
        redis.ask("HSET k f v");
        assert_eq!(events(&mut redis, &mut listener, removal), ["k"], "{removal}");
    }
    // A write that finds the last field expired makes a new hash.
    for write in ["HSET k g v", "SET k v", "DEL k", "HDEL k f"] {
        redis.ask("HSETEX k PX 30 FIELDS 1 f v");
        while redis.ask("HGET k f") != "nil" {}
        redis.ask(write);
        assert_eq!(listener.reply(), "[message __keyevent@0__:del k]", "{write}");
        assert_eq!(events(&mut redis, &mut listener, "PING"), [""; 0], "{write}");
    }
}
