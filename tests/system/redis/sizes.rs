//! Commands at the sizes that applications bring: many keys, and long values.

use std::io::Read;
use std::thread;

use super::support::{Connection, connect, encode, front, info, objects, redis, shared_cluster};
use crate::harness::{Apart, Cluster, await_that};

const MIB: usize = 1 << 20;

fn start() -> (Cluster, Apart, Connection) {
    let flags = ["--coordinators", "1", "--servers", "4", "--poll", "never"];
    let cluster = Cluster::start_with(256 << 20, &flags);
    let lenient_front = front(&cluster, &["--deadline", "90s"]);
    let redis = connect(&lenient_front.member.address);
    redis.0.get_ref().set_read_timeout(None).unwrap();
    (cluster, lenient_front, redis)
}

fn each(count: usize, words: &str) -> String {
    String::from_iter((0..count).map(|at| words.replace('#', &at.to_string())))
}

/// No two of its pieces are the same.
fn long_value(len: usize) -> Vec<u8> {
    Vec::from_iter(0..251).repeat(len / 251 + 1)[..len].to_vec()
}

#[track_caller]
fn assert_reads(redis: &mut Connection, command: &str, value: &[u8]) {
    redis.send(&encode(&Vec::from_iter(command.split(' '))));
    let expected = &encode(&[value])[4..];
    for part in [&expected[..5], &expected[5..]] {
        let mut reply = part.to_vec();
        redis.0.read_exact(&mut reply).unwrap();
        assert!(reply == part, "{command}: {}", reply[..5].escape_ascii());
    }
}

#[test]
#[ignore = "slow"]
fn a_command_has_65536_keys_and_a_flush_any_number() {
    let (_cluster, _front, mut redis) = start();
    redis.refuses(&format!("MSET{}", each(70_000, " # v")), "may use 65536 keys");
    assert_eq!(redis.ask(&format!("MSET{}; DBSIZE", each(65_536, " # #"))), "+OK; :65536");
    let keys = each(65_536, " #");
    assert!(redis.ask(&format!("MGET{keys}")) == format!("[{}]", keys.trim()));
    redis.ask(&format!("MSET{}", each(5_000, " more# v")));
    assert_eq!(redis.ask("FLUSHDB; DBSIZE"), "+OK; :0");
}

#[test]
#[ignore = "slow"]
fn a_large_commit_is_atomic_when_a_server_or_its_front_dies() {
    let (cluster, _front, mut redis) = start();
    for round in 0..2 {
        let doomed = front(&cluster, &["--deadline", "90s"]);
        let used = info(&mut redis, "used_memory");
        let request = format!("MSET{}", each(12_000, &format!(" {round}.# value")));
        let mut writer = connect(&doomed.member.address);
        writer.send(&encode(&Vec::from_iter(request.split(' '))));
        await_that("the first keys are locked", || info(&mut redis, "used_memory") > used);
        if round == 0 {
            cluster.of_role("server")[0].kill();
            assert_eq!(writer.receive().unwrap().1, "OK");
        } else {
            doomed.member.kill();
        }
        let found = redis.ask(&format!("EXISTS{}", each(12_000, &format!(" {round}.#"))));
        assert!(found == ":12000" || (found == ":0" && round == 1), "{found}");
    }
}

#[test]
#[ignore = "slow"]
fn a_sorted_set_loses_many_members_at_once() {
    let (_cluster, _front, mut redis) = start();
    assert_eq!(redis.ask(&format!("ZADD z{}", each(100_000, " # m#"))), ":100000");
    assert_eq!(redis.ask("ZREMRANGEBYRANK z 0 19999; ZCARD z"), ":20000; :80000");
}

#[test]
#[ignore = "slow"]
fn strings_elements_and_fields_have_16_mib_and_leave_no_parts() {
    let (cluster, _front, mut redis) = start();
    let value = long_value(16 * MIB);
    assert_eq!(redis.call(&[&b"SET"[..], b"s", &value]).1, "OK");
    redis.ask("MULTI");
    redis.call(&[&b"RPUSH"[..], b"l", b"first", &value, b"last"]);
    redis.call(&[&b"HSET"[..], b"h", b"f", &value]);
    assert_eq!(redis.ask("EXEC; TYPE s; STRLEN s; DBSIZE"), "[:3 :1]; +string; :16777216; :3");
    redis.refuses("APPEND s x", "maximum allowed size");
    redis.refuses("INCR s", "not an integer");
    assert_eq!(redis.ask("RENAME s t; LPOP l"), "+OK; first");
    for command in ["GET t", "LPOP l", "HGET h f"] {
        assert_reads(&mut redis, command, &value);
    }
    assert_eq!(redis.ask("SET t short; PEXPIRE h 1; LPOP l"), "+OK; :1; last");
    await_that("all parts are gone", || {
        info(&mut redis, "used_memory") < 100 && objects(&cluster, "db0") == 1
    });
}

#[test]
fn a_script_moves_jobs_of_70_kb_through_a_sorted_set_in_their_order() {
    const RESERVE: &str =
        "local job = redis.call('LPOP', KEYS[1]) redis.call('ZADD', KEYS[2], 100, job) return job";
    const MIGRATE: &str = "local due = redis.call('ZRANGEBYSCORE', KEYS[2], '-inf', 100) \
        redis.call('ZREMRANGEBYRANK', KEYS[2], 0, #due - 1) return redis.call('RPUSH', KEYS[1], unpack(due))";
    let (_cluster, address) = shared_cluster();
    let mut redis = connect(&address);
    let job = |number: usize| format!("{}{number:02}", "j".repeat(70_000));
    for number in (0..12).map(|at| at * 5 % 12) {
        redis.call(&["RPUSH", "waiting", &job(number)]);
        let reserved = redis.call(&["EVAL", RESERVE, "2", "waiting", "reserved"]).1;
        assert!(reserved == job(number), "{reserved:.200}");
    }
    assert_eq!(redis.ask(&format!("ZREM reserved {}; ZCARD reserved", job(11))), ":1; :11");
    assert_eq!(redis.call(&["EVAL", MIGRATE, "2", "waiting", "reserved"]).1, "11");
    assert!(
        redis.ask("LRANGE waiting 0 -1")
            == format!("[{}]", Vec::from_iter((0..11).map(job)).join(" "))
    );
}

#[test]
#[ignore = "slow"]
fn members_and_names_of_fields_have_16_mib_and_leave_no_parts() {
    let (cluster, _front, mut redis) = start();
    let name = long_value(16 * MIB);
    assert_eq!(redis.call(&[&b"SADD"[..], b"s", &name]).1, "1");
    assert_eq!(redis.call(&[&b"ZADD"[..], b"z", b"1", &name]).1, "1");
    assert_eq!(redis.call(&[&b"ZINCRBY"[..], b"z", b"1", &name]).1, "2");
    assert_eq!(redis.call(&[&b"HSET"[..], b"h", &name, b"v"]).1, "1");
    assert_eq!(redis.call(&[&b"HGET"[..], b"h", &name]).1, "v");
    assert_eq!(redis.ask("SSCAN s 0 MATCH *absent"), "[0 []]");
    assert_reads(&mut redis, "ZRANDMEMBER z", &name);
    assert_reads(&mut redis, "SPOP s", &name);
    assert_eq!(redis.call(&[&b"ZREM"[..], b"z", &name]).1, "1");
    assert_eq!(redis.ask("DEL h"), ":1");
    await_that("all parts are gone", || {
        info(&mut redis, "used_memory") < 100 && objects(&cluster, "db0") == 0
    });
}

#[test]
#[ignore = "needs redis-server"]
fn long_members_pass_through_copies_exports_and_snapshots() {
    const PATIENT: &str = "--deadline=90s";
    let (cluster, _front, mut ours) = start();
    let (_redis, address) = redis(&[]);
    let mut theirs = connect(&address);
    for (at, bytes) in [MIB, 70_000, 70_000].into_iter().enumerate() {
        let commands = "ZADD z 1 #; SADD s #; HSET h # v; XADD x * # v; XGROUP CREATE x # 0; \
            XREADGROUP GROUP # # STREAMS x >";
        theirs.ask(&commands.replace('#', &format!("{}{}", "m".repeat(bytes), 9 - at)));
    }
    cluster.json(&["resp", "copy", &format!("redis://{address}"), PATIENT]);
    let exported = cluster.run(&["export", "db0", PATIENT]).0.stdout;
    cluster.run_with(&["load", "-", "--json", "--table", "db1", PATIENT], &exported).json();
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().to_str().unwrap();
    cluster.json(&["snapshot", "create", place, PATIENT]);
    cluster.json(&["snapshot", "restore", place, "--table", "db0", "--as", "db2", PATIENT]);
    assert_eq!(ours.ask("MOVE z 3; MOVE s 3; COPY h h DB 3; COPY x x DB 3"), ":1; :1; :1; :1");

    let group = format!("{}9", "m".repeat(MIB));
    let read =
        format!("ZRANGE z 0 -1; ZINTER 2 s z; HGET h {group}; XRANGE x - +; XPENDING x {group}");
    let expected = theirs.ask(&read);
    for db in 1..=3 {
        ours.ask(&format!("SELECT {db}"));
        assert!(ours.ask(&read) == expected, "db{db}");
        let checked = cluster.json(&["resp", "check", "--table", &format!("db{db}"), PATIENT]);
        assert!(checked["collections"] == 4 && checked["damaged"] == 0, "{checked}");
    }
}

#[test]
#[ignore = "slow"]
fn long_values_pass_through_exports_and_snapshots() {
    let (cluster, _front, mut redis) = start();
    let value = long_value(MIB + 1);
    redis.call(&[&b"SETEX"[..], b"s", b"5000", &value]);
    redis.call(&[&b"RPUSH"[..], b"l", b"first", &value]);
    let exported = cluster.run(&["export", "db0"]).0.stdout;
    cluster.run_with(&["load", "-", "--json", "--table", "db1"], &exported).json();
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().to_str().unwrap();
    cluster.json(&["snapshot", "create", place]);
    cluster.json(&["snapshot", "restore", place, "--table", "db0", "--as", "db2"]);
    assert_eq!(redis.ask("MOVE s 3; COPY l l DB 3; FLUSHDB"), ":1; :1; +OK");
    for db in 1..=3 {
        assert_eq!(redis.ask(&format!("SELECT {db}; PERSIST s")), "+OK; :1");
        assert_reads(&mut redis, "GET s", &value);
        assert_reads(&mut redis, "LINDEX l 1", &value);
        assert_eq!(
            cluster.json(&["resp", "check", "--table", &format!("db{db}")])["collections"],
            2
        );
    }
}

#[test]
#[ignore = "slow"]
fn no_reader_sees_a_mix_of_two_long_strings() {
    let (cluster, _front, mut writer) = start();
    let other = front(&cluster, &["--deadline", "25s"]);
    let mut reader = connect(&other.member.address);
    let mut set = move |letter: u8| writer.call(&[&b"SET"[..], b"s", &vec![letter; MIB + 1]]).1;
    set(b'a');
    let writing = thread::spawn(move || (b'b'..=b'z').all(|letter| set(letter) == "OK"));
    while !writing.is_finished() {
        let text = reader.call(&["GET", "s"]).1;
        assert!(text == text[..1].repeat(MIB + 1), "{text:.100}");
    }
    assert!(writing.join().unwrap());
}
