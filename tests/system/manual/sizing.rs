//! The figures of `docs/sizing.md` are those of the code, and describe a real master.

use ramkeep_command_runtime::sizing::{RamSupply, ServerShape};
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

fn data_text(ram: u64, segment_size: u64, servers: u64) -> String {
    let data =
        ServerShape::usual(segment_size).data_that_survives(ram, servers) as f64 / GIB as f64;
    match data < 1.0 {
        true => format!("{:.0} MiB", data * 1024.0),
        false => format!("{data:.*} GiB", usize::from(data < 10.0)),
    }
}

#[test]
fn the_table_of_ram_has_the_memory_that_servers_derive() {
    let sizes = [(768, 2), (1_024, 2), (1_536, 2), (4_096, 2), (16_384, 4), (65_536, 8)];
    let rows = sizes.map(|(ram, segment)| {
        let memory = ServerShape::usual(segment << 20).within(ram << 20).memory >> 20;
        format!("iB | {segment}MiB | {memory}MiB | {} |", data_text(ram << 20, segment << 20, 3))
    });
    let text = page::read("sizing").replace(',', "");
    assert!(rows.iter().all(|row| text.contains(row)), "{rows:#?}");
}

#[test]
fn the_table_of_machines_has_the_sizes_that_servers_derive() {
    let rows = [4, 8, 16, 32, 64, 256].map(|ram| {
        let machine = RamSupply::of_machine(ram * GIB);
        let segment = u64::from(machine.segment_size());
        let cells = [3, 4, 10].map(|servers| data_text(machine.server_share(), segment, servers));
        format!("| {ram} GiB | {}MiB | {} |\n", segment >> 20, cells.join(" | "))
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
