//! A table begins on one master, and spreads on request, by size, by load, or as a cache.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use ramkeep_client::blocking::{BlockingClient, BlockingTable};
use ramkeep_client::{Client, PollMode};
use serde_json::json;

use crate::harness::{Cluster, MEMORY, await_that};
use crate::support::StopOnDrop;

/// A deadline that an overloaded machine keeps.
const DEADLINE: Duration = Duration::from_secs(120);
/// A master of this size has room for about 1,250 large values.
const SMALL_MEMORY: u64 = 32 << 20;
const BATCH: usize = 32;
const WRITERS: usize = 4;

/// The value that a key gets in a round of writes.
type ValueOf = fn(usize, usize) -> String;

/// 16,000 bytes.
fn large_value(key: usize, round: usize) -> String {
    format!("{key:08}{round:08}").repeat(1_000)
}

/// Clients and backups only copy this. With an index on `a.b.c.n`, its master parses it at each level.
fn nested_document(key: usize, round: usize) -> String {
    let padding = "0,".repeat(500);
    format!(r#"{{"a":{{"b":{{"c":{{"n":{key},"rest":[{padding}{round}]}}}}}}}}"#)
}

/// Starts a cluster in which a saturated server keeps its lease, and is not declared crashed.
fn start(servers: usize, memory: u64) -> (Cluster, BlockingClient) {
    let flags = format!(
        "--servers={servers} --min-replicas=2 --coordinators=1 --workers=1 --poll=never --lease=2s \
         --suspect-after=30s"
    );
    let cluster = Cluster::start_with(memory, &Vec::from_iter(flags.split(' ')));
    let builder = Client::builder().coordinators(cluster.addresses.clone());
    let builder = builder.poll_mode(PollMode::Never).deadline(DEADLINE);
    (cluster, BlockingClient::connect_with(builder).unwrap())
}

fn write(table: &BlockingTable, keys: Range<usize>, value: ValueOf, round: usize) {
    for batch in Vec::from_iter(keys).chunks(BATCH) {
        let items = Vec::from_iter(batch.iter().map(|key| (key.to_string(), value(*key, round))));
        let written = table.multi_write(&items);
        assert!(written.iter().all(Result::is_ok), "{written:?}");
    }
}

fn assert_has(table: &BlockingTable, keys: Range<usize>, value: ValueOf, round: usize) {
    let names = Vec::from_iter(keys.clone().map(|key| key.to_string()));
    let objects = names.chunks(BATCH).flat_map(|batch| table.multi_read(batch).unwrap());
    for (key, found) in keys.zip(objects) {
        assert!(found.is_some_and(|object| object.value == value(key, round)), "key {key}");
    }
}

fn assert_placed(cluster: &Cluster, table: &str, placement: &str, cause: &str, owners: usize) {
    let listed = cluster.listed_table(table);
    assert_eq!([&listed["placement"], &listed["cause"]], [placement, cause], "{listed}");
    assert_eq!(listed["servers"].as_array().unwrap().len(), owners, "{listed}");
}

/// Asks seldom, because each question starts a process that competes with the cluster.
fn await_placement(cluster: &Cluster, table: &str, wanted: &[&str]) {
    let began = Instant::now();
    loop {
        let listed = cluster.listed_table(table);
        if wanted.contains(&listed["placement"].as_str().unwrap()) {
            return;
        }
        assert!(began.elapsed() < DEADLINE, "not {wanted:?}: {listed}");
        thread::sleep(Duration::from_millis(100));
    }
}

/// Overwrites the keys until the table has spread, and kills its first master as soon as that begins.
fn spread_through_a_kill(cluster: &Cluster, table: &BlockingTable, keys: usize, value: ValueOf) {
    let name = table.name();
    assert_placed(cluster, name, "one_master", "default", 1);
    let first = cluster.owners_of(name)[0];
    let keys_of = |writer: usize| writer * keys / WRITERS..(writer + 1) * keys / WRITERS;
    let is_over = AtomicBool::new(false);
    let work = |writer: usize| {
        let mut round = 0;
        write(table, keys_of(writer), value, round);
        while !is_over.load(Relaxed) {
            // The next round would hide a lost write.
            assert_has(table, keys_of(writer), value, round);
            round += 1;
            write(table, keys_of(writer), value, round);
        }
        round
    };
    let rounds = thread::scope(|scope| {
        let stop = StopOnDrop(&is_over);
        let writers = Vec::from_iter((0..WRITERS).map(|writer| scope.spawn(move || work(writer))));
        await_placement(cluster, name, &["spreading", "spread"]);
        first.kill();
        await_placement(cluster, name, &["spread"]);
        await_that("several others have the table", || {
            let owners = cluster.owners_of(name);
            owners.len() > 1 && !owners.contains(&first)
        });
        drop(stop);
        Vec::from_iter(writers.into_iter().map(|writer| writer.join().unwrap()))
    });
    for (writer, round) in rounds.into_iter().enumerate() {
        assert_has(table, keys_of(writer), value, round);
    }
}

#[test]
fn new_tables_lie_on_one_master_each_and_use_all_masters() {
    let (cluster, client) = start(3, SMALL_MEMORY);
    client.create_table("a").unwrap();
    cluster.json(&["table", "create", "b"]);
    cluster.run_with(&["load", "-", "--table", "c", "--json"], b"row\n").json();
    let owners = ["a", "b", "c"].map(|name| {
        assert_placed(&cluster, name, "one_master", "default", 1);
        cluster.owners_of(name)[0].id
    });
    assert_eq!(BTreeSet::from(owners).len(), 3);
    let text = cluster.run(&["table", "list"]).stdout();
    let words = Vec::from_iter(text.split_whitespace()).join(" ");
    let row = format!("1 b {} one master: that is the default", owners[1]);
    assert!(words.contains(&row), "{text}");
}

#[test]
fn a_table_is_spread_and_gathered_on_request() {
    let (cluster, client) = start(3, SMALL_MEMORY);
    client.create_spread_table("wide").unwrap();
    assert_placed(&cluster, "wide", "spread", "requested", 3);

    let table = client.create_table("t").unwrap();
    let said = cluster.run(&["table", "spread", "t"]).stdout();
    // On a busy machine the command may stop waiting, and then says so.
    if said.contains("is spreading") {
        await_placement(&cluster, "t", &["spread"]);
    }
    assert_placed(&cluster, "t", "spread", "requested", 3);
    write(&table, 0..BATCH, large_value, 0);

    assert_eq!(cluster.json(&["table", "together", "t"]), json!({ "name": "t", "together": true }));
    await_that("the table is gathered", || cluster.owners_of("t").len() == 1);
    assert_placed(&cluster, "t", "together", "requested", 1);
    assert_eq!(cluster.json(&["table", "spread", "t"]), json!({ "name": "t", "together": false }));
    assert_has(&table, 0..BATCH, large_value, 0);
}

#[test]
fn balancing_does_not_undo_the_move_of_an_operator() {
    let (cluster, client) = start(3, SMALL_MEMORY);
    let table = client.create_table("t").unwrap();
    write(&table, 0..BATCH, nested_document, 0);
    let other = cluster.owners_of("t")[0].id % 3 + 1;
    cluster.json(&["move", "t", "--range", "0-7", "--to", &other.to_string()]);
    // A cluster is not even while it has a table to gather.
    await_that("no move is due", || cluster.json(&["balance", "status"])["even"] == true);
    assert_placed(&cluster, "t", "spread", "moved", 2);
    assert_has(&table, 0..BATCH, nested_document, 0);
}

#[test]
#[ignore = "slow"]
fn a_table_spreads_by_size_through_a_kill_and_no_operation_fails() {
    let (cluster, client) = start(4, MEMORY);
    let table = client.create_table("t").unwrap();
    // These take a third of a master's room.
    spread_through_a_kill(&cluster, &table, 1_100, large_value);
    assert_eq!(cluster.listed_table("t")["cause"], "size");
}

#[test]
#[ignore = "slow"]
fn a_table_spreads_by_load_through_a_kill_and_no_operation_fails() {
    let (cluster, client) = start(4, MEMORY);
    let table = client.create_table("t").unwrap();
    table.create_index("n", "a.b.c.n").unwrap();
    spread_through_a_kill(&cluster, &table, 1_024, nested_document);
    assert_eq!(cluster.listed_table("t")["cause"], "load");
}

#[test]
#[ignore = "long"]
fn a_cache_that_is_filled_at_once_evicts_nothing_while_other_masters_have_room() {
    /// Half as many again as one master can hold.
    const KEYS: usize = 1_900;
    // Three servers with strict replicas survive no crash, so they evict nothing to make room for one.
    let (cluster, client) = start(3, SMALL_MEMORY);
    let table = client.create_table("t").unwrap();
    cluster.json(&["table", "evict", "t", "all"]);
    write(&table, 0..KEYS, large_value, 0);
    await_placement(&cluster, "t", &["spread"]);
    assert_eq!(cluster.owners_of("t").len(), 3);
    assert_has(&table, 0..KEYS, large_value, 0);
}

#[test]
#[ignore = "long"]
fn a_table_on_one_master_spreads_by_size_although_balancing_is_off() {
    const KEYS: usize = 450;
    let (cluster, client) = start(3, SMALL_MEMORY);
    let table = client.create_table("t").unwrap();
    cluster.json(&["balance", "off"]);
    assert_placed(&cluster, "t", "one_master", "default", 1);
    write(&table, 0..KEYS, large_value, 0);
    await_placement(&cluster, "t", &["spread"]);
    assert_placed(&cluster, "t", "spread", "size", 3);
    assert_has(&table, 0..KEYS, large_value, 0);
}

/// Writers wait at most five seconds for a move, so this test needs the cores for itself.
#[test]
#[ignore = "slow"]
fn tables_that_are_filled_side_by_side_use_most_of_the_cluster() {
    /// One master begins with three of the tables, and cannot hold them.
    const TABLES: usize = 7;
    const KEYS: usize = 1_050;
    let (_cluster, client) = start(3, 2 * SMALL_MEMORY);
    thread::scope(|scope| {
        for number in 0..TABLES {
            let table = client.create_table(&format!("t{number}")).unwrap();
            scope.spawn(move || {
                write(&table, 0..KEYS, large_value, 0);
                assert_has(&table, 0..KEYS, large_value, 0);
            });
        }
    });
}
