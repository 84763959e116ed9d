//! The life of a second recorded cluster. It lies on a disk, and uses what came after 0.1.0.

use std::fs;
use std::path::Path;
use std::time::Duration;

use ramkeep_cluster::blocking::eventually;
use ramkeep_wire::data::{Items, Op};
use ramkeep_wire::envelope::{Envelope, Kind};

use crate::archive::Archive;
use crate::client::Connection;
use crate::directories::list;
use crate::features::{self, DATABASES, EXPECTED, KILLED, SAVED, SEALED, TABLES};
use crate::history::{LEASE_US, SEGMENT_SIZE};
use crate::relay::Passed;
use crate::testbed::{SERVERS, Testbed};
use crate::{version_14, version_15};

pub(crate) const COORDINATOR: &str = "unix:coordinator-1.socket";
/// The database of the undecided transaction, which sets `key-0` and so on to 1.
pub(crate) const IN_DOUBT: u8 = 5;
/// Enough to lie on several masters.
pub(crate) const IN_DOUBT_KEYS: usize = 16;
/// Several times `--sync-every`.
pub(crate) const UNTIL_SYNCED: Duration = Duration::from_secs(5);
pub(crate) const NINETY_YEARS: u64 = 90 * 365 * 24 * 3600;

/// Starts one coordinator and four servers, each in a failure domain of its own.
pub(crate) fn start_cluster(testbed: &mut Testbed, coordinator_flags: &str) {
    start_cluster_of(testbed, &SERVERS, coordinator_flags);
}

pub(crate) fn start_cluster_of(testbed: &mut Testbed, servers: &[&str], coordinator_flags: &str) {
    start_coordinator(testbed, coordinator_flags);
    for name in servers {
        start_server(testbed, name, "");
    }
    testbed.await_servers(servers.len());
}

pub(crate) fn start_coordinator(testbed: &mut Testbed, flags: &str) {
    let settings = format!(
        "--segment-size {SEGMENT_SIZE} --lease {LEASE_US}us --suspect-after 20s --backup-wait 30s"
    );
    testbed.start("coordinator-1", &format!("{settings} {flags}"));
}

fn start_server(testbed: &mut Testbed, name: &str, flags: &str) {
    testbed.start(name, &format!("{} {flags}", server_flags(name)));
}

pub(crate) fn server_flags(name: &str) -> String {
    format!("--memory 64MiB --frames 48 --segment-size {SEGMENT_SIZE} --domain rack-of-{name}")
}

/// Returns all that the processes said.
pub(crate) fn record(binary: &Path, release: &Path) -> Vec<Passed> {
    let mut testbed = Testbed::new(binary, COORDINATOR);
    let relay = testbed.listen_in();
    start_cluster(&mut testbed, "--new-cluster");
    let redis = &mut testbed.front();
    write_tables(&testbed);
    write_collections(redis);
    testbed.json("snapshot create snapshots --name earlier");
    testbed.json("snapshot restore snapshots --table flights --as flights-before");
    testbed.json("snapshot restore snapshots --table flights --as flights-before --replace");
    move_tablets(&testbed);
    cause_takeover(&mut testbed);
    version_14::write(&testbed, redis);
    version_15::write(&testbed, redis);
    change_all(&testbed, redis);
    let expected = features::observe(&testbed, redis);
    fs::write(release.join(EXPECTED), format!("{expected:#}\n")).unwrap();
    save(&testbed).write(&release.join(SAVED));

    testbed.kill("front");
    let stopped = testbed.json("shutdown");
    let outcomes = list(&stopped["processes"]).iter();
    let sealed = outcomes.filter(|server| server["outcome"] == "sealed").count();
    assert_eq!(sealed, SERVERS.len(), "TMPDIR must be on a disk: {stopped}");
    testbed.await_exits();
    directories(&testbed).write(&release.join(SEALED));

    start_cluster(&mut testbed, "");
    let redis = &mut testbed.front();
    // A database that a front creates lies on one master, where a commit has only one phase.
    testbed.create_spread_table(&format!("db{IN_DOUBT}"));
    let select = format!("SELECT {IN_DOUBT}; SET key-0 0");
    assert_eq!(redis.ask(&select), "+OK; +OK");
    relay.withhold(ends_a_transaction);
    let pairs = (0..IN_DOUBT_KEYS).map(|number| format!(" key-{number} 1"));
    let commit = format!("MSET{}", String::from_iter(pairs));
    assert_eq!(redis.ask(&commit), "+OK");
    std::thread::sleep(UNTIL_SYNCED);
    testbed.kill_all();
    directories(&testbed).write(&release.join(KILLED));
    relay.take()
}

/// A client's decision, or the votes from which a master would make its own.
fn ends_a_transaction(envelope: &Envelope<'_>) -> bool {
    if envelope.header.kind != Kind::DataRequest {
        return envelope.header.kind == Kind::VoteResponse;
    }
    let mut items = Items::read(envelope.payload).unwrap();
    std::iter::from_fn(|| items.next_item().unwrap()).any(|item| item.op == Op::Decide)
}

pub(crate) fn directories(testbed: &Testbed) -> Archive {
    let mut archive = Archive::default();
    for name in SERVERS.into_iter().chain(["coordinator-1"]) {
        archive.add_folder(testbed.root(), name);
    }
    archive
}

fn save(testbed: &Testbed) -> Archive {
    testbed.json("snapshot create snapshots");
    fs::create_dir(testbed.root().join("exports")).unwrap();
    let databases = DATABASES.map(|number| format!("db{number}"));
    for table in databases.iter().map(String::as_str).chain(TABLES) {
        testbed.json(&format!("export {table} exports/{table}.jsonl"));
    }
    let mut archive = Archive::default();
    archive.add_folder(testbed.root(), "snapshots");
    archive.add_folder(testbed.root(), "exports");
    archive
}

fn write_tables(testbed: &Testbed) {
    // The drain and the takeover must meet indexes and an order.
    testbed.create_spread_table("flights");
    testbed.create_spread_table("ordered");
    let origins = ["EWR", "JFK", "LGA"];
    let row = |at: usize| format!("F{at},{},{}\n", at * 97 % 1_100, origins[at % 3]);
    let rows = "key,number,origin\n".to_owned() + &String::from_iter((0..16).map(row));
    let load = ["load", "-", "--format", "csv", "--table", "flights"];
    testbed.lines(&load, rows.as_bytes());
    let load = ["load", "-", "--format", "lines", "--table", "ordered"];
    testbed.lines(&load, "line\n".repeat(24).as_bytes());
    for command in [
        "table create ordered --ordered",
        "index create flights origin",
        "index create flights by-number --field number --numeric",
        "index create flights dropped --field key",
        "index drop flights dropped",
        "incr ordered counter 5 --ttl 90years",
        "put ordered renewed first --ttl 1h",
        "get ordered renewed --touch 80years",
        "put ordered renewed second --keep-ttl",
        "export ordered ordered.jsonl",
        "load ordered.jsonl --table kept --keep-versions",
        "rm kept 1",
    ] {
        testbed.json(command);
    }
}

/// Sends commands, none of which may fail.
pub(crate) fn send(redis: &mut Connection, commands: &str) {
    let replies = redis.ask(commands);
    let has_failed = replies.split("; ").any(|reply| reply.starts_with('-'));
    assert!(!has_failed, "{replies}");
}

/// `words` once for each number, which takes the place of `#`.
pub(crate) fn each(numbers: std::ops::Range<usize>, words: &str) -> String {
    let all = numbers.map(|number| words.replace('#', &number.to_string()));
    Vec::from_iter(all).join(" ")
}

/// Each type once in one object, and once in a tree of parts.
fn write_collections(redis: &mut Connection) {
    for (size, count) in [("small", 5), ("large", 1_000)] {
        for (command, words) in [
            ("HSET hash", "field-# value-#"),
            ("RPUSH list", "element-#"),
            ("SADD set", "member-#"),
            ("ZADD zset", "#.5 member-#"),
        ] {
            send(redis, &format!("{command}-{size} {}", each(0..count, words)));
        }
    }
    // Enough parts for a tree of three levels.
    let long = format!("#-{}", "x".repeat(1_000));
    send(redis, &format!("RPUSH list-deep {}", each(0..600, &long)));
    send(redis, &format!("HSET hash-wide one {}", "w".repeat(100_000)));
    send(redis, "ZADD zset-small -inf lowest -2.25 negative inf highest");
    send(redis, "SET string text; INCRBY counter 7");
    send(redis, &format!("SET expiring soon EX {NINETY_YEARS}"));
    // The front escapes the empty key, and what begins as its own objects do.
    let marked = b"\xffRKRESP1 is the mark";
    for key in [&marked[..], b""] {
        assert_eq!(redis.call(&[b"SET", key, marked]).1, "OK");
    }
}

fn move_tablets(testbed: &Testbed) {
    for command in ["drain 2", "undrain 2", "balance now", "slow", "clients"] {
        testbed.lines(&Vec::from_iter(command.split(' ')), &[]);
    }
}

/// Gives one master a standby, which then takes its tablets over.
fn cause_takeover(testbed: &mut Testbed) {
    let restart = |testbed: &mut Testbed, flags| {
        testbed.kill(SERVERS[3]);
        start_server(testbed, SERVERS[3], flags);
        testbed.await_servers(SERVERS.len());
    };
    restart(testbed, "--standby-from 0");
    // The new master gets a tablet of a new table. Its standby needs a closed segment.
    testbed.create_spread_table("adopted");
    let mut keys = (0..32).cycle().map(|number| number.to_string());
    let is_ready = || {
        testbed.lines(&["put", "adopted", &keys.next()?, "-"], &vec![0; 400 << 10]);
        let status = testbed.json("status");
        list(&status["standbys"]).iter().any(|standby| standby["state"] == "ready").then_some(())
    };
    eventually("a standby is ready", is_ready).unwrap();
    restart(testbed, "");
    testbed.json("table drop adopted");
}

/// Changes after the first snapshot, which free parts and give collections other keys.
fn change_all(testbed: &Testbed, redis: &mut Connection) {
    testbed.json(r#"put flights F1 {"number":-1.5,"origin":"SFO"}"#);
    testbed.json("rm flights F2");
    send(redis, &format!("HDEL hash-large {}", each(0..600, "field-#")));
    send(redis, "LTRIM list-large 100 -1; LSET list-deep 300 middle");
    send(redis, "COPY set-large copied; RENAME copied renamed");
    send(redis, "COPY zset-large moved; MOVE moved 3");
    send(redis, "COPY list-large removed; DEL removed");
    send(redis, &format!("EXPIRE zset-large {NINETY_YEARS}"));
    send(redis, "MULTI; INCR counter; HINCRBY hash-small total 3; EXEC");
    let script = "return redis.call('SMOVE', 'set-small', 'set-other', 'member-0')";
    assert_eq!(redis.eval(script), ":1");
}
