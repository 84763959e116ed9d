//! The formulas of `docs/sizing.md` describe a real master, and its example follows from them.

use ramkeep_wire::entry::object_len;
use ramkeep_wire::limits::{self, FRAME_RESERVE_DIVISOR, segment_size_for};
use ramkeep_wire::ram::{FramesPlace, ServerRam};

use super::page;
use crate::harness::{MEMORY, await_that};
use crate::support::single_server;

const GIB: u64 = 1 << 30;
/// Bytes of the index for each object.
const INDEX: usize = 16;
const USABLE: &str = "usable = (M - 6 S) × 31/32 × (1 - 45 M / S²)";

/// The formula [`USABLE`].
fn usable(memory: u64) -> f64 {
    let m = memory as f64;
    let s = f64::from(segment_size_for(memory));
    (m - 6.0 * s) * 31.0 / 32.0 * (1.0 - 45.0 * m / (s * s))
}

#[test]
#[ignore = "long"]
fn a_real_master_has_the_room_that_the_formulas_give() {
    const OBJECTS: usize = 50_000;
    let text = page::read("sizing");
    let overhead = object_len(0, 0) + INDEX;
    assert!(text.contains(USABLE));
    assert!(text.contains(&format!("An object takes {overhead} bytes beside")));

    let cluster = single_server();
    let rows = format!("{}\n", "v".repeat(100)).repeat(OBJECTS);
    let loaded = cluster.run_with(&["load", "-", "--table", "t"], rows.as_bytes());
    assert_eq!(loaded.code(), 0, "{loaded:?}");
    let figure = |name: &str| cluster.json(&["status"])["memory"][name].as_f64().unwrap();
    await_that("all are counted", || figure("objects") == OBJECTS as f64);

    assert!((figure("overhead_per_object") - overhead as f64).abs() < 2.0);
    // The log grows by whole segments.
    let taken = figure("payload") + (OBJECTS * overhead) as f64;
    let error = figure("room") - (usable(MEMORY) - taken);
    assert!(error.abs() < segment_size_for(MEMORY).into(), "{error}");
}

#[test]
fn the_example_follows_from_the_formulas() {
    const MEMORY: u64 = 14 * GIB;
    const COPIES: u64 = 2;
    let text = page::read("sizing");
    let example = page::section(&text, "Example: 100 GB");
    let objects = |value: usize| 100e9 / (20 + value) as f64;
    let data = |value| objects(value) * (object_len(20, value) + INDEX) as f64;
    let servers = |value| (1.0 + data(value) / (0.8 * usable(MEMORY))).ceil();
    let segment = u64::from(segment_size_for(MEMORY));
    let copies = COPIES * MEMORY / segment;
    let frames = copies * 3 / 2;
    assert!(frames - frames / FRAME_RESERVE_DIVISOR as u64 > copies);

    let server = ServerRam {
        memory: MEMORY,
        segment_size: segment,
        frames: frames * segment,
        frames_place: FramesPlace::Memory,
        workers: 4,
        listeners: 1,
        has_tls: true,
    };
    let results = [
        "result".to_owned(),
        format!("{:.0} million", objects(100) / 1e6),
        format!("{:.1} GiB", data(100) / GIB as f64),
        format!("{:.1} GiB", usable(MEMORY) / GIB as f64),
        servers(100).to_string(),
        frames.to_string(),
        format!("{} GiB", server.bound() / GIB),
    ];
    let listed = page::rows(example).map(|row| row[2]);
    assert_eq!(Vec::from_iter(listed), results);
    let flags = format!("--segment-size {}MiB --frames {frames}", segment >> 20);
    assert!(example.contains(&format!("--memory {}GiB {flags}", MEMORY / GIB)));
    assert!(example.contains(&format!("need {} servers", servers(1_000))));
}

#[test]
fn the_limits_are_those_of_the_code() {
    use ramkeep_coordinator::limits::{MAX_CLIENTS, MAX_CLIENTS_PER_USER};

    let text = page::read("sizing").replace(',', "");
    let cells = page::rows(page::section(&text, "Limits")).map(|row| row[1]);
    let listed: Vec<usize> = cells
        .flat_map(|cell| cell.split([' ', ';']))
        .filter_map(|word| word.parse().ok())
        .collect();
    let expected = [
        limits::MAX_KEY,
        limits::MAX_VALUE,
        limits::MAX_TABLE_NAME,
        limits::MAX_TABLES,
        limits::MAX_SERVERS,
        limits::MAX_CONNECTIONS,
        MAX_CLIENTS,
        MAX_CLIENTS_PER_USER,
        limits::MAX_GRANTS,
        limits::MAX_GRANTS_PER_TABLE,
        limits::MAX_QUOTAS,
    ];
    assert_eq!(listed, expected);
}
