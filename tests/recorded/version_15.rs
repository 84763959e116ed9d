//! The data that came with cluster version 15: deadlines of hash fields, strings in pieces, tables that
//! are kept together, and the setting of keyspace notifications. `degraded.rs` has degraded writes.

use std::time::Duration;

use serde_json::Value;

use crate::client::Connection;
use crate::directories::list;
use crate::second_history::{NINETY_YEARS, each, send};
use crate::testbed::Testbed;

/// A deadline in the year 2096, in milliseconds.
const DEADLINE: u64 = 4_000_000_000_000;
/// The hashes whose first fields have deadlines, with the number of fields that were written.
const HASHES: [(&str, usize); 2] = [("fields-small", 6), ("fields-large", 1_000)];
/// The appends of 1,000 bytes that make `pieces-appended`.
const APPENDS: usize = 40;
/// The length of `pieces-patched`. One object could hold it.
const PATCHED_BYTES: usize = 900_000;
/// The length of `pieces-bitmap`.
const BITMAP_BYTES: usize = 300_000;
/// A front has made the first, and an operator has placed the second.
const TOGETHER: [&str; 2] = ["db0", "flights"];

/// Whether a release with this `features.json` has the data.
pub(crate) fn is_recorded(expected: &Value) -> bool {
    expected["redis"].get("0 pieces-appended").is_some()
}

pub(crate) fn write(testbed: &Testbed, redis: &mut Connection) {
    testbed.json("table together flights");
    write_field_deadlines(redis);
    write_pieces(redis);
    send(redis, "CONFIG SET notify-keyspace-events Egx; SET announced x; DEL announced");
}

/// In each hash, field 0 is stored but overdue, 1 and 2 expire late, and 3 has lost its deadline.
fn write_field_deadlines(redis: &mut Connection) {
    for (key, fields) in HASHES {
        send(redis, &format!("HSET {key} {}", each(0..fields, "field-# value-#")));
        send(redis, &format!("HPEXPIREAT {key} {DEADLINE} FIELDS 2 field-1 field-3"));
        send(redis, &format!("HPEXPIREAT {key} {} FIELDS 1 field-2", DEADLINE + 1));
        send(redis, &format!("HPERSIST {key} FIELDS 1 field-3"));
        send(redis, &format!("HPEXPIRE {key} 1000 FIELDS 1 field-0"));
    }
    // These hashes end with their last field, or earlier with their own deadline.
    let all = format!("FIELDS 600 {}", each(0..600, "field-# value-#"));
    send(redis, &format!("HSETEX fields-all PXAT {DEADLINE} {all}"));
    send(redis, &format!("HSETEX fields-and-key PXAT {DEADLINE} FIELDS 1 field-1 value-1"));
    send(redis, &format!("HSET fields-and-key lasting x; EXPIRE fields-and-key {NINETY_YEARS}"));
    std::thread::sleep(Duration::from_millis(1_100));
}

fn appended(number: usize) -> String {
    format!("{number:x<1000}")
}

fn write_pieces(redis: &mut Connection) {
    for number in 0..APPENDS {
        send(redis, &format!("APPEND pieces-appended {}", appended(number)));
    }
    send(redis, &format!("SETRANGE pieces-patched {} end", PATCHED_BYTES - 3));
    send(
        redis,
        &format!("SETRANGE pieces-patched 500000 mid; EXPIRE pieces-patched {NINETY_YEARS}"),
    );
    send(redis, &format!("SETBIT pieces-bitmap {} 1", BITMAP_BYTES * 8 - 1));
    send(redis, "BITFIELD pieces-bitmap SET u8 800000 255");
}

/// What `features.json` does not show: the deadlines themselves, and that overdue fields stay away.
pub(crate) fn assert_holds_deadlines(redis: &mut Connection) {
    assert_eq!(redis.ask("SELECT 0"), "+OK");
    for (key, fields) in HASHES {
        let deadlines =
            redis.ask(&format!("HPEXPIRETIME {key} FIELDS 5 {}", each(0..5, "field-#")));
        assert_eq!(deadlines, format!("[:-2 :{DEADLINE} :{} :-1 :-1]", DEADLINE + 1), "{key}");
        assert_eq!(redis.ask(&format!("HLEN {key}")), format!(":{}", fields - 1));
    }
    for key in ["fields-all", "fields-and-key"] {
        let deadline = redis.ask(&format!("HPEXPIRETIME {key} FIELDS 1 field-1"));
        assert_eq!(deadline, format!("[:{DEADLINE}]"), "{key}");
    }
}

/// What only the directories of a cluster hold, and no export.
pub(crate) fn assert_holds_settings(testbed: &Testbed, redis: &mut Connection) {
    let tables = testbed.json("table list");
    for name in TOGETHER {
        let table = list(&tables["tables"]).iter().find(|table| table["name"] == name).unwrap();
        assert_eq!(table["together"], true, "{name}");
    }
    assert_eq!(testbed.json("min-replicas")["min_replicas"], 1);
    assert_eq!(redis.ask("CONFIG GET notify-keyspace-events"), "[notify-keyspace-events gxE]");
}

/// Fields change beside those with deadlines, and the strings in pieces grow and are patched.
pub(crate) fn assert_data_changes(redis: &mut Connection) {
    for (key, fields) in HASHES {
        let replies = redis.ask(&format!("HSET {key} field-0 anew; HLEN {key}"));
        assert_eq!(replies, format!(":1; :{fields}"));
        let deadlines = redis.ask(&format!("HPEXPIRETIME {key} FIELDS 2 field-0 field-1"));
        assert_eq!(deadlines, format!("[:-1 :{DEADLINE}]"));
        assert_eq!(redis.ask(&format!("HPERSIST {key} FIELDS 2 field-1 field-4")), "[:1 :-1]");
    }
    assert_eq!(redis.ask("HDEL fields-all field-0; HLEN fields-all"), ":1; :599");
    assert_eq!(redis.ask("APPEND pieces-appended end"), format!(":{}", APPENDS * 1_000 + 3));
    assert!(
        redis.ask("GET pieces-appended") == String::from_iter((0..APPENDS).map(appended)) + "end"
    );
    assert_eq!(redis.ask("SETRANGE pieces-patched 500003 dle"), format!(":{PATCHED_BYTES}"));
    let replies = redis.ask("GETRANGE pieces-patched 500000 500005; GETRANGE pieces-patched -3 -1");
    assert_eq!(replies, "middle; end");
    assert_eq!(redis.ask("PERSIST pieces-patched"), ":1");
    assert_eq!(redis.ask("SETBIT pieces-bitmap 0 1; BITCOUNT pieces-bitmap"), ":0; :10");
}
