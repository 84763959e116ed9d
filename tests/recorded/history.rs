//! The life of the cluster whose directories and traffic are recorded.

use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant};

use ramkeep_cluster::blocking::eventually;
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::hello::{Hello, Proof};
use ramkeep_wire::limits::{MAX_KEY, MAX_TABLE_NAME, MAX_VALUE};
use ramkeep_wire::{ClusterId, Party, postcards};
use serde_json::{Value, json};

use crate::archive::Archive;
use crate::directories::{self, DIRECTORIES, EARLIER_JOURNAL};
use crate::relay::Passed;
use crate::testbed::{SERVERS, Testbed};
use crate::{relay, transcripts};

pub(crate) const FRAMES: u32 = 64;
pub(crate) const SEGMENT_SIZE: u32 = 2 << 20;
pub(crate) const LEASE_US: u32 = 1_000_000;
const COORDINATORS: [&str; 3] = ["coordinator-1", "coordinator-2", "coordinator-3"];
/// The time to live of objects that are alive when the cluster is killed, and overdue in the tests.
const SHORT_LIFE: Duration = Duration::from_secs(20);
/// Each round writes about 10 MB.
const MAX_CLEANING_ROUNDS: usize = 25;
/// A longer mirror is left out of the recording.
const MAX_MIRROR_BYTES: u64 = 32 << 10;

/// `further` is the traffic of another cluster, which gives more examples of envelopes.
pub(crate) fn record(binary: &Path, release: &Path, further: Vec<Passed>) {
    let addresses = COORDINATORS.map(|name| format!("unix:{name}.socket"));
    // What a backup on a disk answers depends on the time of its syncs, so it could not be replayed.
    let mut testbed = Testbed::within(Path::new("/dev/shm"), binary, &addresses.join(","));
    let relay = testbed.listen_in();
    let peers = (1..).zip(&addresses).map(|(id, at)| format!("{id}={at}"));
    // Small partitions spread a log over several recovery masters.
    let coordinator = format!(
        "--new-cluster --peers {} --segment-size {SEGMENT_SIZE} --lease {LEASE_US}us \
         --suspect-after 20s --backup-wait 30s --election-timeout 1s --partition-size 1KiB",
        peers.collect::<Vec<_>>().join(",")
    );
    let server = format!("--memory 24MiB --frames {FRAMES} --segment-size {SEGMENT_SIZE}");
    for name in COORDINATORS {
        testbed.start(name, &coordinator);
    }
    for name in SERVERS {
        testbed.start(name, &server);
    }
    testbed.await_servers(SERVERS.len());
    let mut archive = Archive::default();
    let mut gone = Vec::new();

    // Two masters must clean their logs, and the one that is killed must have objects.
    testbed.create_spread_table("both");
    write_objects(&testbed, "first", &mut gone);
    administer(&testbed, "first");
    let fullest = cause_cleaning(&testbed);
    let calm = relay.take();
    testbed.kill(fullest);
    testbed.start(fullest, &server);
    testbed.await_servers(SERVERS.len());

    // The third coordinator misses so much that it catches up by a snapshot.
    testbed.kill(COORDINATORS[2]);
    archive.add(EARLIER_JOURNAL, &cause_snapshot(&testbed));
    testbed.start(COORDINATORS[2], &coordinator);
    write_objects(&testbed, "second", &mut gone);
    administer(&testbed, "second");
    assert!(!testbed.succeeds("table list --insecure"), "it is refused");
    // The leader checks the other coordinators. What it finds depends on the machine.
    testbed.run(&["doctor"], &[]);

    write_large_objects(&testbed);
    let mut expected = directories::observe(&testbed);
    let overdue = Instant::now();
    write_short_lives(&testbed, &mut gone);
    testbed.kill_all();
    assert!(overdue.elapsed() < SHORT_LIFE, "the machine is too slow");
    expected["gone"] = gone.into();
    expected["dropped"] = json!(["dropped-first", "dropped-second"]);

    // The mirrors have the useless commands in encrypted form, which does not compress.
    // `version_16.rs` records small ones.
    for name in SERVERS {
        let mirror = testbed.root().join(name).join("mirror");
        if fs::metadata(&mirror).unwrap().len() > MAX_MIRROR_BYTES {
            fs::remove_file(mirror).unwrap();
        }
    }
    for name in COORDINATORS.iter().chain(&SERVERS) {
        archive.add_folder(testbed.root(), name);
    }
    archive.write(&release.join(DIRECTORIES));
    directories::write_expected(&expected, release);
    transcripts::record_cluster(&calm, &[relay.take(), further].concat(), release);
    std::thread::sleep(SHORT_LIFE);
}

/// Makes the table `name`, and changes `both`, whose objects so lie on both sides of the recovery.
fn write_objects(testbed: &Testbed, name: &str, gone: &mut Vec<Value>) {
    let rows = |count: usize| -> String {
        let row = |number| format!("row-{number},{name} {number}\n");
        "key,value\n".to_owned() + &(0..count).map(row).collect::<String>()
    };
    let count = if name == "first" { 48 } else { 24 };
    for (table, count) in [("both", count), (name, 8)] {
        let load = ["load", "-", "--format", "csv", "--table", table];
        testbed.lines(&load, rows(count).as_bytes());
    }
    for number in count - 8..count {
        let key = format!("row-{number}");
        let version = &testbed.json(&format!("rm both {key}"))["version"];
        gone.push(json!({ "table": "both", "key": key, "version": version }));
    }
    for command in [
        "incr both counter 21",
        "incr TABLE negative -- -5",
        "incr TABLE highest 9223372036854775807",
        "put TABLE text-then-counter 41",
        "incr TABLE text-then-counter 1",
        "incr TABLE counter-then-text 1",
        "put TABLE counter-then-text 12345678",
        "put TABLE returned once",
        "rm TABLE returned",
        "put TABLE returned twice",
        "put TABLE expiring far --ttl 90years",
        "put TABLE renewed far --ttl 1h",
        "expire TABLE renewed 80years",
        "put TABLE persisted kept --ttl 1h",
        "persist TABLE persisted",
        "put TABLE overwritten old --ttl 1h",
        "put TABLE overwritten new",
        "incr TABLE expiring-counter 3",
        "expire TABLE expiring-counter 70years",
        "incr TABLE expiring-counter 4",
    ] {
        testbed.json(&command.replace("TABLE", name));
    }
    let every_byte: Vec<u8> = (0..=u8::MAX).collect();
    put(testbed, name, b"\xff\xfe\x01\n\t", &every_byte);
    put(testbed, name, "clé 鍵".as_bytes(), b"");
    testbed.json(&format!("put {name} expired soon --ttl 1ms"));
    gone.push(json!({ "table": name, "key": "expired", "version": 1 }));
}

fn put(testbed: &Testbed, table: &str, key: &[u8], value: &[u8]) {
    let words = [b"put", table.as_bytes(), key, b"-"].map(OsStr::from_bytes);
    testbed.lines(&words, value);
}

fn administer(testbed: &Testbed, name: &str) {
    for command in [
        "revoke --everyone --all-tables write,admin",
        "grant --user NAME-reader --table NAME read",
        "grant --user NAME-admin --all-tables all",
        "grant --everyone --table NAME read,write",
        "grant --user NAME-revoked --table both all",
        "revoke --user NAME-revoked --table both write",
        "user block NAME-user",
        "user block --server NAME-server",
        "user block NAME-unblocked",
        "user unblock NAME-unblocked",
        "table quota NAME 64KiB",
        "table quota both 1GiB",
        "table quota both none",
        "table create empty-NAME",
        "table create dropped-NAME",
        "put dropped-NAME key value",
        "grant --user NAME-reader --table dropped-NAME read",
        "table quota dropped-NAME 1MiB",
        "table drop dropped-NAME",
        "table create again-NAME",
        "put again-NAME before drop",
        "table drop again-NAME",
        "table create again-NAME",
        "put again-NAME after drop",
    ] {
        testbed.json(&command.replace("NAME", name));
    }
}

/// Overwrites large values until two masters have moved live objects. Zeros take no room in git.
/// Returns the server with the longest log, which may keep several recovery masters busy.
fn cause_cleaning(testbed: &Testbed) -> &'static str {
    let keys: Vec<_> = (0..8).map(|number| format!("filler-{number}")).collect();
    // The cleaner prefers segments without live objects, so each gets a few small ones.
    testbed.create_spread_table("pins");
    let mut pins = 0..;
    for _ in 0..MAX_CLEANING_ROUNDS {
        for key in keys.iter().chain(&keys) {
            put(testbed, "both", key.as_bytes(), &vec![0; 600 << 10]);
            let rows = pins.by_ref().take(8).map(|number| format!("{number},\n"));
            let rows = format!("key,value\n{}", String::from_iter(rows));
            testbed.lines(&["load", "-", "--format", "csv", "--table", "pins"], rows.as_bytes());
        }
        for key in &keys {
            testbed.json(&format!("rm both {key}"));
        }
        let status = testbed.json("status");
        let servers = status["servers"].as_array().unwrap().iter();
        let has_cleaned = |server: &&Value| server["memory"]["cleaning"]["relocated"] != 0;
        if servers.clone().filter(has_cleaned).count() >= 2 {
            let long = servers.max_by_key(|server| server["memory"]["segments"].as_u64());
            let long = long.unwrap();
            let is_it = |name: &&str| long["address"] == format!("unix:{name}.socket");
            testbed.json("table drop pins");
            return SERVERS.into_iter().find(is_it).unwrap();
        }
    }
    panic!("too few masters have moved objects: {}", testbed.json("status")["servers"]);
}

/// Has the leader decide useless commands until the first coordinator takes a snapshot. Returns
/// the journal that this snapshot replaces.
fn cause_snapshot(testbed: &Testbed) -> Vec<u8> {
    const AT_ONCE: u64 = 40;
    let own = testbed.root().join(COORDINATORS[0]);
    let link = testbed.root().join("link");
    fs::hard_link(own.join("journal"), &link).unwrap();
    let leader = eventually("a leader", || testbed.json("status")["leader"].as_u64()).unwrap();
    let socket = format!("coordinator-{leader}.behind");
    let mut stream = relay::connect(&testbed.root().join(socket));
    let nobody = Party::NONE;
    let mut exchange = |kind, payload: Vec<u8>, count, answers| {
        let mut bytes = Vec::new();
        // A hello names its version in the place of the correlation.
        let first = u64::from(ramkeep_wire::ProtocolVersion::OLDEST.0);
        for correlation in first..first + count {
            let header = Header::new(kind, correlation, nobody, nobody);
            envelope::append(&mut bytes, header, &payload);
        }
        stream.write_all(&bytes).unwrap();
        (0..answers).for_each(|_| drop(relay::receive(&mut stream).unwrap()));
    };
    let hello = Hello { cluster: ClusterId::default(), from: nobody, to: nobody, nonce: [1; 16] };
    exchange(Kind::Hello, postcards::encode(&hello), 1, 1);
    exchange(Kind::Proof, postcards::encode(&Proof { mac: [0; 32] }), 1, 0);
    let name = "x".repeat(MAX_TABLE_NAME);
    let once = None;
    let request = postcards::encode(&Request::DropTable { name, once });
    while !own.join("snapshot").exists() {
        exchange(Kind::CoordinatorRequest, request.clone(), AT_ONCE, AT_ONCE);
    }
    fs::read(link).unwrap()
}

fn write_large_objects(testbed: &Testbed) {
    put(testbed, "both", &vec![b'k'; MAX_KEY], b"the longest key");
    put(testbed, "both", b"the longest value", &vec![b'v'; MAX_VALUE]);
}

/// Each of these objects replaces one that would never expire.
fn write_short_lives(testbed: &Testbed, gone: &mut Vec<Value>) {
    for key in ["overdue-1", "overdue-2", "overdue-3"] {
        testbed.json(&format!("put both {key} lasting"));
        let put = format!("put both {key} brief --ttl {}s", SHORT_LIFE.as_secs());
        let version = &testbed.json(&put)["version"];
        gone.push(json!({ "table": "both", "key": key, "version": version }));
    }
}
