//! The figures of `docs/sizing.md` are those of the code, and describe a real master.

use ramkeep_command_runtime::SizeOrAuto;
use ramkeep_command_runtime::sizing::ServerShape;
use ramkeep_wire::entry::object_len;
use ramkeep_wire::limits::{self, segment_size_for};
use ramkeep_wire::ram::usable_memory;

use super::page;
use crate::harness::{MEMORY, await_that};
use crate::support::single_server;

const GIB: u64 = 1 << 30;
/// Bytes of the index for each object.
const INDEX: usize = 16;

#[test]
#[ignore = "long"]
fn a_real_master_has_the_room_that_the_formulas_give() {
    const OBJECTS: usize = 50_000;
    let text = page::read("sizing");
    let overhead = object_len(0, 0) + INDEX;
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
    let error =
        figure("room") - (usable_memory(MEMORY, segment_size_for(MEMORY).into()) as f64 - taken);
    assert!(error.abs() < segment_size_for(MEMORY).into(), "{error}");
}

/// A server with default settings, TLS and frames on a disk, as the page's tables assume.
fn default_shape(segment_size: u64, replica_memory: Option<SizeOrAuto>) -> ServerShape {
    ServerShape {
        has_master: true,
        has_backup: true,
        segment_size,
        replicas: Some(2),
        frames: None,
        stored_frames: 0,
        replica_memory,
        is_in_memory: false,
        workers: 1,
        listeners: 1,
        has_tls: true,
    }
}

#[test]
fn the_table_of_ram_has_the_memory_that_servers_derive() {
    let text = page::read("sizing").replace(',', "");
    for (ram, segment) in [(768, 2), (1_024, 2), (1_536, 2), (3_072, 2), (12_288, 4), (49_152, 8)] {
        let memory = default_shape(segment << 20, None).within(ram << 20, None).memory;
        let data = 0.8 * 2.0 * usable_memory(memory, segment << 20) as f64 / GIB as f64;
        let data = match data < 1.0 {
            true => format!("{:.0} MiB", data * 1024.0),
            false => format!("{data:.*} GiB", usize::from(data < 10.0)),
        };
        let row = format!("iB | {segment}MiB | {}MiB | {data} |", memory >> 20);
        assert!(text.contains(&row), "--ram {ram}MiB: {row}");
    }
}

#[test]
fn the_table_of_machines_has_the_sizes_that_servers_derive() {
    let rows =
        [(4, 2), (8, 2), (16, 4), (32, 8), (64, 8), (256, 8)].map(|(ram, segment): (u64, u64)| {
            let data = |(machines, replica_memory): (u32, _)| {
                let shape = default_shape(segment << 20, replica_memory);
                let usable =
                    usable_memory(shape.within(ram * GIB / 4 * 3, None).memory, segment << 20);
                let data = 0.8 * f64::from(machines - 1) * usable as f64 / GIB as f64;
                format!("{data:.*} GiB", usize::from(data < 10.0))
            };
            let cells = [(3, None), (4, None), (10, None), (3, Some(SizeOrAuto::Auto))].map(data);
            format!("| {ram} GiB | {segment}MiB | {} |\n", cells.join(" | "))
        });
    assert!(page::read("sizing").contains(&rows.concat()), "\n{}", rows.concat());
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
